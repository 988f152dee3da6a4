//! Tests the trace page in a real browser, comparing its drawing, filters, search and highlights with the
//! library's results.

use std::path::PathBuf;

use ovid::trace::{Event, History, Trace, What, page};
use tempfile::TempDir;

use crate::support::browser::{Browser, browser};
use crate::support::temp_dir;
use crate::trace::chatroom;

/// A history, and the browser that shows its page.
struct Shown {
    history: History,
    browser: Browser,
    _folder: TempDir,
}

/// Shows a trace; `None` where there is no browser.
fn show(events: Vec<Event>) -> Option<Shown> {
    let mut browser = browser()?;
    let folder = temp_dir();
    let history = History::of(Trace::new(events));
    let place: PathBuf = folder.path().join("page.html");
    let file = std::fs::File::create(&place).expect("a file");
    page::write(&history, "a run", std::io::BufWriter::new(file)).expect("written");
    browser.open(&place);
    Some(Shown { history, browser, _folder: folder })
}

impl Shown {
    fn count(&self, is_wanted: impl Fn(&Event) -> bool) -> usize {
        self.history.trace.events.iter().filter(|event| is_wanted(event)).count()
    }

    /// Compares the highlighted events with the vector clocks.
    fn check_highlights(&mut self, event: usize) {
        let clocks = &self.history.clocks;
        assert_eq!(self.browser.numbers("ovid.past()"), clocks.past(event), "past of {event}");
        assert_eq!(self.browser.numbers("ovid.future()"), clocks.future(event), "future of {event}");
        let vector: Vec<usize> =
            clocks.vector(event).into_iter().flat_map(|(server, count)| [server, count as usize]).collect();
        assert_eq!(
            self.browser.numbers(&format!("ovid.vector({event}).flat()")),
            vector,
            "vector of {event}"
        );
    }

    fn click_on(&mut self, event: usize) {
        let place = self.browser.evaluate(&format!("ovid.placeOf({event})"));
        self.browser.click(place["x"].as_f64().expect("x"), place["y"].as_f64().expect("y"));
    }

    fn shown_events(&mut self) -> usize {
        self.browser.numbers("[ovid.shown.sorted.length]")[0]
    }
}

/// The number of different colours in the diagram, up to 100.
const COLOURS: &str = "(() => {
    const [canvas, copy] = [document.getElementById('diagram'), document.createElement('canvas')];
    Object.assign(copy, { width: canvas.width, height: canvas.height });
    const pen = copy.getContext('2d', { willReadFrequently: true });
    pen.drawImage(canvas, 0, 0);
    const { data } = pen.getImageData(0, 0, copy.width, copy.height);
    return Math.min(new Set(new Uint32Array(data.buffer)).size, 100);
})()";

#[test]
fn the_page_opens_and_draws_without_errors() {
    let Some(mut page) = show(chatroom::run(1, 5, 40)) else { return };
    let events = page.history.trace.events.len();
    assert_eq!(page.browser.numbers("[ovid.model.count]"), [events]);
    assert!(page.browser.number("ovid.drawn.events") > 100.0);
    assert!(page.browser.number("ovid.drawn.arrows") > 50.0);
    assert!(page.browser.number(COLOURS) > 20.0, "a canvas with text and arrows has many shades");
    let summary = page.browser.evaluate("document.getElementById('summary').textContent");
    let summary = summary.as_str().expect("text");
    assert!(
        summary.contains("5 servers") && summary.contains("1 crash") && summary.contains("1 partition"),
        "{summary}"
    );
    let story = page.browser.evaluate("document.getElementById('story').textContent");
    let story = story.as_str().expect("text");
    for told in ["Partition: 0 1  ✕  2 3 4", "server 4 crashes", "server 0 pauses", "the network is cut"] {
        assert!(story.contains(told), "{told:?} in {story}");
    }
    for (width, height) in [(360, 640), (2200, 1300)] {
        page.browser.resize(width, height);
        page.browser.evaluate("ovid.drawNow()");
        assert!(page.browser.number(COLOURS) > 20.0, "{width} x {height}");
    }
    assert_eq!(page.browser.problems(), Vec::<serde_json::Value>::new());
}

#[test]
fn a_click_highlights_earlier_and_later_events() {
    let Some(mut page) = show(chatroom::run(2, 4, 15)) else { return };
    let events: Vec<usize> =
        page.browser.numbers("ovid.shown.sorted.filter((event) => ovid.model.server[event] >= 0)");
    assert!(events.len() > 60, "{}", events.len());
    for &event in events.iter().step_by(5) {
        page.browser.evaluate(&format!("ovid.choose({event}, true)"));
        page.check_highlights(event);
        page.browser.evaluate("ovid.choose(-1)");
        page.click_on(event);
        assert_eq!(page.browser.numbers("[ovid.state.selected]"), [event], "a click at the event's position");
        page.check_highlights(event);
    }
    // Network events have no causal past.
    let cut = page.browser.numbers("[ovid.model.partitions[0].event]")[0];
    page.browser.evaluate(&format!("ovid.choose({cut})"));
    assert!(page.browser.numbers("ovid.past()").is_empty());
    assert_eq!(page.browser.problems(), Vec::<serde_json::Value>::new());
}

#[test]
fn filters_and_search_show_the_right_events() {
    let Some(mut page) = show(chatroom::run(3, 5, 40)) else { return };
    let kind_is = |event: &Event, wanted: &str| match &event.what {
        What::Send { kind, .. } | What::Receive { kind, .. } => kind == wanted,
        _ => false,
    };
    // Heartbeats are hidden at first. A drop is drawn as part of its message's arrow, not as an event.
    let all = page.count(|event| !kind_is(event, "ping") && !matches!(event.what, What::Drop { .. }));
    assert_eq!(page.shown_events(), all);
    page.browser.evaluate("document.querySelector('[data-group=\"kind:msg\"]').click()");
    let msg = page.count(|event| kind_is(event, "msg"));
    assert_eq!(page.shown_events(), all - msg);
    page.browser.evaluate("document.querySelector('[data-group=\"kind:ping\"]').click()");
    assert_eq!(page.shown_events(), all - msg + page.count(|event| kind_is(event, "ping")));
    page.browser
        .evaluate("document.querySelectorAll('#types [aria-pressed=false]').forEach((chip) => chip.click())");
    page.browser.evaluate("document.querySelector('[data-server=\"2\"]').click()");
    let without = page.count(|event| event.server != "2" && !matches!(event.what, What::Drop { .. }));
    assert_eq!(page.shown_events(), without);
    assert_eq!(
        page.browser.evaluate("ovid.shown.arrows.some(({ send }) => ovid.model.peer[send] === 2)"),
        false
    );

    page.browser.press("/");
    page.browser.write("LUNCH");
    let says = |event: &Event| {
        event.server != "2"
            && !matches!(event.what, What::Drop { .. })
            && event.what.to_string().contains("lunch")
    };
    let found = page.count(says);
    assert!(found > 5);
    assert_eq!(page.browser.numbers("[ovid.state.matches.length]"), [found]);
    page.browser.press("Enter");
    assert_eq!(page.browser.evaluate("ovid.state.selected === ovid.state.matches[0]"), true);
    // The event list reflects the filter.
    page.browser.evaluate("ovid.toggleList()");
    let rows = page.browser.numbers("[document.querySelectorAll('#rows tr').length]")[0];
    assert_eq!(rows, found.min(100));
    assert_eq!(page.browser.problems(), Vec::<serde_json::Value>::new());
}

#[test]
fn keys_lead_from_event_to_event() {
    let Some(mut page) = show(chatroom::run(1, 3, 8)) else { return };
    let lines = page.browser.evaluate("ovid.shown.byRow");
    let lines: Vec<Vec<usize>> = serde_json::from_value(lines).expect("lists");
    page.browser
        .evaluate(&format!("ovid.choose({}); document.getElementById('diagram').focus()", lines[1][2]));
    page.browser.press("ArrowRight");
    assert_eq!(page.browser.numbers("[ovid.state.selected]"), [lines[1][3]]);
    page.browser.press("ArrowLeft");
    page.browser.press("ArrowLeft");
    assert_eq!(page.browser.numbers("[ovid.state.selected]"), [lines[1][1]]);
    page.browser.press("ArrowDown");
    let below = page.browser.numbers("[ovid.state.selected]")[0];
    assert!(lines[2].contains(&below));

    let messages = page.history.clocks.messages();
    let received =
        page.browser.numbers("ovid.shown.sorted.filter((event) => ovid.model.type[event] === 'receive')")[3];
    let sent = messages.send_of(received).expect("nothing is received that was not sent");
    page.browser.evaluate(&format!("ovid.choose({received})"));
    page.browser.press("Enter");
    assert_eq!(page.browser.numbers("[ovid.state.selected]"), [sent]);
    page.browser.press("Escape");
    assert_eq!(page.browser.evaluate("ovid.state.selected"), -1);
}

/// What the user sees, in as much detail as an address must keep.
const VIEW: &str = "JSON.stringify([ovid.state.selected, ovid.state.scale, ovid.state.query, ovid.shown.sorted, \
                    Math.round(ovid.state.from), Math.round(ovid.state.to), document.getElementById('list').hidden])";

#[test]
fn the_address_holds_the_view() {
    let Some(mut page) = show(chatroom::run(1, 3, 20)) else { return };
    let opening = page.browser.evaluate(VIEW);
    page.browser
        .evaluate("ovid.changeGroup('kind:ping'); ovid.changeServers([2], true); ovid.choose(40, true)");
    for key in ["t", "+", "l", "/"] {
        page.browser.press(key);
    }
    page.browser.write("a,b & 100%");
    let (view, address) = (page.browser.evaluate(VIEW), page.browser.address_with("search="));
    let mut view_at = |address: &str| {
        page.browser.open_address("about:blank");
        page.browser.open_address(address);
        page.browser.evaluate(VIEW)
    };
    assert_eq!(view_at(&address), view);
    assert_eq!(view_at(&address.replace("&of=", "&of=1")), opening, "the address is that of another run");
    let (file, _) = address.split_once('#').expect("a fragment");
    view_at(&format!("{file}#99999&window=NaN,x&hide=%E0&scale&without=nobody"));
    assert_eq!(
        page.browser.problems().iter().filter(|it| it["method"] == "Runtime.exceptionThrown").count(),
        0
    );
}

#[test]
fn a_control_that_rebuilds_its_part_keeps_the_focus_and_a_small_screen_hides_none() {
    let Some(mut page) = show(chatroom::run(1, 5, 20)) else { return };
    page.browser.evaluate("ovid.toggleList(); ovid.choose(ovid.shown.byRow[1][2])");
    for (control, home) in [
        ("#details .steps button:last-child", "#details"),
        ("#rows tr:nth-child(7) button", "#rows tr[aria-selected=true]"),
        ("#story li:nth-child(2) button", "#story li:nth-child(2)"),
        ("#details .head button", "#side"),
    ] {
        assert!(page.browser.keeps_focus(control, home), "{control}");
    }
    page.browser.evaluate("ovid.choose(5)");
    for (width, height) in [(340, 640), (1000, 380)] {
        assert_eq!(page.browser.out_of_reach(width, height), "");
    }
}

#[test]
fn contents_are_escaped_everywhere() {
    let attack = "<img src=x onerror='window.broken = 1'><script>window.broken = 1</script>";
    let event = |at_ns, server: &str, what| Event { at_ns, server: server.into(), what };
    let id = Some(u64::MAX);
    let (text, kind, link) = (attack.to_owned(), attack.to_owned(), attack.to_owned());
    let send =
        What::Send { to: attack.into(), link: link.clone(), kind: kind.clone(), text: text.clone(), id };
    let receive = What::Receive { from: "a".into(), link, kind, text, id };
    let note = What::Note { text: attack.into() };
    let events = vec![event(1, "a", send), event(2, attack, receive), event(3, "a", note)];
    let Some(mut page) = show(events) else { return };
    page.browser.evaluate("ovid.toggleList(); ovid.choose(1)");
    page.browser.press("/");
    page.browser.write("<img");
    let place = page.browser.evaluate("ovid.placeOf(1)");
    page.browser.hover(place["x"].as_f64().expect("x"), place["y"].as_f64().expect("y"));
    for id in ["tooltip", "details", "rows", "servers", "types"] {
        let text = page.browser.evaluate(&format!("document.getElementById('{id}').textContent"));
        assert!(text.as_str().expect("text").contains("<img src=x"), "{id}: {text}");
    }
    assert_eq!(page.browser.evaluate("'broken' in window"), false);
    assert_eq!(page.browser.evaluate("document.querySelectorAll('img').length"), 0);
    assert_eq!(page.browser.problems(), Vec::<serde_json::Value>::new());
}

#[test]
fn twenty_thousand_events_open_and_can_be_used() {
    let mut events = chatroom::run(4, 8, 600);
    events.truncate(20_000);
    assert_eq!(events.len(), 20_000);
    let Some(mut page) = show(events) else { return };
    page.browser.evaluate("document.querySelector('[data-group=\"kind:ping\"]').click(); ovid.drawNow()");
    let drops = page.count(|event| matches!(event.what, What::Drop { .. }));
    assert_eq!(page.shown_events(), 20_000 - drops);
    let network = page.count(|event| matches!(event.what, What::Partition { .. } | What::Heal { .. }));
    assert_eq!(page.browser.numbers("[ovid.drawn.events]"), [20_000 - drops - network]);
    page.browser.evaluate("ovid.choose(10000, true); ovid.drawNow()");
    page.check_highlights(10_000);
    assert!(page.browser.number("ovid.drawn.events") < 1000.0, "only the window is drawn");
    assert_eq!(page.browser.problems(), Vec::<serde_json::Value>::new());

    // Printed, not asserted: a slow machine must not make the test fail.
    let opened = page.browser.number("performance.getEntriesByType('navigation')[0].loadEventEnd");
    page.browser.evaluate("ovid.choose(-1); document.getElementById('zoom-fit').click()");
    let redraw = "(() => {
        const began = performance.now();
        for (let times = 0; times < 20; times += 1) {
            ovid.drawNow();
            document.getElementById('diagram').getContext('2d').getImageData(0, 0, 1, 1);
        }
        return (performance.now() - began) / 20;
    })()";
    let whole = page.browser.number(redraw);
    let chosen = page.browser.number("(() => { const began = performance.now(); ovid.choose(10000); return performance.now() - began; })()");
    println!("20,000 events: open {opened:.0} ms, redraw of all {whole:.1} ms, choose {chosen:.1} ms");
}
