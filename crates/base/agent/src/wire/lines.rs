//! Splits a byte stream into lines.
//!
//! A socket read usually yields many complete lines and the start of another. The complete lines are returned
//! as one slice, without copying. Only the incomplete line is buffered, up to a limit. A line that exceeds
//! the limit is reported once, and the rest of it is discarded as it arrives.

use memchr::{memchr, memrchr};

/// Splits one stream into lines. Pass the bytes of each socket read to [`LineCutter::cut`], in order.
#[derive(Debug)]
pub struct LineCutter {
    /// The buffer in which a line that spans several reads is reassembled. `finished` is set once the
    /// complete line has been returned, and the next call then clears the buffer.
    partial: Vec<u8>,
    finished: bool,
    /// Set while discarding an oversized line, up to the next newline.
    skipping: bool,
    /// The start of the last oversized line.
    dropped: Vec<u8>,
    line_bytes_max: usize,
    /// Whether to drop an oversized line even if it arrived within one read.
    strict: bool,
}

/// The result of [`LineCutter::cut`].
#[derive(Debug, PartialEq, Eq)]
pub enum Cut<'a> {
    /// One or more complete lines with their newlines. Unless the cutter is [strict](LineCutter::strict), a
    /// line that arrived within one read may exceed the limit.
    Lines(&'a [u8]),
    /// A line is longer than the limit and was dropped. This is reported once for each line.
    TooLong,
}

impl LineCutter {
    /// Creates a cutter that buffers at most `line_bytes_max` bytes of an incomplete line.
    pub fn new(line_bytes_max: usize) -> Self {
        Self {
            partial: Vec::new(),
            finished: false,
            skipping: false,
            dropped: Vec::new(),
            line_bytes_max,
            strict: false,
        }
    }

    /// Creates a cutter that drops every line longer than `line_bytes_max` bytes, excluding the newline.
    pub fn strict(line_bytes_max: usize) -> Self {
        Self { strict: true, ..Self::new(line_bytes_max) }
    }

    /// Takes the next lines from `bytes`. Call this repeatedly until it returns `None`, at which point
    /// `bytes` is empty.
    pub fn cut<'s, 'b: 's>(&'s mut self, bytes: &mut &'b [u8]) -> Option<Cut<'s>> {
        if self.finished {
            self.finished = false;
            self.partial.clear();
            // A long line must not pin its memory for the life of the connection.
            self.partial.shrink_to(PARTIAL_BYTES_KEPT);
        }
        if self.skipping {
            match memchr(b'\n', bytes) {
                Some(end) => {
                    *bytes = &bytes[end + 1..];
                    self.skipping = false;
                }
                None => *bytes = &[],
            }
        }
        if bytes.is_empty() {
            return None;
        }
        if !self.partial.is_empty() {
            return self.finish_partial(bytes);
        }
        if let Some(end) = memrchr(b'\n', bytes) {
            if self.strict && end > self.line_bytes_max {
                return Some(self.cut_strictly(bytes));
            }
            let (whole, rest) = bytes.split_at(end + 1);
            *bytes = rest;
            return Some(Cut::Lines(whole));
        }
        self.keep(bytes)
    }

    /// Takes the complete lines before the first oversized line, or drops that line if it comes first.
    fn cut_strictly<'b>(&mut self, bytes: &mut &'b [u8]) -> Cut<'b> {
        let mut end = 0;
        while let Some(length) = memchr(b'\n', &bytes[end..]) {
            if length > self.line_bytes_max && end > 0 {
                break;
            }
            if length > self.line_bytes_max {
                let (long, rest) = bytes.split_at(length + 1);
                self.note_dropped(long);
                *bytes = rest;
                return Cut::TooLong;
            }
            end += length + 1;
        }
        let (lines, rest) = bytes.split_at(end);
        *bytes = rest;
        Cut::Lines(lines)
    }

    /// Returns the first 32 bytes of the last line that was [too long](Cut::TooLong).
    pub fn dropped(&self) -> &[u8] {
        &self.dropped
    }

    /// Returns the number of buffered bytes of an incomplete line.
    pub fn pending_bytes(&self) -> usize {
        if self.finished { 0 } else { self.partial.len() }
    }

    /// Continues the incomplete line with the start of `bytes`.
    fn finish_partial<'s, 'b: 's>(&'s mut self, bytes: &mut &'b [u8]) -> Option<Cut<'s>> {
        let Some(end) = memchr(b'\n', bytes) else { return self.keep(bytes) };
        let (last, rest) = bytes.split_at(end + 1);
        if self.partial.len() + end > self.line_bytes_max {
            *bytes = rest;
            self.note_dropped(last);
            self.finished = true;
            return Some(Cut::TooLong);
        }
        self.partial.extend_from_slice(last);
        self.finished = true;
        *bytes = rest;
        Some(Cut::Lines(&self.partial))
    }

    /// Buffers `bytes`, which contain no newline, or starts discarding the line if it is too long.
    fn keep(&mut self, bytes: &mut &[u8]) -> Option<Cut<'static>> {
        let added = std::mem::take(bytes);
        if self.partial.len() + added.len() > self.line_bytes_max {
            self.note_dropped(added);
            self.partial = Vec::new();
            self.skipping = true;
            return Some(Cut::TooLong);
        }
        self.partial.extend_from_slice(added);
        None
    }

    fn note_dropped(&mut self, added: &[u8]) {
        self.dropped = self.partial.iter().chain(added).take(DROPPED_BYTES_SHOWN).copied().collect();
    }
}

/// The number of bytes of an oversized line that are kept for log output.
const DROPPED_BYTES_SHOWN: usize = 32;

/// The capacity that the reassembly buffer retains between lines.
const PARTIAL_BYTES_KEPT: usize = 4096;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns all lines of a stream that arrives in `reads`, and the number of oversized lines.
    fn lines_of(reads: &[&[u8]], line_bytes_max: usize) -> (Vec<Vec<u8>>, usize) {
        let mut cutter = LineCutter::new(line_bytes_max);
        let (mut lines, mut too_long) = (Vec::new(), 0);
        for read in reads {
            let mut rest: &[u8] = read;
            while let Some(cut) = cutter.cut(&mut rest) {
                match cut {
                    Cut::Lines(region) => {
                        assert_eq!(region.last(), Some(&b'\n'));
                        for line in region.split_inclusive(|byte| *byte == b'\n') {
                            lines.push(line.to_vec());
                        }
                    }
                    Cut::TooLong => too_long += 1,
                }
            }
            assert!(cutter.pending_bytes() <= line_bytes_max, "the buffer exceeds the limit");
        }
        (lines, too_long)
    }

    fn split_at_all<'a>(stream: &'a [u8], cuts: &[prop::sample::Index]) -> Vec<&'a [u8]> {
        let mut places: Vec<usize> = cuts.iter().map(|cut| cut.index(stream.len() + 1)).collect();
        places.extend([0, stream.len()]);
        places.sort_unstable();
        places.windows(2).map(|pair| &stream[pair[0]..pair[1]]).collect()
    }

    proptest! {
        #[test]
        fn any_split_of_a_stream_gives_the_same_lines(
            stream in proptest::collection::vec(prop_oneof![Just(b'\n'), any::<u8>()], 0..400),
            cuts in proptest::collection::vec(any::<prop::sample::Index>(), 0..12),
        ) {
            let whole: Vec<Vec<u8>> = stream
                .split_inclusive(|byte| *byte == b'\n')
                .filter(|line| line.ends_with(b"\n"))
                .map(<[u8]>::to_vec)
                .collect();
            let (lines, too_long) = lines_of(&split_at_all(&stream, &cuts), stream.len());
            prop_assert_eq!(lines, whole);
            prop_assert_eq!(too_long, 0);
        }

        #[test]
        fn buffering_is_bounded_and_short_lines_survive_long_ones(
            lengths in proptest::collection::vec(0usize..40, 1..20),
            read_bytes in 1usize..9,
        ) {
            let stream: Vec<u8> = lengths
                .iter()
                .flat_map(|length| std::iter::repeat_n(b'x', *length).chain(*b"\n"))
                .collect();
            let reads: Vec<&[u8]> = stream.chunks(read_bytes).collect();
            let (lines, too_long) = lines_of(&reads, 16);
            let short = lengths.iter().filter(|length| **length <= 16).count();
            // The cutter lets an oversized line through if it arrives within a single read. That cannot
            // happen here, because the reads are shorter than the limit.
            prop_assert_eq!(lines.len(), short);
            prop_assert_eq!(too_long, lengths.len() - short);
        }
    }

    #[test]
    fn the_beginning_of_a_line_that_is_too_long_is_kept() {
        for reads in [&["send a ", "long line"][..], &["se", "nd a long", " line\n"], &["send a long line"]] {
            let mut cutter = LineCutter::new(10);
            let too_long = reads.iter().filter(|read| cutter.cut(&mut read.as_bytes()) == Some(Cut::TooLong));
            assert_eq!(too_long.count(), 1, "{reads:?}");
            assert!(cutter.dropped().starts_with(b"send a long"), "{reads:?}");
        }
    }

    #[test]
    fn an_unfinished_line_waits_for_its_end() {
        let (lines, too_long) = lines_of(&[b"pi", b"ng 1", b"\nmsg 1 a\nm"], 100);
        assert_eq!(lines, [b"ping 1\n".to_vec(), b"msg 1 a\n".to_vec()]);
        assert_eq!(too_long, 0);
    }
}
