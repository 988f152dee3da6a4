//! Reads a file's items sequentially, keeping only part of the file in memory. Items are separated by zero
//! bytes, called delimiters. Byte stuffing ensures that the items themselves contain no zeros.

use std::io;

use super::files::Files;
use super::item::DELIMITER;

/// An iterator over the frames in a range of a file. A frame is the bytes between two delimiters.
pub(super) struct Frames {
    /// The buffered file contents, starting at offset `from`.
    bytes: Vec<u8>,
    from: u64,
    /// The number of buffered bytes that have been consumed.
    done: usize,
    /// The end offset of the range.
    end: u64,
    step: usize,
}

impl Frames {
    /// Creates a reader for the offsets `from..end` that reads `step` bytes at a time.
    pub(super) fn new(from: u64, end: u64, step: usize) -> Self {
        Self { bytes: Vec::new(), from, done: 0, end, step }
    }

    /// Returns the next frame and its offset. The last frame may lack its closing delimiter.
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
                    self.fill_buffer(files, file)?;
                    continue;
                }
            };
            let (at_byte, begin) = (self.from + self.done as u64, self.done);
            self.done += length;
            return Ok(Some((at_byte, &self.bytes[begin..self.done])));
        }
    }

    /// Skips delimiters in large blocks, because most of a preallocated file consists of them.
    fn skip_delimiters(&mut self) {
        const DELIMITERS: [u8; 1024] = [DELIMITER; 1024];
        while self.bytes[self.done..].starts_with(&DELIMITERS) {
            self.done += DELIMITERS.len();
        }
        while self.bytes.get(self.done) == Some(&DELIMITER) {
            self.done += 1;
        }
    }

    fn fill_buffer<F: Files>(&mut self, files: &F, file: &F::File) -> io::Result<()> {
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
