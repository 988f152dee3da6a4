//! Tests the story with which the page of an application opens. `shop.py` orders its own faults, so no test
//! depends on a seed.

use tempfile::TempDir;

use crate::support::browser::{Browser, browser};
use crate::support::{Run, ovid, temp_dir};

/// Runs a case of `shop.py`, and opens its page.
fn open(browser: &mut Browser, case: &str) -> TempDir {
    let folder = temp_dir();
    let server = |name| format!("[[servers]]\nname = '{name}'\nrun = 'python3 shop.py {name}'\n");
    let system =
        format!("faults = []\n{}{}[test]\nonce = 'python3 shop.py {case}'", server("api"), server("db"));
    for (name, text) in [("system.toml", system.as_str()), ("shop.py", include_str!("shop.py"))] {
        std::fs::write(folder.path().join(name), text).expect("written");
    }
    let run = ovid(&["test", "--seed", "1", "--shrink-limit", "0"]).current_dir(folder.path()).run();
    let (status, page) = if case == "valid" { (0, "messages.html") } else { (1, "failure.html") };
    assert_eq!(run.code, Some(status), "{}{}", run.stdout, run.stderr);
    browser.resize(1280, 720);
    browser.open(&folder.path().join("store/latest").join(page));
    folder
}

#[test]
fn the_first_screen_says_which_request_went_wrong_and_why() {
    let Some(mut browser) = browser() else { return };
    for (case, expected) in [
        ("kill", &["GET /pay/slow to api got HTTP 500", "INCR slow to db, got no reply", "db went down"][..]),
        ("partition", &["the network between api and db was cut", "<img src=x> cannot charge: timed out"]),
        ("without-db", &["GET /pay to api got HTTP 500", "api got no connection", "ovid-control kill db"]),
        ("without-api", &["got no connection, probably because api was down", "ovid-control kill api"]),
    ] {
        let _folder = open(&mut browser, case);
        let told = browser.text("#failure article");
        assert!(expected.iter().all(|words| told.contains(words)), "{case}: {told}");
        let bottom = "document.querySelector('#failure article').getBoundingClientRect().bottom";
        assert!((1.0..720.0).contains(&browser.number(bottom)), "{case}");
        assert!(browser.text("#verdict").starts_with("INVALID"), "{case}");
        assert!(browser.text("#faults").contains("hit 1 request, of which 1 failed"), "{case}");
        assert_eq!(browser.evaluate("document.images.length"), 0);
        assert_eq!(browser.problems(), Vec::<serde_json::Value>::new());
    }
}

#[test]
fn routes_are_grouped_and_guesses_are_marked_and_the_diagram_folds_no_request() {
    let Some(mut browser) = browser() else { return };
    let _folder = open(&mut browser, "valid");
    assert!(browser.text("#verdict").starts_with("valid"));
    let cells = [1, 2, 3].map(|column| browser.text(&format!("#routes td:nth-child({column})")));
    assert_eq!(cells, ["api: GET /orders/N", "30", "0"]);
    let has_own_call = "ovid.roots.map(({ request, children }) => \
                        +(children.length === 1 && request.endsWith(children[0].request.slice(5))))";
    assert_eq!(browser.numbers(has_own_call), [1; 33]);
    let rivals = browser.numbers("ovid.roots.map((root) => root.children[0].rivals)");
    assert_eq!(rivals[..3], [0; 3]);
    let guessed = rivals.iter().position(|&count| count > 0).expect("three clients overlap");
    let tree = format!(
        "new Promise((done) => {{ const it = document.querySelectorAll('#requests details')[{guessed}]; \
         it.addEventListener('toggle', () => done(it.textContent)); it.open = true; }})"
    );
    assert!(browser.evaluate(&tree).as_str().expect("text").contains("a guess: api was also serving"));

    browser.press("/");
    browser.write("/ORDERS/1");
    let found = browser.text("#requests");
    assert!(found.contains("GET /orders/1") && !found.contains("GET /pay"), "{found}");
    assert!(browser.keeps_focus("#requests .head .link", "#requests"), "showing all again");
    assert_eq!(browser.out_of_reach(340, 640), "");
    browser.resize(1280, 720);

    let is_drawn = "document.getElementById('diagram').clientWidth > 0";
    assert_eq!(browser.evaluate(is_drawn), false);
    browser.evaluate("document.querySelector('#requests summary button').click()");
    assert_eq!(browser.evaluate(is_drawn), true);
    assert!(browser.text("#details").contains("sends GET /pay to api"));
    assert_eq!(browser.text("[data-group='kind:GET /pay'] small"), "6");
    assert_eq!(browser.text("[data-group='kind:GET /orders/N'] small"), "60");
    assert_eq!(browser.problems(), Vec::<serde_json::Value>::new());
}
