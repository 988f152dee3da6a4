//! Finds the reports of Go's race detector and of the sanitizers in what programs print.
//!
//! The grader's `sanitizers.py` has these rules for lines without a prefix, because a lab can run without
//! this program.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use clap::ValueEnum;
use ovid_agent::text::plural;

/// What a report means for its run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Policy {
    #[default]
    Fail,
    Note,
}

/// The reports of one run.
#[derive(Clone, Default)]
pub struct Reports {
    policy: Policy,
    count: usize,
    /// Who has printed the first report, and its lines.
    source: String,
    first: Vec<String>,
}

/// The state of one output stream.
#[derive(Default)]
pub struct Scanner {
    /// The beginning of its incomplete last line.
    line: Vec<u8>,
    /// Set while it prints the run's first report.
    open: Option<Format>,
    /// Whether its last complete line ends in equals signs.
    follows_rule: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    /// Up to a summary or a line of equals signs.
    Block,
    /// One line, and perhaps an indented stack.
    Line,
}

impl Reports {
    pub fn new(policy: Policy) -> Self {
        Self { policy, ..Self::default() }
    }

    /// Scans the nodes' logs of a run in real time.
    pub fn in_logs(folder: &Path, policy: Policy) -> io::Result<Self> {
        let mut paths = fs::read_dir(folder)?.map(|it| Ok(it?.path())).collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        let (mut reports, mut buffer) = (Self::new(policy), vec![0; 1 << 16]);
        for path in paths.iter().filter(|path| path.is_file()) {
            let (mut file, mut scanner) = (File::open(path)?, Scanner::default());
            let source = path.file_stem().unwrap_or_default().to_string_lossy();
            while let count @ 1.. = file.read(&mut buffer)? {
                reports.scan(&source, &mut scanner, &buffer[..count]);
            }
        }
        Ok(reports)
    }

    /// Takes the next bytes of a stream.
    pub fn scan(&mut self, source: &str, scanner: &mut Scanner, mut bytes: &[u8]) {
        loop {
            let end = memchr::memchr(b'\n', bytes);
            let room = LINE_BYTES_MAX - scanner.line.len();
            scanner.line.extend_from_slice(&bytes[..end.unwrap_or(bytes.len()).min(room)]);
            let Some(end) = end else { return };
            self.take_line(source, scanner);
            scanner.line.clear();
            bytes = &bytes[end + 1..];
        }
    }

    /// Takes the reports that were found in another way. They may be the same ones, so no counts are added.
    pub fn merge(&mut self, other: Self) {
        if other.count >= self.count.max(1) {
            *self = other;
        }
    }

    pub fn is_failure(&self) -> bool {
        self.count > 0 && self.policy == Policy::Fail
    }

    /// The count and the first report, if there is one.
    pub fn text(&self) -> Option<String> {
        (self.count > 0).then(|| {
            let (count, first) = (plural(self.count, "report"), self.first.join("\n  | "));
            format!(
                "A race detector or sanitizer printed {count}. The first is from {}:\n  | {first}",
                self.source
            )
        })
    }

    fn take_line(&mut self, source: &str, Scanner { line, open, follows_rule }: &mut Scanner) {
        let line = line.trim_ascii_end();
        let is_rule = line.ends_with(b"==========");
        if let Some(format) = heading(line, std::mem::replace(follows_rule, is_rule)) {
            self.count += 1;
            *open = (self.count == 1).then_some(format);
        } else if is_rule || *open == Some(Format::Line) && !line.starts_with(b" ") {
            *open = None;
        }
        if open.is_some() {
            source.clone_into(&mut self.source);
            self.first.push(String::from_utf8_lossy(line).into_owned());
            open.take_if(|_| line.starts_with(b"SUMMARY: ") || self.first.len() == LINES_MAX);
        }
    }
}

/// The format of the report that begins in this line, perhaps after a prefix. A sanitizer's complaints about
/// itself are none.
fn heading(line: &[u8], follows_rule: bool) -> Option<Format> {
    memchr::memchr(b':', line)?;
    let line = String::from_utf8_lossy(line);
    // These words alone may be part of another message.
    if line.strip_suffix("WARNING: DATA RACE").is_some_and(|prefix| prefix.is_empty() || follows_rule) {
        return Some(Format::Block);
    }
    if let Some((before, what)) = line.split_once("Sanitizer: ") {
        let level = before.trim_end_matches(char::is_alphanumeric);
        let is_heading = level.ends_with("WARNING: ") || level.ends_with("ERROR: ");
        return (is_heading && !what.starts_with("memory layout")).then_some(Format::Block);
    }
    // Go's panics have these words too, but no file, line and column before them.
    let place = line.split_once(": runtime error: ")?.0.rsplit(' ').next()?;
    let is_number = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit());
    let parts: Vec<_> = place.rsplitn(3, ':').collect();
    matches!(parts[..], [column, row, file] if is_number(column) && is_number(row) && file.contains('.'))
        .then_some(Format::Line)
}

const LINES_MAX: usize = 40;
const LINE_BYTES_MAX: usize = 300;
