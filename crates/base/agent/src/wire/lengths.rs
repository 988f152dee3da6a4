//! The frames that services exchange with their clients. Each has a four-byte length prefix in network order.

use bytes::Bytes;
use thiserror::Error;

/// A frame is longer than the limit. The sender is at fault, and nothing after the frame can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{}", self.what())]
pub struct FrameTooLong {
    /// The length according to the frame's prefix.
    pub bytes: usize,
    /// The limit.
    pub bytes_max: usize,
}

impl FrameTooLong {
    /// Returns the error message.
    fn what(&self) -> String {
        let Self { bytes, bytes_max } = self;
        if u32::try_from(*bytes).is_ok_and(|bytes| super::is_tls(&bytes.to_be_bytes())) {
            return "the peer uses TLS, but this connection is not encrypted".to_owned();
        }
        format!("a frame of {bytes} bytes is longer than {bytes_max}")
    }
}

/// A borrowed run of consecutive complete frames.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LengthFrames<'a> {
    whole: &'a [u8],
}

impl<'a> LengthFrames<'a> {
    /// Splits `bytes` into its leading complete frames and the remainder. Stops before an oversized frame,
    /// and returns an error if the first frame is oversized.
    pub fn split(bytes: &'a [u8], frame_bytes_max: usize) -> Result<(Self, &'a [u8]), FrameTooLong> {
        let mut end = 0;
        while let Some(length) = length_at(&bytes[end..]) {
            if length > frame_bytes_max && end > 0 {
                break;
            }
            if length > frame_bytes_max {
                return Err(FrameTooLong { bytes: length, bytes_max: frame_bytes_max });
            }
            if bytes.len() - end - LENGTH_BYTES < length {
                break;
            }
            end += LENGTH_BYTES + length;
        }
        let (whole, rest) = bytes.split_at(end);
        Ok((Self { whole }, rest))
    }

    /// Whether there are no frames.
    pub fn is_empty(&self) -> bool {
        self.whole.is_empty()
    }
}

impl<'a> Iterator for LengthFrames<'a> {
    type Item = &'a [u8];

    /// Returns the next frame, without its length prefix.
    fn next(&mut self) -> Option<&'a [u8]> {
        let length = length_at(self.whole)?;
        let (frame, rest) = self.whole[LENGTH_BYTES..].split_at(length);
        self.whole = rest;
        Some(frame)
    }
}

/// Splits one stream into frames. Pass the bytes of each socket read to [`LengthCutter::cut`], in order.
#[derive(Debug)]
pub struct LengthCutter {
    /// The buffer in which a frame that spans several reads is reassembled. `used` is set once the complete
    /// frame has been returned, and the next call then clears the buffer.
    partial: Vec<u8>,
    used: bool,
    frame_bytes_max: usize,
}

impl LengthCutter {
    /// Creates a cutter that accepts frames of at most `frame_bytes_max` bytes.
    pub fn new(frame_bytes_max: usize) -> Self {
        Self { partial: Vec::new(), used: false, frame_bytes_max }
    }

    /// Takes the complete frames from `bytes`. Call this repeatedly until `bytes` is empty.
    pub fn cut<'s, 'b: 's>(&'s mut self, bytes: &mut &'b [u8]) -> Result<LengthFrames<'s>, FrameTooLong> {
        self.forget_used();
        if self.partial.is_empty() {
            let (frames, rest) = LengthFrames::split(bytes, self.frame_bytes_max)?;
            if length_at(rest).is_some_and(|length| length > self.frame_bytes_max) {
                // Leave the oversized frame for the next call to report, so that the earlier frames are
                // delivered no matter how the stream was split into reads.
                *bytes = rest;
                return Ok(frames);
            }
            *bytes = &[];
            self.partial.extend_from_slice(rest);
            return Ok(frames);
        }
        self.complete(bytes)?;
        let (frames, rest) = LengthFrames::split(&self.partial, self.frame_bytes_max)?;
        self.used = rest.is_empty();
        Ok(frames)
    }

    /// Takes the next frame from `bytes`, without its length prefix. Call this repeatedly until it returns
    /// `None`, at which point `bytes` is empty. The limit may be changed between frames
    /// ([`LengthCutter::limit`]).
    pub fn cut_one<'s, 'b: 's>(&'s mut self, bytes: &mut &'b [u8]) -> Result<Option<&'s [u8]>, FrameTooLong> {
        self.forget_used();
        if self.partial.is_empty() {
            let length = length_at(bytes);
            self.check(length)?;
            let end = LENGTH_BYTES + length.unwrap_or(0);
            if length.is_some() && bytes.len() >= end {
                let (frame, rest) = bytes.split_at(end);
                *bytes = rest;
                return Ok(Some(&frame[LENGTH_BYTES..]));
            }
            self.partial.extend_from_slice(std::mem::take(bytes));
            return Ok(None);
        }
        self.complete(bytes)?;
        self.used =
            length_at(&self.partial).is_some_and(|length| self.partial.len() == LENGTH_BYTES + length);
        Ok(self.used.then(|| &self.partial[LENGTH_BYTES..]))
    }

    /// Sets the maximum size of subsequent frames.
    pub fn limit(&mut self, frame_bytes_max: usize) {
        self.frame_bytes_max = frame_bytes_max;
    }

    /// Discards the frame that the last call returned.
    fn forget_used(&mut self) {
        if std::mem::take(&mut self.used) {
            self.partial.clear();
            self.partial.shrink_to(PARTIAL_BYTES_KEPT);
        }
    }

    /// Extends the incomplete frame. Buffers only the bytes that this frame needs, so that later frames can
    /// be read without copying.
    fn complete(&mut self, bytes: &mut &[u8]) -> Result<(), FrameTooLong> {
        for _ in 0..2 {
            let wanted = length_at(&self.partial).map_or(LENGTH_BYTES, |length| LENGTH_BYTES + length);
            let missing = (wanted - self.partial.len()).min(bytes.len());
            let (more, rest) = bytes.split_at(missing);
            self.partial.extend_from_slice(more);
            *bytes = rest;
            self.check(length_at(&self.partial))?;
        }
        Ok(())
    }

    fn check(&self, length: Option<usize>) -> Result<(), FrameTooLong> {
        let bytes_max = self.frame_bytes_max;
        match length {
            Some(bytes) if bytes > bytes_max => Err(FrameTooLong { bytes, bytes_max }),
            _ => Ok(()),
        }
    }

    /// Returns the number of buffered bytes of an incomplete frame.
    pub fn pending_bytes(&self) -> usize {
        if self.used { 0 } else { self.partial.len() }
    }
}

/// Builds a length-prefixed frame whose body is the bytes that `write` appends.
pub fn length_frame(write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut bytes = vec![0; LENGTH_BYTES];
    write(&mut bytes);
    let length = u32::try_from(bytes.len() - LENGTH_BYTES).expect("payloads are limited");
    bytes[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    bytes.into()
}

/// Returns the length prefix at the start of `bytes`, if it is complete.
fn length_at(bytes: &[u8]) -> Option<usize> {
    let length = u32::from_be_bytes(*bytes.first_chunk()?);
    Some(usize::try_from(length).unwrap_or(usize::MAX))
}

const LENGTH_BYTES: usize = 4;
/// The capacity that the reassembly buffer retains between frames.
const PARTIAL_BYTES_KEPT: usize = 64 * 1024;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_unexpected_tls_connection_gets_an_error_that_says_so() {
        let sent = |front: [u8; 4]| {
            let mut cutter = LengthCutter::new(1 << 20);
            cutter.cut(&mut &front[..]).expect_err("too long").to_string()
        };
        // A TLS 1.2 alert, and a client's first record.
        for front in [[0x15, 3, 3, 0], [0x16, 3, 1, 2]] {
            assert!(sent(front).contains("the peer uses TLS"), "{front:?}");
        }
        assert_eq!(sent([0x16, 0, 0, 0]), "a frame of 369098752 bytes is longer than 1048576");
    }

    fn stream(frames: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for frame in frames {
            bytes.extend_from_slice(&u32::try_from(frame.len()).expect("short").to_be_bytes());
            bytes.extend_from_slice(frame);
        }
        bytes
    }

    proptest! {
        #[test]
        fn any_split_of_a_stream_gives_the_same_frames(
            frames in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 0..20),
            reads in proptest::collection::vec(1..30_usize, 1..40),
        ) {
            let bytes = stream(&frames);
            let (mut cutter, mut found) = (LengthCutter::new(40), Vec::new());
            let (mut rest, mut reads) = (bytes.as_slice(), reads.iter().cycle());
            while !rest.is_empty() {
                let (mut read, after) = rest.split_at((*reads.next().expect("some")).min(rest.len()));
                rest = after;
                while !read.is_empty() {
                    found.extend(cutter.cut(&mut read).expect("short frames").map(<[u8]>::to_vec));
                }
            }
            prop_assert_eq!(found, frames);
            prop_assert_eq!(cutter.pending_bytes(), 0);
        }

        #[test]
        fn reading_one_frame_at_a_time_gives_the_same_frames(
            frames in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 0..20),
            reads in proptest::collection::vec(1..30_usize, 1..40),
        ) {
            let bytes = stream(&frames);
            let (mut cutter, mut found) = (LengthCutter::new(40), Vec::new());
            let (mut rest, mut reads) = (bytes.as_slice(), reads.iter().cycle());
            while !rest.is_empty() {
                let (mut read, after) = rest.split_at((*reads.next().expect("some")).min(rest.len()));
                rest = after;
                while let Some(frame) = cutter.cut_one(&mut read).expect("short frames") {
                    found.push(frame.to_vec());
                }
            }
            prop_assert_eq!(found, frames);
            prop_assert_eq!(cutter.pending_bytes(), 0);
        }

        #[test]
        fn any_bytes_are_cut_without_a_panic(bytes: Vec<u8>) {
            let mut cutter = LengthCutter::new(100);
            let mut rest = bytes.as_slice();
            while !rest.is_empty() {
                if cutter.cut(&mut rest).is_err() {
                    break;
                }
            }
        }
    }

    #[test]
    fn the_limit_can_change_between_two_frames() {
        let bytes = stream(&[vec![1], vec![2; 5]]);
        for split in 0..bytes.len() {
            let mut cutter = LengthCutter::new(1);
            let (mut reads, mut found) = ([&bytes[..split], &bytes[split..]], Vec::new());
            for read in &mut reads {
                while let Some(frame) = cutter.cut_one(read).expect("the limit grows in time") {
                    found.push(frame.len());
                    cutter.limit(5);
                }
            }
            assert_eq!(found, [1, 5], "{split}");
        }
    }

    #[test]
    fn a_frame_that_is_too_long_is_refused_by_its_length_alone() {
        let mut cutter = LengthCutter::new(3);
        assert_eq!(cutter.cut(&mut [0, 0].as_slice()).map(Iterator::count), Ok(0));
        let error = cutter.cut(&mut [0, 4].as_slice()).expect_err("too long");
        assert_eq!(error.to_string(), "a frame of 4 bytes is longer than 3");
    }

    #[test]
    fn frames_before_one_that_is_too_long_are_read_however_the_stream_is_split() {
        let bytes = stream(&[vec![1], vec![2, 2], vec![3; 4]]);
        for split in 0..bytes.len() {
            let (mut cutter, mut found, mut refused) = (LengthCutter::new(3), Vec::new(), false);
            for mut read in [&bytes[..split], &bytes[split..]] {
                while !read.is_empty() && !refused {
                    match cutter.cut(&mut read) {
                        Ok(frames) => found.extend(frames.map(<[u8]>::to_vec)),
                        Err(_) => refused = true,
                    }
                }
            }
            assert_eq!((found, refused), (vec![vec![1], vec![2, 2]], true), "{split}");
        }
    }
}
