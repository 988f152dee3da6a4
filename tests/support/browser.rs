//! A headless Chromium, driven by the Chrome `DevTools` protocol over two pipes, which needs no port or
//! library.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crossbeam_channel::Receiver;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{LIMIT, Process, Run, find_program, skip, temp_dir};

const NAMES: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];

/// A browser with one page. Dropping this value closes the browser.
pub(crate) struct Browser {
    _process: Process,
    orders: File,
    answers: Receiver<Value>,
    asked: u64,
    session: Option<String>,
    /// The address of the page that was opened.
    page: String,
    /// Events from the browser.
    events: Vec<Value>,
    _folder: TempDir,
}

/// Starts a browser. If none is installed, the test is skipped.
pub(crate) fn browser() -> Option<Browser> {
    let program = find_program(&NAMES);
    if program.is_none() {
        skip("Chromium is not installed");
    }
    Some(Browser::start(&program?))
}

impl Browser {
    fn start(program: &Path) -> Self {
        let folder = temp_dir();
        let (to_browser, from_browser) = (folder.path().join("to"), folder.path().join("from"));
        Command::new("mkfifo").args([&to_browser, &from_browser]).run().ok();
        // Opened for reading and writing, so that neither side blocks until the other one opens it.
        let orders = File::options().read(true).write(true).open(&to_browser).expect("a pipe");
        let process = Command::new("sh")
            .args(["-c", "exec 3<\"$1\" 4>\"$2\"; shift 2; exec \"$@\"", "sh"])
            .args([&to_browser, &from_browser])
            .arg(program)
            .args(["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-background-networking"])
            .args(["--disable-dev-shm-usage", "--no-first-run", "--remote-debugging-pipe"])
            .arg(format!("--user-data-dir={}", folder.path().join("profile").display()))
            .arg("about:blank")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .start();
        let (sender, answers) = crossbeam_channel::bounded(1024);
        std::thread::spawn(move || {
            let mut lines = BufReader::new(File::open(from_browser).expect("a pipe")).split(0);
            while let Some(Ok(line)) = lines.next() {
                let answer = serde_json::from_slice(&line).expect("the browser speaks JSON");
                if sender.send(answer).is_err() {
                    break;
                }
            }
        });
        let mut browser = Self {
            _process: process,
            orders,
            answers,
            asked: 0,
            session: None,
            page: String::new(),
            events: Vec::new(),
            _folder: folder,
        };
        let target = browser.call("Target.createTarget", &json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let session =
            browser.call("Target.attachToTarget", &attach)["sessionId"].as_str().expect("an id").to_owned();
        browser.session = Some(session);
        for domain in ["Page", "Runtime", "Log", "Network"] {
            browser.call(&format!("{domain}.enable"), &json!({}));
        }
        browser.resize(1400, 860);
        browser
    }

    /// Sets the size of the window, in pixels.
    pub(crate) fn resize(&mut self, width: u32, height: u32) {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", &size);
    }

    /// Adds a header to all later requests, as a proxy would.
    pub(crate) fn add_header(&mut self, name: &str, value: &str) {
        self.call("Network.setExtraHTTPHeaders", &json!({ "headers": { name: value } }));
    }

    /// Opens a file and waits until the page is complete.
    pub(crate) fn open(&mut self, page: &Path) {
        self.open_address(&format!("file://{}", page.display()));
    }

    /// Opens the page at an address and waits until it is complete.
    pub(crate) fn open_address(&mut self, address: &str) {
        self.events.clear();
        address.clone_into(&mut self.page);
        self.call("Page.navigate", &json!({ "url": address }));
        self.wait_for_page();
    }

    /// Presses a key that navigates to another page, and waits until that page has loaded.
    pub(crate) fn press_and_load(&mut self, key: &str) {
        self.load_after(|browser| browser.press(key));
    }

    /// Does something that makes the browser load a page, and waits until that page has loaded.
    pub(crate) fn load_after(&mut self, act: impl FnOnce(&mut Self)) {
        self.events.clear();
        act(self);
        self.wait_for_page();
    }

    fn wait_for_page(&mut self) {
        while !self.events.iter().any(|event| event["method"] == "Page.loadEventFired") {
            let event = self.next();
            self.events.push(event);
        }
    }

    /// Evaluates an expression in the page. If the result is a promise, waits for it.
    pub(crate) fn evaluate(&mut self, expression: &str) -> Value {
        let ask = json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let mut answer = self.call("Runtime.evaluate", &ask);
        assert!(answer["exceptionDetails"].is_null(), "{expression}: {answer}");
        answer["result"]["value"].take()
    }

    /// Evaluates an expression to a list of numbers.
    pub(crate) fn numbers(&mut self, expression: &str) -> Vec<usize> {
        serde_json::from_value(self.evaluate(expression)).expect("a list of numbers")
    }

    /// Evaluates an expression to a number.
    pub(crate) fn number(&mut self, expression: &str) -> f64 {
        self.evaluate(expression).as_f64().unwrap_or_else(|| panic!("{expression} is not a number"))
    }

    /// The visible text of an element, or an empty string if the element is hidden or missing.
    pub(crate) fn text(&mut self, selector: &str) -> String {
        let seen = "((element) => element?.checkVisibility() ? element.innerText : '')";
        let text = self.evaluate(&format!("{seen}(document.querySelector({selector:?}))"));
        text.as_str().expect("text").to_owned()
    }

    /// Clicks at a position in the window.
    pub(crate) fn click(&mut self, x: f64, y: f64) {
        self.hover(x, y);
        for act in ["mousePressed", "mouseReleased"] {
            let mouse = json!({ "type": act, "x": x, "y": y, "button": "left", "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", &mouse);
        }
    }

    /// Moves the mouse.
    pub(crate) fn hover(&mut self, x: f64, y: f64) {
        self.call("Input.dispatchMouseEvent", &json!({ "type": "mouseMoved", "x": x, "y": y }));
    }

    /// Presses a key, such as `ArrowLeft` or `/`.
    pub(crate) fn press(&mut self, key: &str) {
        let text = if key.len() == 1 { key } else { "" };
        self.call("Input.dispatchKeyEvent", &json!({ "type": "keyDown", "key": key, "text": text }));
        self.call("Input.dispatchKeyEvent", &json!({ "type": "keyUp", "key": key }));
    }

    /// Waits until the page has put a text into its address, and returns that address.
    pub(crate) fn address_with(&mut self, text: &str) -> String {
        let check = format!("location.href.includes({text:?}) && done(location.href)");
        let address = self.evaluate(&format!("new Promise((done) => setInterval(() => {check}, 20))"));
        address.as_str().expect("text").to_owned()
    }

    /// Uses a control as the keyboard does. Returns whether the focus is then inside the element `home`.
    pub(crate) fn keeps_focus(&mut self, control: &str, home: &str) -> bool {
        self.evaluate(&format!(
            "document.querySelector({control:?}).focus(); document.activeElement.click()"
        ));
        self.evaluate(&format!("document.activeElement.closest({home:?}) !== null")) == true
    }

    /// The controls that are covered, cut off or squeezed in a window of this size, however it is scrolled.
    pub(crate) fn out_of_reach(&mut self, width: u32, height: u32) -> String {
        self.resize(width, height);
        let lost = self.evaluate(
            "[...document.querySelectorAll('button, input, summary, canvas, .asked')].filter((it) => {
                if (!it.checkVisibility()) return false;
                it.scrollIntoView({ block: 'center' });
                const box = it.getBoundingClientRect();
                const top = document.elementFromPoint(box.left + box.width / 2, box.top + box.height / 2);
                return box.right > innerWidth || !it.contains(top) || (it.matches('.asked') && box.width < 150);
            }).map((it) => it.id || it.textContent).join()",
        );
        lost.as_str().expect("text").to_owned()
    }

    /// Types text into the focused element.
    pub(crate) fn write(&mut self, text: &str) {
        self.call("Input.insertText", &json!({ "text": text }));
    }

    /// Returns the errors, warnings and console messages since the page was opened, and any requests to a
    /// server other than the page's own. A page loaded from a file must not make any requests.
    pub(crate) fn problems(&mut self) -> Vec<Value> {
        // All earlier events of the page arrive before this answer.
        self.evaluate("1");
        let complains = |event: &&Value| match event["method"].as_str() {
            Some("Runtime.exceptionThrown" | "Runtime.consoleAPICalled" | "Log.entryAdded") => true,
            Some("Network.requestWillBeSent") => {
                let address = event["params"]["request"]["url"].as_str().unwrap_or_default();
                !address.starts_with(&self.page) && !address.starts_with("data:")
            }
            _ => false,
        };
        self.events.iter().filter(complains).cloned().collect()
    }

    fn call(&mut self, method: &str, parameters: &Value) -> Value {
        self.asked += 1;
        let mut order = json!({ "id": self.asked, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            order["sessionId"] = json!(session);
        }
        self.orders.write_all(format!("{order}\0").as_bytes()).expect("the browser listens");
        loop {
            let mut answer = self.next();
            if answer["id"] == self.asked {
                assert!(answer["error"].is_null(), "{method}: {}", answer["error"]);
                return answer["result"].take();
            }
            self.events.push(answer);
        }
    }

    fn next(&mut self) -> Value {
        self.answers.recv_timeout(LIMIT).expect("the browser is running and responds")
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Ask the browser to shut down its own processes. If it does not, it is killed.
        let _ = self.orders.write_all(b"{\"id\":0,\"method\":\"Browser.close\"}\0");
        while self.answers.recv_timeout(Duration::from_secs(5)).is_ok() {}
    }
}
