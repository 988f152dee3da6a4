//! Tests the page for a trace written by the lab's master.

use ovid::trace::{Event, History, Trace, What, page};
use tempfile::TempDir;

use crate::support::browser::{Browser, browser};
use crate::support::{Run, lock_lab_ports, ovid, root, temp_dir};

/// Ten seconds of a run with periodic `status` messages, in which server 1 gives a wrong answer.
fn run() -> Vec<Event> {
    let mut events = Vec::new();
    let mut add = |at_ms: u64, server: &str, what| {
        events.push(Event { at_ns: at_ms * 1_000_000, server: server.into(), what });
    };
    let note = |text: &str| What::Note { text: text.into() };
    for id in 0..1000 {
        let at_ms = id * 10;
        let (kind, text) = match id % 3 {
            0 => ("status", "status 0".to_owned()),
            1 => ("HEARTBEAT", id.to_string()),
            _ => ("vote", format!("vote {id}")),
        };
        let (link, kind, id) = (String::new(), kind.to_owned(), Some(id));
        let send =
            What::Send { to: "1".into(), link: link.clone(), kind: kind.clone(), text: text.clone(), id };
        add(at_ms, "0", send);
        add(at_ms, "1", What::Receive { from: "0".into(), link, kind, text, id });
        match at_ms {
            1000 => add(at_ms, "master", note("fault: delay 0 1 200")),
            2000 => add(at_ms, "0", note("stderr: Traceback (most recent call last):\n<img src=x>")),
            3000 => add(at_ms, "1", note("stderr: failed: only a log line")),
            7000 => add(at_ms, "master", What::Command { text: "9: 1 get".into() }),
            7010 => add(at_ms, "1", note("failed: line 9: 1 get → <b>none</b>")),
            _ => {}
        }
    }
    events
}

#[test]
fn the_page_opens_at_the_failure_and_folds_only_repeats() {
    let Some(mut browser) = browser() else { return };
    let _folder = open(&mut browser, run());

    for (id, expected) in [
        ("details", "The test fails here"),
        ("details", "line 9: 1 get → <b>none</b>"),
        ("summary", "2 servers"),
        ("story", "Fault: delay 0 1 200"),
        ("story", "server 0 prints a stack trace"),
        ("types", "output2"),
    ] {
        let text = browser.evaluate(&format!("document.getElementById('{id}').textContent"));
        assert!(text.as_str().expect("text").contains(expected), "{expected:?} in {text}");
    }
    let hidden = browser.evaluate("[...ovid.state.hiddenGroups].sort().join()");
    assert_eq!(hidden, "aside,repeat,state");
    let sent = "ovid.shown.arrows.filter(({ send }) => ovid.model.text[send] !== 'status 0').length";
    assert_eq!(browser.evaluate(sent), 666, "every message with new contents is shown");
    browser.evaluate("ovid.drawNow()");
    assert!(browser.number("ovid.drawn.events") < 100.0, "the window is zoomed in");
    let is_in_window =
        "(at => ovid.state.from < at && at < ovid.state.to)(ovid.shown.position[ovid.state.selected])";
    assert_eq!(browser.evaluate(is_in_window), true);
    assert_eq!(browser.problems(), Vec::<serde_json::Value>::new());
}

/// Wrong Rafts, a test that each fails, and patterns for the messages that cause the violation. A message is
/// written as `SENDER>RECEIVER CONTENTS`.
const CAUSES: [(&str, &str, [&str; 2]); 5] = [
    ("votes-twice", "4-partitions/one-vote-per-term", ["^0>1 .*granted.: true", "^0>2 .*granted.: true"]),
    ("always-truncates", "4-partitions/late-append-entries", ["^0>1 .*2 sea.]]", "^0>1 .*3 wood"]),
    ("commits-old-terms", "4-partitions/figure-8", ["^0>1 .*2 sea", "^2>1 .*3 wood"]),
    ("longest-log-wins", "2-replication/longer-log-loses", ["^1>0 .*granted.: true", "^0>1 .*2 sea"]),
    ("acks-by-index", "2-replication/old-leader-is-overwritten", ["^0>1 .*5 field", "^1>0 .*6 cloud"]),
];

#[test]
fn the_first_view_of_a_wrong_raft_shows_the_messages_that_caused_the_violation() {
    let Some(mut browser) = browser() else { return };
    let _ports = lock_lab_ports();
    let folder = temp_dir();
    for (name, test, patterns) in CAUSES {
        let patch = root().join(format!("labs/raft/wrong/{name}.patch"));
        let run = ovid(&["grade", "--lab=raft", "--shrink-seconds=0", "-k", test])
            .arg(patch)
            .current_dir(folder.path())
            .run();
        assert_eq!(run.code, Some(1), "{}{}", run.stdout, run.stderr);
        browser.open(&folder.path().join("ovid-runs/latest").join(test).join("page.html"));
        let promise = run.stdout.lines().find(|line| line.contains("broken promise")).expect("a violation");
        assert!(browser.text("#explanation").contains(promise.trim()), "{name}");
        assert!(browser.text("#story").matches("Evidence at").count() >= 2, "{name}");
        for pattern in patterns {
            let is_visible = format!(
                "(({{ model, shown, state }}) => shown.arrows.some(({{ send, left, right }}) => \
                 state.from <= left && right <= state.to && /{pattern}/.test( \
                 `${{model.servers[model.server[send]]}}>${{model.servers[model.peer[send]]}} \
                 ${{model.text[send]}}`)))(ovid)"
            );
            assert_eq!(browser.evaluate(&is_visible), true, "{name}: {pattern}");
        }
        assert_eq!(browser.problems(), Vec::<serde_json::Value>::new());
    }
}

fn open(browser: &mut Browser, events: Vec<Event>) -> TempDir {
    let folder = temp_dir();
    let path = folder.path().join("page.html");
    let file = std::fs::File::create(&path).expect("a file");
    page::write(&History::of(Trace::new(events)), "a test", file).expect("written");
    browser.open(&path);
    folder
}

#[test]
fn a_message_that_the_wrong_answer_lacks_is_shown_with_its_end_after_the_fault_that_ended_it() {
    let Some(mut browser) = browser() else { return };
    let send = |id: u64, to: &str, text: &str| What::Send {
        to: to.into(),
        link: String::new(),
        kind: format!("m{id}"),
        text: text.into(),
        id: Some(id),
    };
    let receive = |id: u64, text: &str| What::Receive {
        from: "0".into(),
        link: String::new(),
        kind: format!("m{id}"),
        text: text.into(),
        id: Some(id),
    };
    let note = |text: &str| What::Note { text: text.into() };
    let event = |(at_ms, server, what): (u64, &str, _)| Event {
        at_ns: at_ms * 1_000_000,
        server: server.into(),
        what,
    };
    let events = [
        (1, "0", send(1, "2", "lost")),
        (2, "0", send(2, "2", "late")),
        (3, "0", send(3, "1", "about tea")),
        (4, "0", send(4, "1", "other")),
        (5, "1", receive(3, "about tea")),
        (6, "1", receive(4, "other")),
        (7, "0", What::Drop { to: "2".into(), id: Some(1), why: "reset".into() }),
        (7, "master", note("fault: reset 0 2")),
        (8, "2", What::Answer { text: "messages".into() }),
        (8, "2", note("evidence: line 5")),
        (8, "2", note("failed: line 5\nThe log lacks `tea`.")),
        (9, "2", receive(2, "late")),
    ];
    let _folder = open(&mut browser, events.map(event).into());
    let arrows = browser.evaluate("ovid.shown.arrows.map(({ send }) => ovid.model.text[send]).join()");
    assert_eq!(arrows, "lost,late,about tea");
    let story = browser.text("#story");
    let places =
        ["(m2) from 0 to 2 arrives only 1.00 ms after", "Fault: reset", "(m1) from 0 to 2 never arrives"]
            .map(|words| story.find(words).expect(words));
    assert!(places.is_sorted(), "{story}");
    browser.press("/");
    browser.write("fault:");
    assert_eq!(browser.numbers("[document.querySelectorAll('#story li').length]"), [1]);

    let _folder = open(&mut browser, vec![event((2, "master", note("interrupted: the end of the run")))]);
    assert!(browser.text("#details").contains("The run was interrupted here"));
    assert!(!browser.text("#side").contains("fail"));
}

#[test]
fn the_page_shows_the_published_states_at_the_selected_event() {
    let Some(mut browser) = browser() else { return };
    let mut events = run();
    for (at_ms, state) in
        [(2000, r#""role": "<i>follower", "term": "1""#), (4000, r#""role": "leader", "term": "1""#)]
    {
        let what = What::Note { text: format!("state: {{{state}}}") };
        events.push(Event { at_ns: at_ms * 1_000_000, server: "0".into(), what });
    }
    events.sort_by_key(|event| event.at_ns);
    let _folder = open(&mut browser, events);

    browser.evaluate("ovid.choose(ovid.model.at.findIndex((at) => at > 3e9))");
    assert!(browser.text("#published").contains("role=<i>follower"));
    browser.evaluate("ovid.choose(ovid.model.at.findIndex((at) => at > 5e9))");
    assert_eq!(browser.text("#published .changed"), "role=leader");
    assert_eq!(browser.numbers("[document.querySelectorAll('#published .changed').length]"), [1]);
}

#[test]
fn the_page_of_a_system_lists_each_fault_once_and_labels_requests() {
    let Some(mut browser) = browser() else { return };
    let names = |names: &[&str]| names.iter().map(ToString::to_string).collect();
    let request = r#"{"src":"c6","dest":"n1","body":{"type":"write","msg_id":3,"key":1,"value":2}}"#;
    let events = [
        ("n1", What::Start),
        ("n2", What::Start),
        ("n1-client", What::Command { text: request.into() }),
        ("master", What::Note { text: "fault: partition n1 from n2 (fault 1)".into() }),
        ("", What::Partition { id: 1, from: names(&["n1"]), to: names(&["n2"]) }),
        ("", What::Partition { id: 2, from: names(&["n2"]), to: names(&["n1-client"]) }),
        ("master", What::Note { text: "fault: kill n2 (fault 2)".into() }),
        ("n2", What::Crash),
    ];
    let events =
        (0..).zip(events).map(|(at_ns, (server, what))| Event { at_ns, server: server.into(), what });
    let _folder = open(&mut browser, events.collect());

    let story = browser.evaluate(
        "[...document.querySelectorAll('#story button span:last-child')].map((it) => it.textContent)",
    );
    assert_eq!(story, serde_json::json!(["Fault 1: partition n1 from n2", "Fault 2: kill n2"]));
    let summary = browser.evaluate("document.getElementById('summary').textContent");
    let summary = summary.as_str().expect("text");
    assert!(summary.starts_with("2 servers · 1 client ·") && summary.ends_with("2 faults"), "{summary}");
    let spy = "const pen = CanvasRenderingContext2D.prototype, labels = []; pen.strokeText = (text) => labels.push(text)";
    let labels = browser.evaluate(&format!("(() => {{ {spy}; ovid.drawNow(); return labels.join(); }})()"));
    assert!(labels.as_str().expect("text").contains("write key=1 value=2"), "{labels}");
    assert_eq!(browser.problems(), Vec::<serde_json::Value>::new());
}

#[test]
fn each_event_offers_a_command_that_a_shell_reads_as_intended_and_messages_stay_text() {
    let Some(mut browser) = browser() else { return };
    let (name, markup) = ("a'$(echo b) <i>", "SELECT '</script><img src=x onerror=alert(1)>'");
    let (link, kind, text, id) = (String::new(), "<img>".to_owned(), markup.to_owned(), Some(1));
    let events = [
        (name, What::Send { to: "1".into(), link: link.clone(), kind: kind.clone(), text: text.clone(), id }),
        ("1", What::Receive { from: name.into(), link, kind, text, id }),
        ("1", What::Note { text: "failed: here".into() }),
        ("master", What::Note { text: "fault: kill 1".into() }),
    ];
    let events = events.map(|(server, what)| Event { at_ns: 50_001_000, server: server.into(), what });
    let folder = temp_dir();
    let lines = events.map(|event| serde_json::to_string(&event).expect("plain fields") + "\n");
    std::fs::write(folder.path().join("run.jsonl"), lines.concat()).expect("written");
    let mut open = |flags: &[&str]| {
        let run =
            ovid(&["trace", "html", ".", "-o", "page.html"]).args(flags).current_dir(folder.path()).run();
        assert_eq!(run.code, Some(0), "{}", run.stderr);
        browser.open(&folder.path().join("page.html"));
        browser.evaluate("document.getElementById('stop') !== null")
    };
    assert_eq!(open(&[]), false);
    assert_eq!(open(&["--replay-command", "printf '%s|' 'x -- y' -- z"]), true);

    for (event, moment) in [&format!("after:{name}"), "before:1", "before:1", "before"].iter().enumerate() {
        browser.evaluate(&format!("ovid.choose({event})"));
        let words =
            std::process::Command::new("sh").args(["-c", &browser.text("#stop-command")]).run().stdout;
        assert_eq!(words, format!("x -- y|--stop-at|{moment}@0.050001|--|z|"));
    }
    browser.evaluate(
        "ovid.choose(0); ['list-toggle', 'stop-copy'].forEach((id) => document.getElementById(id).click())",
    );
    assert_eq!(browser.evaluate("getSelection().toString()"), browser.text("#stop-command"));
    assert_eq!(browser.text("#details > .contents"), markup);
    assert_eq!(browser.evaluate("document.images.length"), 0);
    assert_eq!(browser.problems(), Vec::<serde_json::Value>::new());
}

#[cfg(target_os = "linux")]
#[test]
fn the_offered_commands_stop_a_system_just_before_and_just_after_its_handler() {
    let Some(mut browser) = browser() else { return };
    let folder = temp_dir();
    let system = "faults = []\n[servers]\nrun = 'python3 notes.py'\n[test]\nonce = 'python3 notes.py n1'";
    for (name, text) in [("a system.toml", system), ("notes.py", NOTES)] {
        std::fs::write(folder.path().join(name), text).expect("written");
    }
    let run = |command: &str| {
        let script = format!(r#"ovid() {{ "$0" "$@"; }}; {command}"#);
        let run = std::process::Command::new("sh")
            .args(["-c", &script, crate::support::OVID])
            .current_dir(folder.path())
            .run();
        run.stdout + &run.stderr
    };
    let said = run("ovid test 'a system.toml' --seed 1");
    assert!(said.starts_with("valid"), "{said}");
    browser.open(&folder.path().join("store/latest/messages.html"));
    for (event, noted) in [("lastIndexOf('b')", "<a>"), ("indexOf('B')", "<ab>")] {
        browser.evaluate(&format!("ovid.choose(ovid.model.text.{event})"));
        let said = run(&(browser.text("#stop-command") + r#" --exec n1 'echo "<$(cat notes)>"'"#));
        assert!(said.contains(noted), "{said}");
    }
}

/// A client, and a server that appends each request to a file, and returns it in upper case.
#[cfg(target_os = "linux")]
const NOTES: &str = r#"import socket, sys
if sys.argv[1:]:
    server = socket.create_connection((sys.argv[1], 80))
    for request in b"a", b"b", b"c":
        server.send(request)
        server.recv(9)
else:
    listener, notes = socket.create_server(("", 80)), open("notes", "wb", 0)
    while client := listener.accept()[0]:
        while request := client.recv(9):
            notes.write(request)
            client.send(request.upper())
"#;
