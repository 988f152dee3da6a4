//! The raw events of a run, as JSON lines that `ovid_trace::capture` converts into a trace.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use ovid_agent::time::Time;
use serde_json::Value;

/// A capture file. Messages and the programs' output each have a limit, so neither displaces the other.
pub struct Record {
    /// Without a file, the lines wait in `lines`.
    file: Option<(BufWriter<File>, PathBuf)>,
    lines: Vec<u8>,
    traffic_room: isize,
    output_room: isize,
    /// The first failure to write.
    error: Option<io::Error>,
}

impl Record {
    /// Another process may append to the file too, after [`Record::flush`].
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = BufWriter::with_capacity(1 << 16, File::options().append(true).create(true).open(path)?);
        Ok(Self { file: Some((file, path.to_owned())), ..Self::in_memory() })
    }

    pub(crate) fn in_memory() -> Self {
        Self { file: None, lines: Vec::new(), traffic_room: BYTES_MAX, output_room: BYTES_MAX, error: None }
    }

    /// The new lines of a record in memory.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.lines)
    }

    /// A record that continues this one in another file, or in memory if it has no file.
    pub(crate) fn copy_to(&mut self, path: &Path) -> io::Result<Self> {
        self.flush()?;
        let copy = match &self.file {
            Some((_, own)) => std::fs::copy(own, path).and_then(|_| Self::open(path))?,
            None => Self::in_memory(),
        };
        Ok(Self { traffic_room: self.traffic_room, output_room: self.output_room, ..copy })
    }

    /// Appends an event. `fields` is a JSON object.
    pub fn write(&mut self, at: Time, event: &str, fields: &Value) {
        self.append(at, event, members(&fields.to_string()));
    }

    /// Appends what a program has printed, unless there is no room left for that.
    pub fn write_output(&mut self, at: Time, fields: &Value) {
        if self.output_room >= 0 {
            self.output_room -= self.append(at, "stderr", members(&fields.to_string()));
            if self.output_room < 0 {
                self.append(at, "output_truncated", "");
            }
        }
    }

    /// Writes what is buffered, and reports any earlier failure.
    pub fn flush(&mut self) -> io::Result<()> {
        self.error.take().map_or_else(|| self.file.iter_mut().try_for_each(|(file, _)| file.flush()), Err)
    }

    /// Appends an event of the network, unless there is no room left for those. `fields` are members of a
    /// JSON object.
    pub(crate) fn write_traffic(
        &mut self,
        at: Time,
        event: &str,
        fields: std::fmt::Arguments<'_>,
        data: Option<&[u8]>,
    ) {
        if self.traffic_room >= 0 {
            let data =
                data.map(|data| format!(r#","data":"{}""#, base64::prelude::BASE64_STANDARD.encode(data)));
            self.traffic_room -= self.append(at, event, &format!("{fields}{}", data.unwrap_or_default()));
            if self.traffic_room < 0 {
                self.append(at, "truncated", "");
            }
        }
    }

    /// Returns the length of the line.
    fn append(&mut self, at: Time, event: &str, members: &str) -> isize {
        let (micros, comma) = (at.as_nanos() / 1000, if members.is_empty() { "" } else { "," });
        let (seconds, fraction) = (micros / 1_000_000, micros % 1_000_000);
        let line = format!("{{\"event\":\"{event}\",\"at\":{seconds}.{fraction:06}{comma}{members}}}\n");
        match &mut self.file {
            Some((file, _)) => self.error = self.error.take().or(file.write_all(line.as_bytes()).err()),
            None => self.lines.extend(line.as_bytes()),
        }
        line.len().cast_signed()
    }
}

fn members(object: &str) -> &str {
    &object[1..object.len() - 1]
}

const BYTES_MAX: isize = 16 << 20;
