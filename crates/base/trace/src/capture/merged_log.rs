//! The plain-text log of a run: the master's actions and every line that a server printed, in time order.

use std::borrow::Cow;

use super::MASTER;
use super::message_text::first_chars;
use super::printed::Chunk;
use super::records::{Capture, Kind, Record};

/// The log. If it is too long, it loses its middle.
pub(super) fn text(capture: &Capture, output: &[Chunk]) -> String {
    let phrases = capture.records.iter().filter_map(|record| {
        Some((record.at_ns, MASTER.to_owned(), Cow::from(phrase(capture, record)? + "\n")))
    });
    let printed = output
        .iter()
        .map(|chunk| (chunk.at_ns, format!("server {}", capture.name(chunk.server)), Cow::from(&chunk.text)));
    let mut entries: Vec<_> = phrases.chain(printed).collect();
    entries.sort_by_key(|(at_ns, ..)| *at_ns);
    let lines = entries.iter().flat_map(|(at_ns, who, text)| {
        let trimmed = move |line| if who == MASTER { line } else { str::trim_end_matches(line, '\r') };
        text.split_terminator('\n').map(move |line| (*at_ns, who.as_str(), trimmed(line)))
    });
    let count = lines.clone().count();
    let rows = lines.map(row);
    let all = rows_within(rows.clone(), BYTES_MAX);
    if all.len() == count {
        return all.concat();
    }
    let head = rows_within(all.into_iter(), BYTES_MAX / 2);
    let mut tail = rows_within(rows.rev(), BYTES_MAX / 2);
    tail.reverse();
    format!("{}[{} lines are omitted]\n{}", head.concat(), count - head.len() - tail.len(), tail.concat())
}

fn phrase(capture: &Capture, record: &Record) -> Option<String> {
    let Record { event, line, text, .. } = record;
    Some(match event {
        Kind::Sent => format!("to server {}: {text}", capture.server(record)),
        Kind::Heard => format!("from server {}: {text}", capture.server(record)),
        Kind::Command => format!("line {}: {text}", line.unwrap_or_default()),
        Kind::Message => format!("prints: {text}"),
        Kind::Problem => capture.problem(record),
        Kind::Fault => format!("fault: {text}"),
        Kind::Start => format!("server {} was started", capture.server(record)),
        Kind::Died => format!("server {} died", capture.server(record)),
        Kind::Finish => "the run ended".to_owned(),
        Kind::OutputTruncated => {
            "the recording reached its size limit; later output of the servers is missing".to_owned()
        }
        _ => return None,
    })
}

fn rows_within(rows: impl Iterator<Item = String>, mut bytes_left: usize) -> Vec<String> {
    rows.take_while(|row| bytes_left.checked_sub(row.len()).map(|left| bytes_left = left).is_some()).collect()
}

/// One line of the log. Characters that could control a terminal, or hide or reorder text, are escaped.
fn row((at_ns, who, text): (u64, &str, &str)) -> String {
    let mut row = format!("{:4}.{:06}  {who:<9}  ", at_ns / 1_000_000_000, at_ns / 1000 % 1_000_000);
    let shown = first_chars(text, LINE_CHARS_MAX);
    for character in shown.chars() {
        match character {
            '\t' | ' '..='~' => row.push(character),
            '\r' => row.push('␍'),
            '\u{200b}' | '\u{feff}' => row.push('⍽'),
            _ if is_hidden(character) => row.extend(character.escape_unicode()),
            _ => row.push(character),
        }
    }
    match text[shown.len()..].chars().count() {
        0 => row + "\n",
        more => format!("{row} [{more} more characters]\n"),
    }
}

/// Controls, line separators, noncharacters, and format characters other than the two joiners.
fn is_hidden(character: char) -> bool {
    let code = u32::from(character);
    character.is_control()
        || code & 0xfffe == 0xfffe
        || matches!(code, 0xad | 0x600..=0x605 | 0x61c | 0x6dd | 0x70f | 0x890 | 0x891 | 0x8e2 | 0x180e)
        || matches!(code, 0x200e | 0x200f | 0x2028..=0x202e | 0x2060..=0x2064 | 0x2066..=0x206f)
        || matches!(code, 0xfdd0..=0xfdef | 0xfff9..=0xfffb | 0x110bd | 0x110cd | 0x13430..=0x1343f)
        || matches!(code, 0x1bca0..=0x1bca3 | 0x1d173..=0x1d17a | 0xe0001 | 0xe0020..=0xe007f)
}

const BYTES_MAX: usize = 8 << 20;
const LINE_CHARS_MAX: usize = 4000;
