//! Redacts a stream, with little memory.

use std::borrow::Cow;
use std::io::{self, Write};

use super::Redaction;
use super::forms::KEY_BYTES_MAX;

/// What a stream consists of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Lines.
    Text,
    /// Any number of values. Only their strings change.
    Json,
}

/// Passes on what it gets without its credentials. Call [`Writer::finish`] at the end.
pub struct Writer<'a, W: Write> {
    redaction: &'a Redaction,
    format: Format,
    out: W,
    pending: Vec<u8>,
}

impl Redaction {
    /// Redacts all that is written to `out`.
    pub fn writer<W: Write>(&self, format: Format, out: W) -> Writer<'_, W> {
        Writer { redaction: self, format, out, pending: Vec::new() }
    }
}

impl<W: Write> Writer<'_, W> {
    /// Writes the rest, and flushes it.
    pub fn finish(mut self) -> io::Result<()> {
        self.pass_on(true)?;
        self.out.flush()
    }

    fn pass_on(&mut self, is_last: bool) -> io::Result<()> {
        let end = match self.format {
            Format::Text => self.pass_on_text(is_last)?,
            Format::Json => self.pass_on_json(is_last)?,
        };
        self.pending.drain(..end);
        Ok(())
    }

    /// Returns how much it has taken. It avoids ending inside a line or a private key.
    fn pass_on_text(&mut self, is_last: bool) -> io::Result<usize> {
        let data = &self.pending[..];
        let (half, tail) = (data.len() / 2, data.len().saturating_sub(KEY_BYTES_MAX).max(data.len() / 2));
        let limit = memchr::memmem::rfind(&data[tail..], b"-----BEGIN ").map_or(data.len(), |it| tail + it);
        let last = |byte| memchr::memrchr(byte, &data[half..limit]).map(|it| half + it + 1);
        let end = if is_last { data.len() } else { last(b'\n').or_else(|| last(b' ')).unwrap_or(limit) };
        self.out.write_all(&self.redaction.bytes(&data[..end]))?;
        Ok(end)
    }

    /// Returns how much it has taken. It never ends inside a string.
    fn pass_on_json(&mut self, is_last: bool) -> io::Result<usize> {
        let data = &self.pending[..];
        let (mut written, mut at) = (0, 0);
        let end = loop {
            let Some(start) = memchr::memchr(b'"', &data[at..]).map(|it| at + it) else { break data.len() };
            // The byte after a string tells whether it is a key.
            let Some(end) = string_end(data, start).filter(|&end| is_last || end < data.len()) else {
                break start;
            };
            let (literal, is_key) = (&data[start..end], data.get(end) == Some(&b':'));
            let text = match str::from_utf8(&literal[1..literal.len() - 1]) {
                Ok(text) if !text.contains('\\') => Cow::Borrowed(text),
                _ => serde_json::from_str::<String>(&String::from_utf8_lossy(literal))?.into(),
            };
            if let Cow::Owned(shown) =
                if is_key { self.redaction.name(&text) } else { self.redaction.text(&text) }
            {
                self.out.write_all(&data[written..start])?;
                serde_json::to_writer(&mut self.out, &shown)?;
                written = end;
            }
            at = end;
        };
        self.out.write_all(&data[written..end])?;
        if is_last {
            // A file that has reached its size limit may end in the middle of a string.
            self.out.write_all(&self.redaction.bytes(&data[end..]))?;
        }
        Ok(end)
    }
}

impl<W: Write> Write for Writer<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let before = self.pending.len();
        self.pending.extend_from_slice(bytes);
        // A string of many blocks is looked at again only when it has doubled.
        if self.pending.len() >= BLOCK_BYTES.max((before + 1).next_power_of_two()) {
            self.pass_on(false)?;
        }
        Ok(bytes.len())
    }

    /// What is pending may be the beginning of a credential, so it stays.
    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// The place after the closing quote.
fn string_end(data: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    loop {
        at += memchr::memchr2(b'"', b'\\', data.get(at..)?)?;
        if data[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

const BLOCK_BYTES: usize = 1 << 18;
