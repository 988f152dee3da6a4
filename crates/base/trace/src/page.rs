//! Renders a history (a trace with its matched messages and logical clocks) as a self-contained web page with
//! a space-time diagram. The page needs no network.
//!
//! Its HTML template, styles and scripts are in `page/`. This module assembles them, together with the parts
//! that all pages share (`web`). Messages are matched and Lamport clocks are computed in Rust; the scripts
//! draw and search.
//!
//! A trace is untrusted input. It is embedded as JSON with `<` escaped, and the scripts display it only as
//! text. The page's Content Security Policy allows only the hash of its own script.

#[cfg(feature = "tester")]
pub mod comparison;
#[cfg(feature = "service")]
pub mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ovid_agent::web;
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::{Event, History, What};

/// Writes the page with this title.
pub fn write(history: &History, title: &str, out: impl Write) -> io::Result<()> {
    write_replayable(history, title, "", out)
}

/// Writes a page on which each event offers the command that stops the run there. `command` repeats the run,
/// and is quoted for the shell. If it is empty, nothing is offered.
pub fn write_replayable(history: &History, title: &str, command: &str, out: impl Write) -> io::Result<()> {
    write_parts(&Data { command, ..Data::of(history, title) }, STYLES, SCRIPTS, out)
}

/// Writes the page of an application, which opens with its story. `command` is as in [`write_replayable`].
#[cfg(feature = "tester")]
pub fn write_story(
    history: &History,
    (title, command): (&str, &str),
    story: &crate::capture::Story,
    out: impl Write,
) -> io::Result<()> {
    let story = serde_json::to_value(story).expect("only plain fields");
    let mut data = Data { command, story: Some(story), ..Data::of(history, title) };
    // Messages are most of a large page, so the script copies the text of a receive from its send.
    for event in 0..data.text.len() {
        if history.clocks.messages().send_of(event).is_some() {
            data.text[event].clear();
        }
    }
    let styles = [STYLES, &[include_str!("page/story.css")]].concat();
    write_parts(&data, &styles, &[SCRIPTS, STORY_SCRIPTS].concat(), out)
}

/// Writes the interactive page for stepping through a simulated run.
#[cfg(feature = "service")]
pub fn write_steps(history: &History, title: &str, steps: &steps::Steps, out: impl Write) -> io::Result<()> {
    let steps = serde_json::to_value(steps).expect("only plain fields");
    let data = Data { steps: Some(steps), ..Data::of(history, title) };
    let styles = [STYLES, &[include_str!("page/steps.css")]].concat();
    let scripts = [SCRIPTS, &[include_str!("page/steps.js"), include_str!("page/steps/fates.js")]].concat();
    write_parts(&data, &styles, &scripts, out)
}

fn write_parts(data: &Data<'_>, styles: &[&str], scripts: &[&str], mut out: impl Write) -> io::Result<()> {
    let data = as_script_text(&serde_json::to_string(data).expect("only plain fields"));
    let mut frame = FRAME;
    for (mark, parts) in [
        ("/*style-hash*/", &[hash_of(styles).as_str()][..]),
        ("/*script-hash*/", &[hash_of(scripts).as_str()][..]),
        ("/*style*/", styles),
        ("/*data*/", &[data.as_str()][..]),
        ("/*script*/", scripts),
    ] {
        let (before, after) = frame.split_once(mark).expect("the template has a placeholder for each part");
        out.write_all(before.as_bytes())?;
        for part in parts {
            out.write_all(part.as_bytes())?;
        }
        frame = after;
    }
    out.write_all(frame.as_bytes())?;
    out.flush()
}

const FRAME: &str = include_str!("page/page.html");
const STYLES: &[&str] = &[web::STYLE, include_str!("page/page.css")];
/// The page's scripts, in dependency order.
const SCRIPTS: &[&str] = &[
    web::SCRIPT,
    include_str!("page/model.js"),
    include_str!("page/lab.js"),
    include_str!("page/view.js"),
    include_str!("page/draw.js"),
    include_str!("page/marks.js"),
    include_str!("page/labels.js"),
    include_str!("page/overview.js"),
    include_str!("page/stop.js"),
    include_str!("page/panel.js"),
    include_str!("page/verdict.js"),
    include_str!("page/cause.js"),
    include_str!("page/address.js"),
    include_str!("page/focus.js"),
    include_str!("page/main.js"),
];
#[cfg(feature = "tester")]
const STORY_SCRIPTS: &[&str] = &[
    include_str!("page/story/calls.js"),
    include_str!("page/story/causes.js"),
    include_str!("page/story/tree.js"),
    include_str!("page/story.js"),
];
/// An event's text is truncated to this many characters, and its full length is shown.
const TEXT_CHARS_MAX: usize = 4000;

/// The Content Security Policy hash of a style or script.
fn hash_of(parts: &[&str]) -> String {
    let hash = parts.iter().fold(Sha256::new(), Digest::chain_update);
    format!("sha256-{}", STANDARD.encode(hash.finalize()))
}

/// Escapes `<`, so that the JSON cannot open a tag or close its script element. In JSON, `<` occurs only in
/// strings, where the escape is valid.
fn as_script_text(json: &str) -> String {
    json.replace('<', "\\u003c")
}

/// The trace in columnar form for the scripts: one array per field, indexed by event. The value -1 stands for
/// an absent field.
#[derive(Debug, Serialize)]
struct Data<'a> {
    title: &'a str,
    command: &'a str,
    servers: &'a [String],
    remarks: &'a [String],
    /// The string tables that `kind`, `link` and `type` index into.
    kinds: Vec<&'a str>,
    links: Vec<&'a str>,
    types: Vec<&'static str>,
    at: Vec<u64>,
    server: Vec<i64>,
    #[serde(rename = "type")]
    type_: Vec<i64>,
    /// The server at the other end of the event's message or link.
    peer: Vec<i64>,
    kind: Vec<i64>,
    link: Vec<i64>,
    text: Vec<String>,
    /// Message and partition ids. They are strings because JavaScript numbers cannot hold all 64 bits.
    id: Vec<String>,
    /// For a receive, the index of the matching send.
    cause: Vec<i64>,
    /// For a send, the index of the drop event that says why the message was lost.
    dropped: Vec<i64>,
    lamport: Vec<u32>,
    /// All events, in causal order.
    order: Vec<usize>,
    partitions: Vec<Partition>,
    oddities: Vec<(usize, String)>,
    /// Present only on the page for stepping through a simulated run.
    #[serde(skip_serializing_if = "Option::is_none")]
    steps: Option<serde_json::Value>,
    /// Present only on the page of an application.
    #[serde(skip_serializing_if = "Option::is_none")]
    story: Option<serde_json::Value>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Partition {
    event: usize,
    /// The event that healed the partition, or -1.
    heal: i64,
    from: Vec<i64>,
    to: Vec<i64>,
}

impl<'a> Data<'a> {
    fn of(history: &'a History, title: &'a str) -> Self {
        let events = &history.trace.events;
        let servers = numbers(history.trace.servers.iter().map(String::as_str));
        let kinds = distinct(events, |what| match what {
            What::Send { kind, .. } | What::Receive { kind, .. } => Some(kind),
            _ => None,
        });
        let links = distinct(events, link_of);
        let types: Vec<&'static str> =
            events.iter().map(|event| event.what.name()).collect::<BTreeSet<_>>().into_iter().collect();
        let (kind_numbers, link_numbers) = (numbers(kinds.iter().copied()), numbers(links.iter().copied()));
        let type_numbers = numbers(types.iter().copied());
        let column = |find: &dyn Fn(usize, &'a Event) -> i64| {
            events.iter().enumerate().map(|(index, event)| find(index, event)).collect::<Vec<i64>>()
        };
        let messages = history.clocks.messages();
        Self {
            title,
            command: "",
            servers: &history.trace.servers,
            remarks: &history.trace.remarks,
            at: events.iter().map(|event| event.at_ns).collect(),
            server: column(&|index, event| match (history.clocks.server_of(index), &event.what) {
                (Some(server), _) => as_number(server),
                // A drop happens in the network, but is shown at the sender.
                (None, What::Drop { .. }) => number_of(&servers, Some(&event.server)),
                (None, _) => -1,
            }),
            type_: column(&|_, event| number_of(&type_numbers, Some(event.what.name()))),
            peer: column(&|_, event| match &event.what {
                What::Partition { .. } => -1,
                what => number_of(&servers, what.names().next()),
            }),
            kind: column(&|_, event| match &event.what {
                What::Send { kind, .. } | What::Receive { kind, .. } => number_of(&kind_numbers, Some(kind)),
                _ => -1,
            }),
            link: column(&|_, event| number_of(&link_numbers, link_of(&event.what))),
            text: events.iter().map(|event| text_of(&event.what)).collect(),
            id: events.iter().map(|event| id_of(&event.what)).collect(),
            cause: column(&|index, _| messages.send_of(index).map_or(-1, as_number)),
            dropped: column(&|index, _| messages.drop_of(index).map_or(-1, as_number)),
            lamport: (0..events.len()).map(|event| history.clocks.lamport(event)).collect(),
            order: with_network(history),
            partitions: partitions(events, &servers),
            oddities: history.oddities.iter().map(|oddity| (oddity.event, oddity.what.to_string())).collect(),
            kinds,
            links,
            types,
            steps: None,
            story: None,
        }
    }
}

fn as_number(index: usize) -> i64 {
    i64::try_from(index).expect("an index fits in an i64")
}

fn numbers<'a>(names: impl Iterator<Item = &'a str>) -> BTreeMap<&'a str, i64> {
    names.zip(0..).collect()
}

fn number_of(numbers: &BTreeMap<&str, i64>, name: Option<&str>) -> i64 {
    name.and_then(|name| numbers.get(name)).copied().unwrap_or(-1)
}

fn distinct<'a>(events: &'a [Event], find: impl Fn(&'a What) -> Option<&'a str>) -> Vec<&'a str> {
    let found: BTreeSet<&str> = events.iter().filter_map(|event| find(&event.what)).collect();
    found.into_iter().collect()
}

fn link_of(what: &What) -> Option<&str> {
    match what {
        What::Up { link, .. }
        | What::Down { link, .. }
        | What::Send { link, .. }
        | What::Receive { link, .. } => (!link.is_empty()).then_some(link),
        _ => None,
    }
}

fn id_of(what: &What) -> String {
    match what {
        What::Send { id, .. } | What::Receive { id, .. } | What::Drop { id, .. } => {
            id.map_or_else(String::new, |id| id.to_string())
        }
        What::Partition { id, .. } | What::Heal { id } => id.to_string(),
        _ => String::new(),
    }
}

/// The text of an event, without its type, its servers and its kind.
fn text_of(what: &What) -> String {
    let text = match what {
        What::Send { text, .. }
        | What::Receive { text, .. }
        | What::Command { text }
        | What::Answer { text }
        | What::Note { text }
        | What::Down { why: text, .. }
        | What::Drop { why: text, .. } => text.clone(),
        What::Partition { .. } | What::Heal { .. } => what.to_string(),
        _ => String::new(),
    };
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{} … ({} bytes in total)", &text[..end], text.len()),
        None => text,
    }
}

/// All events in causal order, with network events merged in by time.
fn with_network(history: &History) -> Vec<usize> {
    let mut network =
        (0..history.trace.events.len()).filter(|&event| history.clocks.server_of(event).is_none()).peekable();
    let mut order = Vec::with_capacity(history.trace.events.len());
    for &event in history.clocks.in_causal_order() {
        while let Some(earlier) = network.next_if(|&other| other < event) {
            order.push(earlier);
        }
        order.push(event);
    }
    order.extend(network);
    order
}

fn partitions(events: &[Event], servers: &BTreeMap<&str, i64>) -> Vec<Partition> {
    let mut partitions: Vec<Partition> = Vec::new();
    let mut open: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
    let all = |names: &[String]| names.iter().map(|name| number_of(servers, Some(name))).collect();
    for (event, Event { what, .. }) in events.iter().enumerate() {
        match what {
            What::Partition { id, from, to } => {
                // The two directions of a partition may share one id.
                open.entry(*id).or_default().push(partitions.len());
                partitions.push(Partition { event, heal: -1, from: all(from), to: all(to) });
            }
            What::Heal { id } => {
                for number in open.remove(id).into_iter().flatten() {
                    partitions[number].heal = as_number(event);
                }
            }
            _ => {}
        }
    }
    partitions
}

#[cfg(test)]
mod tests {
    use super::super::Trace;
    use super::super::testing::{dropped, note, received, sent};
    use super::*;

    fn page(events: Vec<Event>, title: &str) -> String {
        let mut page = Vec::new();
        write(&History::of(Trace::new(events)), title, &mut page).expect("writing to a Vec cannot fail");
        String::from_utf8(page).expect("text")
    }

    #[test]
    fn a_trace_cannot_inject_html() {
        let attack = "</script><script>alert(1)</script><!--<b>&amp;\u{2028}";
        let tags = |page: &str| page.matches('<').count();
        let harmless = page(vec![note(1, "a", "hello")], "title");
        let attacked = page(vec![note(1, "a", attack)], attack);
        assert_eq!(tags(&harmless), tags(&attacked));
        // The hostile input must still appear unchanged in the page's JSON data.
        let data = attacked
            .split_once("id=\"trace\">")
            .and_then(|(_, rest)| rest.split_once("</script>"))
            .expect("data")
            .0;
        let data: serde_json::Value = serde_json::from_str(data).expect("JSON");
        assert_eq!((data["title"].as_str(), data["text"][0].as_str()), (Some(attack), Some(attack)));
    }

    #[test]
    fn the_page_fetches_nothing() {
        let page = page(vec![note(1, "a", "hello")], "title");
        for word in ["http://", "https://", " src=", "@import", "url("] {
            assert!(!page.contains(word), "{word}");
        }
    }

    #[test]
    fn columns_link_related_events() {
        let partition = |at_ns, id, from: &str, to: &str| {
            let what = What::Partition { id, from: vec![from.into()], to: vec![to.into()] };
            Event { at_ns, server: "9".into(), what }
        };
        let heal = Event { at_ns: 6, server: String::new(), what: What::Heal { id: 1 } };
        let events = vec![
            sent(0, "10", "9", Some(1)),
            received(1, "9", "10", Some(1)),
            partition(2, 1, "9", "10"),
            partition(2, 1, "10", "9"),
            sent(3, "10", "9", Some(2)),
            dropped(4, "10", "9", Some(2)),
            partition(5, 2, "9", "10"),
            heal,
        ];
        let history = History::of(Trace::new(events));
        let data = Data::of(&history, "");
        assert_eq!(data.servers, ["9", "10"]);
        assert_eq!(
            (data.server[0], data.peer[0], data.server[1], data.peer[1], data.server[2]),
            (1, 0, 0, 1, -1)
        );
        assert_eq!((data.cause[1], data.cause[0], data.dropped[4], data.server[5]), (0, -1, 5, 1));
        assert_eq!(data.order, (0..8).collect::<Vec<_>>());
        let ends: Vec<_> = data
            .partitions
            .iter()
            .map(|partition| (partition.event, partition.heal, partition.from[0]))
            .collect();
        assert_eq!(ends, [(2, 7, 0), (3, 7, 1), (6, -1, 0)]);
    }

    #[test]
    fn long_texts_are_cut_and_counted() {
        let long = What::Note { text: "é".repeat(TEXT_CHARS_MAX + 1) };
        assert!(text_of(&long).ends_with("é … (8002 bytes in total)"));
    }
}
