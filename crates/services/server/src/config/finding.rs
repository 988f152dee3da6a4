//! A configuration error and its position.

use std::fmt;

use ovid_agent::text::{look_alike, printable};
use thiserror::Error;

/// An error in a configuration file. The file's author has to fix it. Nothing is created from a file with
/// errors.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Error)]
pub struct Finding {
    /// The line, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
    /// The path to the value: an agent id followed by field names. Empty if the error concerns the whole
    /// file.
    pub field: Vec<String>,
    /// What is wrong, and what is expected.
    pub what: String,
}

impl fmt::Display for Finding {
    /// `line:column: field: what`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: ", self.line, self.column)?;
        // An unvalidated id may contain any character, but the output must stay on one line.
        if !self.field.is_empty() {
            write!(f, "{}: ", printable(&self.field.join("."), ""))?;
        }
        f.write_str(&printable(&self.what, ""))
    }
}

/// Converts byte offsets in a text into lines and columns.
#[derive(Debug)]
pub(super) struct LineIndex<'a> {
    text: &'a str,
    /// The offset at which each line begins.
    lines: Vec<usize>,
    /// The number of characters before each block of [`BLOCK_BYTES`], so that computing a column does not
    /// have to scan a long line from its start.
    characters: Vec<usize>,
}

const BLOCK_BYTES: usize = 256;

impl<'a> LineIndex<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        let lines =
            std::iter::once(0).chain(memchr::memchr_iter(b'\n', text.as_bytes()).map(|at| at + 1)).collect();
        let mut characters = vec![0];
        for block in text.as_bytes().chunks(BLOCK_BYTES) {
            characters.push(characters.last().copied().unwrap_or_default() + count_characters(block));
        }
        Self { text, lines, characters }
    }

    /// A finding about the value that begins at the offset `at`.
    pub(super) fn finding(&self, at: usize, field: &[&str], what: impl Into<String>) -> Finding {
        let field = field.iter().map(|part| (*part).to_owned()).collect();
        let (line, column) = self.line_and_column(at);
        Finding { line, column, field, what: what.into() }
    }

    /// The line that contains the offset `at`, starting at 1.
    pub(super) fn line(&self, at: usize) -> usize {
        self.lines.partition_point(|begin| *begin <= at)
    }

    /// Returns a hint if the line at offset `at` contains a Unicode look-alike of an ASCII character, which
    /// may have caused the error.
    pub(super) fn look_alike(&self, at: usize) -> String {
        let line = self.line(at);
        let end = self.lines.get(line).copied().unwrap_or(self.text.len());
        let Some(found) = look_alike(&self.text[self.lines[line - 1]..end]) else { return String::new() };
        let seen = if found.is_whitespace() { String::new() } else { format!(" ({found})") };
        format!(
            "; the line has U+{:04X}{seen}, which looks like an ASCII character but is not",
            u32::from(found)
        )
    }

    /// The offset in the text of byte number `column` of line `line`. Both numbers start at 1.
    pub(super) fn at(&self, line: usize, column: usize) -> usize {
        let begin =
            line.checked_sub(1).and_then(|line| self.lines.get(line)).copied().unwrap_or(self.text.len());
        begin.saturating_add(column.saturating_sub(1)).min(self.text.len())
    }

    fn line_and_column(&self, at: usize) -> (usize, usize) {
        let line = self.line(at);
        (line, self.characters_before(at) - self.characters_before(self.lines[line - 1]) + 1)
    }

    fn characters_before(&self, at: usize) -> usize {
        let at = at.min(self.text.len());
        let block = at / BLOCK_BYTES;
        self.characters[block] + count_characters(&self.text.as_bytes()[block * BLOCK_BYTES..at])
    }
}

/// Counts the characters that begin in `bytes`. In UTF-8, each character has exactly one non-continuation
/// byte.
fn count_characters(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte & 0xC0 != 0x80).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_count_characters() {
        let text = "a\näöb\n";
        let line_index = LineIndex::new(text);
        let finding = line_index.finding(text.find('b').expect("present"), &["x", "attrs"], "wrong");
        assert_eq!(finding.to_string(), "2:3: x.attrs: wrong");
        assert_eq!(line_index.finding(0, &[], "wrong").to_string(), "1:1: wrong");
        assert_eq!(line_index.finding(text.len(), &[], "end").to_string(), "3:1: end");
        assert_eq!(line_index.at(2, 3), 4);
        assert_eq!(line_index.at(9, 9), text.len());
    }

    #[test]
    fn columns_of_long_lines_count_characters_too() {
        let text = format!("ä\n{}", "aä€".repeat(300));
        let line_index = LineIndex::new(&text);
        for (column, (at, _)) in text[3..].char_indices().enumerate() {
            assert_eq!(line_index.line_and_column(3 + at), (2, column + 1));
        }
        assert_eq!(line_index.line_and_column(text.len()), (2, 901));
    }

    #[test]
    fn a_finding_is_one_line() {
        let finding = LineIndex::new("").finding(0, &["a\nb"], "wrong");
        assert_eq!(finding.to_string(), "1:1: a␤b: wrong");
    }
}
