//! Says what a call did, and which of the user's lines has made it.

use ovid_agent::text::{plural, printable};
use ovid_engine::Frame;
use ovid_search::{Line, Place};

use crate::file::System;
use crate::schedule::watchers::calls::{Call, What};

/// A call with the frames of its stack that are outside the language's libraries, from the outermost on.
pub(super) struct Site<'a> {
    call: &'a Call,
    frames: Vec<&'a Frame>,
}

impl<'a> Site<'a> {
    pub(super) fn new(call: &'a Call, stack: &'a [Frame]) -> Self {
        // A stripped program has only addresses.
        let is_telling = |frame: &&Frame| frame.is_own && !frame.function.starts_with("0x");
        Self { call, frames: stack.iter().rev().filter(is_telling).collect() }
    }

    pub(super) fn has_lines(&self) -> bool {
        !self.frames.is_empty()
    }

    /// The depths and the name of the innermost function that makes both calls, from different lines.
    pub(super) fn fork(&self, other: &Self) -> Option<([usize; 2], String)> {
        let common = self.frames.iter().zip(&other.frames).position(|(one, other)| one != other)?;
        // An asynchronous function has other callers once it has been resumed.
        let innermost = [self, other].map(|it| it.frames.len() - 1);
        [[common; 2], innermost].into_iter().find_map(|depths| {
            let (one, another) = (self.frames[depths[0]], other.frames[depths[1]]);
            let is_shared = self.call.host == other.call.host && one.function == another.function;
            (is_shared && one.place != another.place).then(|| (depths, Line::of(one).function))
        })
    }

    /// Its line is that at the depth of `fork`, or else the user's innermost one.
    pub(super) fn place(&self, system: &System, label: &str, fork: Option<usize>) -> Place {
        let users = self.frames.iter().rposition(|it| !it.is_in_package());
        let depth = fork.or(users).or(self.frames.len().checked_sub(1));
        let outermost = match (fork, users) {
            (Some(fork), users) => users.map_or(fork, |it| it.min(fork)),
            (None, _) => depth.unwrap_or(0).saturating_sub(CALLERS_SHOWN),
        };
        let mut shown = self.frames[outermost..].to_vec();
        let is_send = self.call.receiver().is_some();
        // The innermost frames of a message only carry it.
        if is_send && fork.is_some_and(|it| !self.frames[it].is_in_package()) {
            shown.retain(|it| !it.is_in_package());
        }
        shown.truncate(if is_send { FRAMES_SHOWN } else { usize::MAX });
        if shown.len() <= 1 + usize::from(is_send && fork == Some(outermost)) {
            shown.clear();
        }
        Place {
            label: label.to_owned(),
            host: system.name(self.call.host),
            line: depth.map(|it| Line::of(self.frames[it])),
            action: action(system, self.call),
            stack: shown.into_iter().rev().map(Line::of).collect(),
        }
    }
}

/// Such as "`SADD paid order4` to db" or "delete binlog.1".
pub(super) fn action(system: &System, call: &Call) -> String {
    match &call.what {
        What::Message { to, data, .. } => format!("{} to {}", message(system, data), system.name(*to)),
        What::Disk(disk_use) => {
            let name = text(&system.redaction.masked(&disk_use.name));
            let name = if name.is_empty() { "a file or folder" } else { &name };
            match (disk_use.verb, usize::try_from(disk_use.bytes)) {
                ("write", Ok(bytes @ 1..)) => format!("write {} to {name}", plural(bytes, "byte")),
                ("rename", _) => format!("rename a file to {name}"),
                (verb, _) => format!("{verb} {name}"),
            }
        }
    }
}

/// Credentials are masked first, since a part of one would no longer be recognised.
pub(super) fn message(system: &System, data: &[u8]) -> String {
    summary(&system.redaction.masked(data))
}

fn summary(data: &[u8]) -> String {
    let whole = String::from_utf8_lossy(data);
    let mut lines = whole.lines();
    let first = lines.next().unwrap_or_default();
    let is_count = |line: &str, mark| line.strip_prefix(mark).is_some_and(|it| it.parse::<u32>().is_ok());
    let words = if is_count(first, '*') || is_count(first, '$') {
        // Redis sends a length before each word.
        lines.filter(|line| !is_count(line, '$')).collect::<Vec<_>>().join(" ")
    } else if let Some((request, _)) = first.rsplit_once(" HTTP/1.") {
        request.to_owned()
    } else {
        let status = first.strip_prefix("HTTP/1.").and_then(|it| it.split_once(' '));
        status.map_or(first, |(_, status)| status).to_owned()
    };
    if words.trim().is_empty()
        || words.contains(|it: char| it.is_control() || it == char::REPLACEMENT_CHARACTER)
    {
        return "a message".to_owned();
    }
    format!("`{}`", text(words.as_bytes()))
}

fn text(bytes: &[u8]) -> String {
    let whole = String::from_utf8_lossy(bytes);
    let end = if whole.chars().count() > CHARS_SHOWN { "…" } else { "" };
    format!("{}{end}", printable(&format!("{whole:.CHARS_SHOWN$}"), ""))
}

const CALLERS_SHOWN: usize = 2;
const FRAMES_SHOWN: usize = 8;
const CHARS_SHOWN: usize = 60;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_shown_in_the_words_of_its_protocol() {
        for (data, expected) in [
            (&b"*3\r\n$4\r\nSADD\r\n$4\r\npaid\r\n$6\r\norder4\r\n"[..], "`SADD paid order4`"),
            (b"POST /pay/order4 HTTP/1.1\r\nHost: shop\r\n", "`POST /pay/order4`"),
            (b"HTTP/1.1 200 OK\r\n", "`200 OK`"),
            (b"DELETED\r\n", "`DELETED`"),
            (b"\x1b[2J\0\xff", "a message"),
        ] {
            assert_eq!(summary(data), expected);
        }
    }
}
