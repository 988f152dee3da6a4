//! Splits a connection's bytes into the frames of `gen_hypar`, an Erlang implementation of the `HyParView`
//! overlay.

use super::{Expected, HYPAR_OPENER, HyparError, HyparFrame, ID_BYTES, IDS_MAX, LENGTH_BYTES, parse};

/// Splits one stream into frames. Pass the bytes of each socket read to [`HyparCutter::cut`], in order.
#[derive(Debug)]
pub struct HyparCutter {
    expected: Expected,
    /// The buffer in which a frame that spans several reads is reassembled. When `cut` returns the complete
    /// frame, it sets `used` to the frame's length, and the next call removes those bytes.
    partial: Vec<u8>,
    used: usize,
    frame_bytes_max: usize,
}

impl HyparCutter {
    /// Creates a cutter for a connection that the peer opened. It accepts frames of at most `frame_bytes_max`
    /// bytes, excluding the length prefix.
    pub fn accepted(frame_bytes_max: usize) -> Self {
        Self { expected: Expected::Opener, partial: Vec::new(), used: 0, frame_bytes_max }
    }

    /// Creates a cutter for a connection that this node opened.
    pub fn dialled(frame_bytes_max: usize) -> Self {
        Self { expected: Expected::Link, ..Self::accepted(frame_bytes_max) }
    }

    /// Makes the cutter read the first frame as the reply to `NEIGHBOUR`. Call this before the first `cut` if
    /// this node opened the connection to send `NEIGHBOUR`.
    pub fn expect_answer(&mut self) {
        self.expected = Expected::Answer;
    }

    /// Takes the next frame from `bytes`. Call this repeatedly until it returns `None`, at which point
    /// `bytes` is empty. After an error, no more frames can be read.
    pub fn cut<'s, 'b: 's>(&'s mut self, bytes: &mut &'b [u8]) -> Result<Option<HyparFrame<'s>>, HyparError> {
        self.partial.drain(..std::mem::take(&mut self.used));
        if self.expected == Expected::Opener && !self.pass_opener(bytes)? {
            return Ok(None);
        }
        if self.partial.is_empty() {
            self.partial.shrink_to(PARTIAL_BYTES_KEPT);
            let length = self.length_of(bytes)?;
            if bytes.len() < length {
                self.partial.extend_from_slice(std::mem::take(bytes));
                return Ok(None);
            }
            let (frame, rest) = bytes.split_at(length);
            *bytes = rest;
            return parse(&mut self.expected, &frame[LENGTH_BYTES..]).map(Some);
        }
        // Buffer only the bytes that the current frame needs, so that later frames can be read without
        // copying.
        while !bytes.is_empty() {
            let missing = self.length_of(&self.partial)? - self.partial.len();
            self.keep(bytes, missing);
            if self.partial.len() == self.length_of(&self.partial)? {
                self.used = self.partial.len();
                return parse(&mut self.expected, &self.partial[LENGTH_BYTES..]).map(Some);
            }
        }
        Ok(None)
    }

    /// Returns the number of buffered bytes of an incomplete frame.
    pub fn pending_bytes(&self) -> usize {
        self.partial.len() - self.used
    }

    /// Consumes the opening bytes `hypar`, and returns whether they were complete.
    fn pass_opener(&mut self, bytes: &mut &[u8]) -> Result<bool, HyparError> {
        self.keep(bytes, HYPAR_OPENER.len() - self.partial.len());
        if !HYPAR_OPENER.starts_with(&self.partial) {
            return Err(HyparError::NotHypar);
        }
        let whole = self.partial.len() == HYPAR_OPENER.len();
        if whole {
            self.partial.clear();
            self.expected = Expected::First;
        }
        Ok(whole)
    }

    /// Moves at most `missing` bytes from `bytes` into the buffer.
    fn keep(&mut self, bytes: &mut &[u8], missing: usize) {
        let (more, rest) = bytes.split_at(missing.min(bytes.len()));
        self.partial.extend_from_slice(more);
        *bytes = rest;
    }

    /// Returns the length of the first frame in `front`, including its length prefix. If the prefix itself is
    /// incomplete, returns `LENGTH_BYTES`. In both cases, the frame is complete if and only if `front` has at
    /// least the returned number of bytes.
    fn length_of(&self, front: &[u8]) -> Result<usize, HyparError> {
        let Some(length) = front.first_chunk() else { return Ok(LENGTH_BYTES) };
        let bytes_max = match self.expected {
            Expected::First => self.frame_bytes_max.min(FIRST_BYTES_MAX),
            _ => self.frame_bytes_max,
        };
        match usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX) {
            0 => Err(HyparError::Empty),
            bytes if bytes > bytes_max => Err(HyparError::TooLong { bytes, bytes_max }),
            bytes => Ok(LENGTH_BYTES + bytes),
        }
    }
}

/// The maximum size of the first frame, which limits the memory that an unidentified peer can use.
const FIRST_BYTES_MAX: usize = 1 + IDS_MAX * ID_BYTES;
/// The capacity that the reassembly buffer retains between frames.
const PARTIAL_BYTES_KEPT: usize = 4096;

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use proptest::prelude::*;

    use super::*;

    const BYTES_MAX: usize = 2000;

    /// Feeds `stream` to the cutter in pieces whose lengths cycle through `cuts`. Returns all frames,
    /// re-encoded.
    fn read(cutter: &mut HyparCutter, mut stream: &[u8], cuts: &[usize]) -> Result<Vec<Vec<u8>>, HyparError> {
        let mut frames = Vec::new();
        for cut in cuts.iter().cycle() {
            if stream.is_empty() {
                break;
            }
            let (mut piece, rest) = stream.split_at(stream.len().min(*cut));
            stream = rest;
            while let Some(frame) = cutter.cut(&mut piece)? {
                frames.push(bytes_of(&frame));
            }
        }
        Ok(frames)
    }

    fn bytes_of(frame: &HyparFrame<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        frame.encode(&mut bytes);
        bytes
    }

    fn some_id() -> impl Strategy<Value = SocketAddrV4> {
        (any::<Ipv4Addr>(), any::<u16>()).prop_map(|(ip, port)| SocketAddrV4::new(ip, port))
    }

    fn some_ids() -> impl Strategy<Value = Vec<SocketAddrV4>> {
        proptest::collection::vec(some_id(), 0..9)
    }

    fn opening() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            some_id().prop_map(|id| bytes_of(&HyparFrame::Join(id))),
            some_id().prop_map(|id| bytes_of(&HyparFrame::JoinReply(id))),
            (some_id(), any::<bool>())
                .prop_map(|(asker, high)| bytes_of(&HyparFrame::Neighbour { asker, high })),
        ]
    }

    fn link_frame() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            proptest::collection::vec(any::<u8>(), 0..100)
                .prop_map(|message| bytes_of(&HyparFrame::Message(&message))),
            (some_id(), any::<u8>())
                .prop_map(|(joiner, ttl)| bytes_of(&HyparFrame::ForwardJoin { joiner, ttl })),
            (some_id(), any::<u8>(), some_ids())
                .prop_map(|(origin, ttl, ids)| bytes_of(&HyparFrame::Shuffle { origin, ttl, ids })),
            Just(bytes_of(&HyparFrame::KeepAlive)),
            Just(bytes_of(&HyparFrame::Disconnect)),
        ]
    }

    proptest! {
        #[test]
        fn any_split_of_a_connection_gives_the_same_frames(
            first in opening(),
            others in proptest::collection::vec(link_frame(), 0..20),
            cuts in proptest::collection::vec(1usize..40, 1..40),
        ) {
            let frames: Vec<Vec<u8>> = std::iter::once(first).chain(others).collect();
            let stream = [&HYPAR_OPENER[..], &frames.concat()].concat();
            let mut cutter = HyparCutter::accepted(BYTES_MAX);
            prop_assert_eq!(read(&mut cutter, &stream, &cuts), Ok(frames));
            prop_assert_eq!(cutter.pending_bytes(), 0);
        }

        #[test]
        fn any_bytes_are_read_without_a_panic_and_buffering_is_bounded(
            opened: bool,
            asked: bool,
            reads in proptest::collection::vec(proptest::collection::vec(0u8..12, 0..200), 0..20),
        ) {
            let mut cutter = HyparCutter::accepted(100);
            if opened {
                prop_assert_eq!(cutter.cut(&mut &HYPAR_OPENER[..]), Ok(None));
            }
            if asked {
                cutter.expect_answer();
            }
            for bytes in &reads {
                if read(&mut cutter, bytes, &[usize::MAX]).is_err() {
                    break;
                }
                prop_assert!(cutter.pending_bytes() < LENGTH_BYTES + 100);
            }
        }
    }

    #[test]
    fn an_answer_is_distinguished_from_an_empty_message_by_its_position() {
        let one = [0, 0, 0, 1, 1];
        let mut cutter = HyparCutter::dialled(BYTES_MAX);
        assert_eq!(cutter.cut(&mut &one[..]), Ok(Some(HyparFrame::Message(b""))));
        let mut asker = HyparCutter::dialled(BYTES_MAX);
        asker.expect_answer();
        assert_eq!(asker.cut(&mut &one[..]), Ok(Some(HyparFrame::Answer { accept: true })));
        assert_eq!(asker.cut(&mut &one[..]), Ok(Some(HyparFrame::Message(b""))));
        assert!(asker.cut(&mut &[0, 0, 0, 1, 0][..]).is_err(), "a second answer");
    }

    #[test]
    fn frames_are_accepted_only_at_their_position() {
        let join = bytes_of(&HyparFrame::Join("127.0.0.1:1".parse().expect("valid")));
        let message = bytes_of(&HyparFrame::Message(b"x"));
        let reply = bytes_of(&HyparFrame::ShuffleReply { ids: Vec::new() });
        let opened = |frames: &[&[u8]]| [&HYPAR_OPENER[..], &frames.concat()].concat();
        let accepted = |frames: &[&[u8]]| read(&mut HyparCutter::accepted(BYTES_MAX), &opened(frames), &[9]);
        assert!(accepted(&[&join, &message, &message]).is_ok());
        assert!(accepted(&[&reply]).is_ok());
        for bad in [&[&message[..]][..], &[&join, &join], &[&join, &reply], &[&reply, &message]] {
            assert!(matches!(accepted(bad), Err(HyparError::Unexpected { .. })), "{bad:?}");
        }
        let dialled = read(&mut HyparCutter::dialled(BYTES_MAX), &join, &[3]);
        assert_eq!(dialled, Err(HyparError::Unexpected { tag: 2, place: "on a link" }));
    }

    #[test]
    fn an_invalid_frame_is_an_error() {
        let read = |bytes: &[u8]| read(&mut HyparCutter::accepted(BYTES_MAX), bytes, &[usize::MAX]);
        assert_eq!(read(b"ping 127"), Err(HyparError::NotHypar));
        assert_eq!(read(b"hypar\0\0\0\0"), Err(HyparError::Empty));
        let too_long = HyparError::TooLong { bytes: 1538, bytes_max: FIRST_BYTES_MAX };
        assert_eq!(read(b"hypar\0\0\x06\x02"), Err(too_long), "rejected before any of it is buffered");
        assert_eq!(read(b"hypar\0\0\0\x02\x02x"), Err(HyparError::BadLength { tag: 2, bytes: 1 }));
        assert_eq!(read(b"hypar\0\0\0\x08\x02address"), Err(HyparError::BadLength { tag: 2, bytes: 7 }));
        assert_eq!(read(b"hypar\0\0\0\x03\x08ab"), Err(HyparError::BadLength { tag: 8, bytes: 2 }));
    }
}
