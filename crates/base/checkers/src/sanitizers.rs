//! Finds the reports of Go's race detector and of the sanitizers in what programs print.
//!
//! The grader's `sanitizers.py` follows the same rules, because a lab can run without this program.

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

    fn take_line(&mut self, source: &str, Scanner { line, open }: &mut Scanner) {
        let line = line.trim_ascii_end();
        if let Some(format) = heading(line) {
            self.count += 1;
            *open = (self.count == 1).then_some(format);
        } else if line.starts_with(b"==========") || *open == Some(Format::Line) && !line.starts_with(b" ") {
            *open = None;
        }
        if open.is_some() {
            source.clone_into(&mut self.source);
            self.first.push(String::from_utf8_lossy(line).into_owned());
            open.take_if(|_| line.starts_with(b"SUMMARY: ") || self.first.len() == LINES_MAX);
        }
    }
}

/// The format of the report that begins with this line. A sanitizer's complaints about itself are none.
fn heading(line: &[u8]) -> Option<Format> {
    let is_number = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit());
    if line.starts_with(b"WARNING: ") || line.starts_with(b"==") {
        let line = String::from_utf8_lossy(line);
        let after_pid =
            line.strip_prefix("==").and_then(|it| it.split_once("==")).filter(|it| is_number(it.0));
        let parts: Vec<_> = after_pid.map_or(&*line, |it| it.1).splitn(3, ": ").collect();
        let is_heading = match parts[..] {
            ["WARNING", "DATA RACE"] => true,
            ["WARNING" | "ERROR", tool, what] => {
                tool.ends_with("Sanitizer") && !tool.contains(' ') && !what.starts_with("memory layout")
            }
            _ => false,
        };
        return is_heading.then_some(Format::Block);
    }
    // Go's panics have these words too, but no file, line and column before them.
    let (place, rest) = line.split_at(memchr::memchr(b' ', line)?);
    if !rest.starts_with(b" runtime error: ") {
        return None;
    }
    let place = String::from_utf8_lossy(place);
    let parts: Vec<_> = place.rsplitn(4, ':').collect();
    matches!(parts[..], ["", column, row, file] if is_number(column) && is_number(row) && file.contains('.'))
        .then_some(Format::Line)
}

const LINES_MAX: usize = 40;
const LINE_BYTES_MAX: usize = 300;
