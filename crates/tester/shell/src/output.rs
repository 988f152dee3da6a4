//! How a command has ended, and the parts of its output that a message quotes.

use std::process::ExitStatus;

use crate::Command;

/// How a command has ended.
#[derive(Default)]
pub struct Ending {
    /// `None` unless it has exited.
    pub code: Option<i32>,
    /// Such as "exit status 1".
    pub how: String,
    /// Its last lines, as a [`quotation`].
    pub output: String,
    pub last_line: String,
    /// If its time was up: the functions that each thread was in, from the innermost on.
    pub stacks: Vec<Vec<String>>,
}

impl Ending {
    pub fn unquoted_output(&self) -> String {
        self.output.replace("\n    | ", "\n")
    }

    /// With fewer requests, a command may fail for another reason, for example because it finds no data.
    pub fn symptom(&self, command: &Command) -> String {
        [&command.text, &*self.how].into_iter().chain(symptom_words(&self.last_line)).collect()
    }
}

pub fn describe_exit(status: ExitStatus) -> String {
    // The text of a signal is "signal: 9 (SIGKILL)".
    let text = status.to_string();
    let signal = text.split_once('(').and_then(|(_, rest)| rest.split(')').next()).unwrap_or(&text);
    status.code().map_or_else(|| format!("killed by {signal}"), |code| format!("exit status {code}"))
}

/// The last lines of a text.
pub fn excerpt(text: &str) -> String {
    let lines = text.lines().rev().filter(|line| !line.trim().is_empty()).take(MESSAGE_LINES_MAX);
    let mut lines: Vec<String> = lines.map(|line| line.chars().take(LINE_CHARS_MAX).collect()).collect();
    lines.reverse();
    lines.join("\n")
}

/// A text as quoted lines, to append to a message.
pub fn quotation(text: &str) -> String {
    text.lines().flat_map(|line| ["\n    | ", line]).collect()
}

/// The words of a line that a shrunk run would print too.
pub fn symptom_words(line: &str) -> impl Iterator<Item = &str> {
    line.split_whitespace().filter(|word| !word.contains(|it: char| it.is_ascii_digit())).take(SYMPTOM_WORDS)
}

const MESSAGE_LINES_MAX: usize = 25;
const LINE_CHARS_MAX: usize = 400;
const SYMPTOM_WORDS: usize = 6;
