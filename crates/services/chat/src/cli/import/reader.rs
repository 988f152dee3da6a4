//! Parses the lines of an export and collects errors.

use std::io::{self, BufRead as _, BufReader, Read};

use anyhow::bail;
use data_encoding::HEXLOWER;
use ovid_agent::text::{Utf8Reader, printable};
use sha2::{Digest as _, Sha256};

use crate::export::Line;

/// The non-blank lines of a file, with their line numbers.
pub(super) struct Lines<R> {
    from: BufReader<Utf8Reader<R>>,
    number: u64,
    hash: Sha256,
    /// Whether the checksum in the last line is wrong.
    pub(super) is_damaged: bool,
}

/// The errors found in a file. All are counted, but only the first few are shown.
pub(super) struct Errors<'f> {
    file: &'f str,
    shown: Vec<String>,
    count: usize,
}

impl<R: Read> Lines<R> {
    pub(super) fn new(from: R) -> Self {
        Self {
            from: BufReader::new(Utf8Reader::new(from)),
            number: 0,
            hash: Sha256::new(),
            is_damaged: false,
        }
    }

    /// Returns the number of the next non-blank line, and the result of parsing that line.
    pub(super) fn read(&mut self) -> io::Result<Option<(u64, Result<Line, String>)>> {
        loop {
            let mut bytes = Vec::new();
            if (&mut self.from).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes)? == 0 {
                return Ok(None);
            }
            self.number += 1;
            if bytes.len() as u64 == LINE_BYTES_MAX && !bytes.ends_with(b"\n") {
                self.from.skip_until(b'\n')?;
                return Ok(Some((
                    self.number,
                    Err(format!("the line is longer than the limit of {LINE_BYTES_MAX} bytes")),
                )));
            }
            if !bytes.trim_ascii().is_empty() {
                let line = parse(bytes.trim_ascii_end());
                if let Ok(Line::End { sha256: Some(sum), .. }) = &line {
                    self.is_damaged |= *sum != HEXLOWER.encode(&self.hash.clone().finalize());
                }
                self.hash.update(bytes.trim_ascii());
                self.hash.update("\n");
                return Ok(Some((self.number, line)));
            }
        }
    }
}

fn parse(bytes: &[u8]) -> Result<Line, String> {
    let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or("this is not UTF-8: unpack the file, or save it as UTF-8")?;
    if !text.trim_start().starts_with('{') {
        return Err("expected one JSON object per line".to_owned());
    }
    serde_json::from_str(text).map_err(|error| {
        let what = error.to_string();
        let what = what.rsplit_once(" at line ").map_or(what.as_str(), |(what, _)| what);
        if error.is_data() {
            what.to_owned()
        } else {
            format!("expected one JSON object per line: {what} at column {}", error.column())
        }
    })
}

impl<'f> Errors<'f> {
    pub(super) fn new(file: &'f str) -> Self {
        Self { file, shown: Vec::new(), count: 0 }
    }

    pub(super) fn add(&mut self, line: u64, what: &str) {
        self.count += 1;
        if self.shown.len() < SHOWN_MAX {
            self.shown.push(format!("{}:{line}: {:.300}", self.file, printable(what, "").to_string()));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn into_result(mut self) -> anyhow::Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        if self.count > SHOWN_MAX {
            self.shown.push(format!("and {} more", self.count - SHOWN_MAX));
        }
        bail!("nothing was imported\n{}", self.shown.join("\n"))
    }
}

/// Enough for the longest message, even if each of its bytes is escaped.
const LINE_BYTES_MAX: u64 = 4 << 20;
const SHOWN_MAX: usize = 20;
