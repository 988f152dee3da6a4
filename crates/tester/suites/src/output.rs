//! What a part has printed, as a stream. It may be far larger than the memory.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _};
use std::path::PathBuf;
use std::sync::LazyLock;

use ovid_shell::excerpt;
use regex_lite::Regex;

/// A text that can be read several times. An error ends a pass early, and [`Output::check`] returns it.
pub struct Output {
    source: Source,
    error: Cell<Option<io::Error>>,
}

enum Source {
    File(PathBuf),
    Text(String),
}

/// The last lines of a text, as far as a message quotes them.
#[derive(Default)]
pub(crate) struct Tail(VecDeque<String>);

impl Output {
    pub fn of_file(path: PathBuf) -> Self {
        Self { source: Source::File(path), error: Cell::default() }
    }

    /// Its last lines.
    pub fn excerpt(&self) -> io::Result<String> {
        let mut tail = Tail::default();
        self.lines().for_each(|line| tail.push(&line));
        self.check().map(|()| tail.text())
    }

    /// As [`str::lines`], except that a line of several MiB loses its middle.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        self.terminated_lines().map(|mut line| {
            let text = line.strip_suffix("\r\n").or_else(|| line.strip_suffix('\n'));
            line.truncate(text.map_or(line.len(), str::len));
            line
        })
    }

    /// Its lines without a terminal's colours.
    pub(crate) fn plain_lines(&self) -> impl Iterator<Item = String> {
        self.lines().map(without_colours)
    }

    /// All of it, for a format that is one document.
    pub(crate) fn text(&self) -> String {
        let mut bytes = Vec::new();
        self.keep_error(self.open().and_then(|mut reader| reader.read_to_end(&mut bytes)));
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// A match must be shorter than [`MATCH_BYTES_MAX`], unless the whole text fits in a window.
    pub(crate) fn is_match(&self, pattern: &Regex) -> bool {
        let mut window = String::new();
        for line in self.terminated_lines() {
            if window.len() >= WINDOW_BYTES {
                if pattern.is_match(&window) {
                    return true;
                }
                window.drain(..start_of_line(&window, window.len() - MATCH_BYTES_MAX));
            }
            window += &line;
        }
        pattern.is_match(&window)
    }

    /// Fails if a pass has not reached the end.
    pub fn check(&self) -> io::Result<()> {
        self.error.take().map_or(Ok(()), Err)
    }

    fn terminated_lines(&self) -> impl Iterator<Item = String> {
        let mut reader = self.keep_error(self.open());
        std::iter::from_fn(move || self.keep_error(read_line(reader.as_mut()?))?)
    }

    fn open(&self) -> io::Result<Box<dyn BufRead + '_>> {
        Ok(match &self.source {
            Source::File(path) => Box::new(BufReader::with_capacity(1 << 16, File::open(path)?)),
            Source::Text(text) => Box::new(text.as_bytes()),
        })
    }

    fn keep_error<T>(&self, result: io::Result<T>) -> Option<T> {
        result.map_err(|error| self.error.set(Some(error))).ok()
    }
}

impl From<&str> for Output {
    fn from(text: &str) -> Self {
        Self { source: Source::Text(text.to_owned()), error: Cell::default() }
    }
}

impl Tail {
    pub(crate) fn push(&mut self, line: &str) {
        if line.trim().is_empty() {
            return;
        }
        if self.0.len() == TAIL_LINES_MAX {
            self.0.pop_front();
        }
        let end = (0..=TAIL_LINE_BYTES_MAX.min(line.len())).rfind(|&at| line.is_char_boundary(at));
        self.0.push_back(line[..end.unwrap_or(0)].to_owned());
    }

    pub(crate) fn text(&self) -> String {
        excerpt(&self.0.iter().map(String::as_str).collect::<Vec<_>>().join("\n"))
    }
}

/// Reads a file with results. A report in XML may include all that its tests have printed, of which a long
/// stretch keeps only its ends.
pub fn read_report(file: impl io::Read) -> io::Result<String> {
    let (mut reader, mut text, mut line) = (BufReader::new(file), Vec::new(), Vec::new());
    if !reader.fill_buf()?.trim_ascii_start().starts_with(b"<") {
        reader.read_to_end(&mut text)?;
    }
    // Where the lines begin that are wholly inside an element with output.
    let mut inside: Option<usize> = None;
    while reader.read_until(b'\n', &mut line)? > 0 {
        let last = |tags: [&str; 2]| {
            tags.iter().filter_map(|tag| memchr::memmem::rfind(&line, tag.as_bytes())).max()
        };
        let (start, end) = (last(["<system-out>", "<system-err>"]), last(["</system-out>", "</system-err>"]));
        let has_markup = start.is_some() || end.is_some() || last(["<![CDATA[", "]]>"]).is_some();
        text.append(&mut line);
        if has_markup {
            let is_inside = if start.is_some() || end.is_some() { start > end } else { inside.is_some() };
            inside = is_inside.then_some(text.len());
        } else if let Some(from) = inside.filter(|from| text.len() - from > 2 * PRINTED_BYTES_KEPT) {
            let cut = memchr::memrchr(b'\n', &text[from..text.len() - PRINTED_BYTES_KEPT]);
            text.drain(from..cut.map_or(from, |newline| from + newline + 1));
        }
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

pub(crate) fn without_colours(line: String) -> String {
    static COLOUR: LazyLock<Regex> =
        LazyLock::new(|| Regex::new("\x1b(?:\\[[0-9;]*m|\\(B)").expect("it is valid"));
    if line.contains('\x1b') { COLOUR.replace_all(&line, "").into_owned() } else { line }
}

/// The start of the line that has this byte.
pub(crate) fn start_of_line(text: &str, at: usize) -> usize {
    memchr::memrchr(b'\n', &text.as_bytes()[..at]).map_or(0, |newline| newline + 1)
}

/// Keeps both ends of a very long line, since a runner may append a result to a test's unfinished line.
fn read_line(reader: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    while reader.by_ref().take(LINE_END_BYTES as u64).read_until(b'\n', &mut line)? > 0 {
        if line.len() > 2 * LINE_END_BYTES {
            line.drain(LINE_END_BYTES..line.len() - LINE_END_BYTES);
        }
        if line.ends_with(b"\n") {
            break;
        }
    }
    if line.is_empty() {
        return Ok(None);
    }
    Ok(Some(String::from_utf8(line).unwrap_or_else(|it| String::from_utf8_lossy(it.as_bytes()).into_owned())))
}

/// A pattern is matched against so much text at a time. Consecutive windows overlap by the longest match.
pub(crate) const WINDOW_BYTES: usize = 16 << 20;
pub(crate) const MATCH_BYTES_MAX: usize = 1 << 20;
const PRINTED_BYTES_KEPT: usize = 16 << 10;
const LINE_END_BYTES: usize = 1 << 20;
/// Both are at least what an excerpt shows.
const TAIL_LINES_MAX: usize = 25;
const TAIL_LINE_BYTES_MAX: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_those_of_a_string() {
        for text in ["", "\n", "a", "a\r\n\nb\r", "a\nb\n"] {
            assert!(Output::from(text).lines().eq(text.lines()), "{text:?}");
        }
    }

    #[test]
    fn a_very_long_line_keeps_its_ends() {
        let text = format!("start{}end\nnext", "x".repeat(5 * LINE_END_BYTES));
        let lines: Vec<_> = Output::from(&*text).lines().collect();
        assert!(lines[0].starts_with("start") && lines[0].ends_with("end"));
        assert!(lines[0].len() <= 2 * LINE_END_BYTES && lines[1] == "next");
    }

    #[test]
    fn a_report_keeps_only_the_end_of_what_its_tests_have_printed() {
        let log = "a line of a log\n".repeat(20_000);
        let xml = format!(
            "<testsuite><testcase name='a'><failure/><system-out><![CDATA[{log}cause\n]]></system-out>\n\
             </testcase>\n{}</testsuite>",
            "<testcase name='b'/>\n".repeat(2000)
        );
        let short = read_report(xml.as_bytes()).unwrap();
        let tests = crate::junit::read(&short).unwrap().tests;
        assert!(short.len() < 100_000 && tests.len() == 2001 && tests[0].message.ends_with("cause"));
    }

    #[test]
    fn a_file_that_cannot_be_read_is_not_taken_for_an_empty_one() {
        assert!(Output::of_file("/dev/null/absent".into()).excerpt().is_err());
    }
}
