//! Exports histories as logs for `ShiViz` (Beschastnikh, Wang, Brun and Ernst, "Debugging Distributed
//! Systems", CACM 2016), which draws them as space-time diagrams and searches them for patterns.
//!
//! The first line of the log is the regular expression with which `ShiViz` parses it. The second line would
//! hold the delimiter between executions, and is empty. Each event takes two lines: one with its text, and
//! one with its server and its vector clock in JSON. Events are in causal order. Network events have no clock
//! and are omitted.
//!
//! `ShiViz` draws an arrow from event `a` to event `b` if `a` newly appears in the clock of `b`
//! (`js/model/modelGraph.js`, `initParentChild`). It computes all other clock entries itself and does not
//! check them. So each clock is written with only the event's own entry and, for a receive, the entry of its
//! send. Full clocks would take O(servers × events) space.

use std::collections::BTreeMap;
use std::io::{self, Write};

use ovid_agent::text::printable;

use super::{Clocks, History, Vector};

/// The regular expression with which `ShiViz` parses the log.
pub const PARSER: &str = r"(?<event>.*)\n(?<host>\S+) (?<clock>\{.*\})";

/// Writes the log, with only those clock entries that `ShiViz` needs.
pub fn write(history: &History, out: impl Write) -> io::Result<()> {
    let clocks = &history.clocks;
    let mut log = Log::begin(history, out)?;
    for &event in clocks.in_causal_order() {
        let send = clocks.messages().send_of(event);
        // If a server sends to itself, the receive's entry overwrites the send's.
        let causes = send.into_iter().chain([event]);
        log.event(event, &causes.filter_map(|cause| entry(clocks, cause)).collect())?;
    }
    log.out.flush()
}

/// Writes the log with full vector clocks, for programs that compare them. With many servers the log is very
/// long.
pub fn write_whole_clocks(history: &History, out: impl Write) -> io::Result<()> {
    let mut log = Log::begin(history, out)?;
    history.clocks.each_vector(|event, vector| log.event(event, vector))?;
    log.out.flush()
}

/// The entry for an event's own server in its vector clock.
fn entry(clocks: &Clocks, event: usize) -> Option<(usize, u32)> {
    clocks.server_of(event).zip(clocks.number_of(event))
}

/// A log that is being written.
struct Log<'a, W> {
    history: &'a History,
    hosts: Vec<String>,
    out: W,
}

impl<'a, W: Write> Log<'a, W> {
    fn begin(history: &'a History, mut out: W) -> io::Result<Self> {
        writeln!(out, "{PARSER}\n")?;
        Ok(Self { history, hosts: hosts(&history.trace.servers), out })
    }

    fn event(&mut self, event: usize, vector: &Vector) -> io::Result<()> {
        let server = self.history.clocks.server_of(event).expect("only events of servers have vectors");
        let what = text(&self.history.trace.events[event].what.to_string());
        writeln!(self.out, "{what}\n{} {}", self.hosts[server], clock(vector, &self.hosts))
    }
}

/// Formats an event's text so that `ShiViz` parses it correctly. The text must be one line, since `.` in the
/// regular expression does not match a newline. If its first word is followed by `{`, it would be parsed as a
/// server and a clock, so the space between them is doubled. A browser displays two spaces as one.
fn text(what: &str) -> String {
    let line = printable(what, "");
    match line.split_once(' ') {
        Some((word, rest)) if rest.starts_with('{') => format!("{word}  {rest}"),
        _ => line.into_owned(),
    }
}

/// A unique name for each server. It has no whitespace, which would end the name in the log.
fn hosts(servers: &[String]) -> Vec<String> {
    let mut taken: BTreeMap<String, usize> = BTreeMap::new();
    let host = |name: &String| {
        let underscore = |character: char| if character.is_whitespace() { '_' } else { character };
        let host: String = printable(name, "\t\r\n").chars().map(underscore).collect();
        let times = taken.entry(host.clone()).or_default();
        *times += 1;
        if *times == 1 { host } else { format!("{host}#{times}") }
    };
    servers.iter().map(host).collect()
}

fn clock(vector: &Vector, hosts: &[String]) -> serde_json::Value {
    vector.iter().map(|(&server, &number)| (hosts[server].clone(), number)).collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::{dropped, note, received, sent};
    use super::super::{Trace, What};
    use super::*;

    fn log(trace: Trace) -> String {
        let mut log = Vec::new();
        write(&History::of(trace), &mut log).expect("writing to a Vec cannot fail");
        String::from_utf8(log).expect("text")
    }

    /// The lines with the clocks.
    fn clocks(log: &[u8]) -> Vec<&str> {
        let log = std::str::from_utf8(log).expect("text");
        log.lines().skip(3).step_by(2).collect()
    }

    #[test]
    fn the_log_has_the_regex_and_two_lines_per_event() {
        let mut hello = received(3, "b c", "a", Some(1));
        if let What::Receive { text, .. } = &mut hello.what {
            *text = "two\nlines".into();
        }
        let events = vec![
            note(1, "b c", "waits"),
            sent(2, "a", "b c", Some(1)),
            dropped(2, "a", "b c", Some(7)),
            hello,
        ];
        let expected = "(?<event>.*)\\n(?<host>\\S+) (?<clock>\\{.*\\})\n\
            \n\
            notes: waits\n\
            b_c {\"b_c\":1}\n\
            sends msg to b c: hello\n\
            a {\"a\":1}\n\
            receives msg from a: two␤lines\n\
            b_c {\"a\":1,\"b_c\":2}\n";
        assert_eq!(log(Trace::new(events)), expected);
    }

    #[test]
    fn a_clock_has_its_own_entry_and_that_of_its_cause() {
        // A message goes from a via b to c, which then adds a note. Finally, a sends a message to itself.
        let events = vec![
            sent(1, "a", "b", Some(1)),
            received(2, "b", "a", Some(1)),
            sent(3, "b", "c", Some(2)),
            received(4, "c", "b", Some(2)),
            note(5, "c", "done"),
            sent(6, "a", "a", Some(3)),
            received(7, "a", "a", Some(3)),
        ];
        let history = History::of(Trace::new(events));
        let (mut short, mut whole) = (Vec::new(), Vec::new());
        write(&history, &mut short).expect("writing to a Vec cannot fail");
        write_whole_clocks(&history, &mut whole).expect("writing to a Vec cannot fail");
        let expected = [
            r#"a {"a":1}"#,
            r#"b {"a":1,"b":1}"#,
            r#"b {"b":2}"#,
            r#"c {"b":2,"c":1}"#,
            r#"c {"c":2}"#,
            r#"a {"a":2}"#,
            r#"a {"a":3}"#,
        ];
        assert_eq!(clocks(&short), expected);
        assert_eq!(clocks(&whole)[3..5], [r#"c {"a":1,"b":2,"c":1}"#, r#"c {"a":1,"b":2,"c":2}"#]);
    }

    #[test]
    fn text_in_braces_is_not_parsed_as_a_clock() {
        assert_eq!(text("answers: {x}"), "answers:  {x}");
        assert_eq!(text("sends {x} to b: {y}"), "sends  {x} to b: {y}");
        assert_eq!(text("notes: a {x}"), "notes: a {x}");
        assert_eq!(text("starts"), "starts");
    }

    #[test]
    fn two_servers_never_share_a_name() {
        assert_eq!(hosts(&["a b".into(), "a_b".into(), "a\tb".into()]), ["a_b", "a_b#2", "a_b#3"]);
    }
}
