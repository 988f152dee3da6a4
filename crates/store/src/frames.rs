//! Reads the stuffed items of a file one after the other, with only a piece of the file in memory.

use std::io;

use super::files::Files;
use super::item::DELIMITER;

/// An iterator over the frames of a part of a file: the bytes between two delimiters.
pub(super) struct Frames {
    /// Bytes of the file, beginning at the offset `from`.
    bytes: Vec<u8>,
    from: u64,
    /// How many of them have been processed.
    done: usize,
    /// The offset where the part ends.
    end: u64,
    step: usize,
}

impl Frames {
    /// Reads a file from the offset `from` to before `end`, `step` bytes at a time.
    pub(super) fn new(from: u64, end: u64, step: usize) -> Self {
        Self { bytes: Vec::new(), from, done: 0, end, step }
    }

    /// The next frame and its offset. The last one may lack its delimiter.
    pub(super) fn next<F: Files>(&mut self, files: &F, file: &F::File) -> io::Result<Option<(u64, &[u8])>> {
        loop {
            self.skip_delimiters();
            let rest = &self.bytes[self.done..];
            let ended = self.from + self.bytes.len() as u64 >= self.end;
            let length = match memchr::memchr(DELIMITER, rest) {
                Some(length) => length,
                None if ended && rest.is_empty() => return Ok(None),
                None if ended => rest.len(),
                None => {
                    self.read_on(files, file)?;
                    continue;
                }
            };
            let (at_byte, begin) = (self.from + self.done as u64, self.done);
            self.done += length;
            return Ok(Some((at_byte, &self.bytes[begin..self.done])));
        }
    }

    /// Most of a preallocated file consists of delimiters, so many are skipped at a time.
    fn skip_delimiters(&mut self) {
        const DELIMITERS: [u8; 1024] = [DELIMITER; 1024];
        while self.bytes[self.done..].starts_with(&DELIMITERS) {
            self.done += DELIMITERS.len();
        }
        while self.bytes.get(self.done) == Some(&DELIMITER) {
            self.done += 1;
        }
    }

    fn read_on<F: Files>(&mut self, files: &F, file: &F::File) -> io::Result<()> {
        self.bytes.drain(..self.done);
        self.from += self.done as u64;
        self.done = 0;
        let held = self.bytes.len();
        let at = self.from + held as u64;
        let wanted = usize::try_from(self.end - at).unwrap_or(usize::MAX).min(self.step.max(held));
        self.bytes.resize(held + wanted, 0);
        let read = files.read_at(file, &mut self.bytes[held..], at)?;
        self.bytes.truncate(held + read);
        if read < wanted {
            self.end = at + read as u64;
        }
        Ok(())
    }
}
