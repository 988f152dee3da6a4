//! The frames and heartbeats that boxes exchange.
//!
//! A heartbeat is the line `ping <box>`. A frame is the line `frame <sender> <destination> <port> <length>`,
//! followed by `length` bytes. The sender and destination are agent IDs. After an invalid header, the start
//! of the next frame is unknown, so the link must be closed.

use bytes::Bytes;
use memchr::memchr;
use thiserror::Error;

use crate::grid::{BoxAddress, BoxAddressError, Port};

/// The maximum length of a header line, including its newline. It is several times what a valid header needs.
const HEADER_BYTES_MAX: usize = 1024;
/// The capacity that the reassembly buffer retains between frames.
const PARTIAL_BYTES_KEPT: usize = 64 * 1024;

/// A message from one agent to another, in its wire form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The id of the agent that sent it.
    pub sender: &'a str,
    /// The id of the receiving agent.
    pub destination: &'a str,
    /// The port of the receiving agent.
    pub port: Port,
    /// The encoded message.
    pub body: &'a [u8],
}

/// Why a link to a box cannot be read any further. The peer is at fault; the link has to be closed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum FrameError {
    /// A line is neither a heartbeat nor the header of a frame.
    #[error("neither a ping nor the header of a frame: {0:?}")]
    BadHeader(String),
    /// The frame is longer than this box accepts.
    #[error("a frame of {bytes} bytes is longer than {bytes_max}")]
    TooLong {
        /// The length in its header.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
}

/// The result of parsing the start of a stream.
enum Front<'a> {
    /// More bytes are needed.
    Unfinished,
    /// A heartbeat, with its length in bytes.
    Ping(usize),
    /// A frame, with its length in bytes including the header.
    Frame(Frame<'a>, usize),
}

/// Splits one stream into frames. Pass the bytes of each socket read to [`FrameCutter::cut`], in order.
#[derive(Debug)]
pub struct FrameCutter {
    /// The buffer in which a frame that spans several reads is reassembled. When `cut` returns the complete
    /// frame, it sets `used` to the frame's length, and the next call removes those bytes.
    partial: Vec<u8>,
    used: usize,
    body_bytes_max: usize,
}

impl FrameCutter {
    /// Creates a cutter that accepts frame bodies of at most `body_bytes_max` bytes.
    pub fn new(body_bytes_max: usize) -> Self {
        Self { partial: Vec::new(), used: 0, body_bytes_max }
    }

    /// Takes the next frame from `bytes`, skipping heartbeats. Call this repeatedly until it returns `None`,
    /// at which point `bytes` is empty.
    pub fn cut<'s, 'b: 's>(&'s mut self, bytes: &mut &'b [u8]) -> Result<Option<Frame<'s>>, FrameError> {
        self.partial.drain(..std::mem::take(&mut self.used));
        if self.partial.is_empty() {
            self.partial.shrink_to(PARTIAL_BYTES_KEPT);
            return self.cut_whole(bytes);
        }
        // Buffer only the bytes that the current frame needs, so that later frames can be read without
        // copying.
        while !bytes.is_empty() {
            let missing = self.missing()?.min(bytes.len());
            let (more, rest) = bytes.split_at(missing);
            self.partial.extend_from_slice(more);
            *bytes = rest;
            match front(&self.partial, self.body_bytes_max)? {
                Front::Unfinished => {}
                Front::Ping(_) => {
                    self.partial.clear();
                    return self.cut_whole(bytes);
                }
                Front::Frame(..) => {
                    self.used = self.partial.len();
                    let Front::Frame(frame, _) = front(&self.partial, self.body_bytes_max)? else { break };
                    return Ok(Some(frame));
                }
            }
        }
        Ok(None)
    }

    /// Returns the number of buffered bytes of an incomplete frame.
    pub fn pending_bytes(&self) -> usize {
        self.partial.len() - self.used
    }

    /// The fast path of `cut`, for when nothing is buffered from earlier reads.
    fn cut_whole<'s, 'b: 's>(&'s mut self, bytes: &mut &'b [u8]) -> Result<Option<Frame<'s>>, FrameError> {
        loop {
            match front(bytes, self.body_bytes_max)? {
                Front::Unfinished => {
                    self.partial.extend_from_slice(bytes);
                    *bytes = &[];
                    return Ok(None);
                }
                Front::Ping(length) => *bytes = &bytes[length..],
                Front::Frame(frame, length) => {
                    *bytes = &bytes[length..];
                    return Ok(Some(frame));
                }
            }
        }
    }

    /// Returns the number of bytes that the buffered frame still needs, or 1 if its header is incomplete.
    fn missing(&self) -> Result<usize, FrameError> {
        let Some(end) = memchr(b'\n', &self.partial) else { return Ok(1) };
        let header = Header::parse(&self.partial[..end], self.body_bytes_max)?;
        let length = header.map_or(0, |header| header.body_bytes);
        Ok((end + 1 + length - self.partial.len()).max(1))
    }
}

/// Parses the frame or heartbeat at the start of `bytes`.
fn front(bytes: &[u8], body_bytes_max: usize) -> Result<Front<'_>, FrameError> {
    let Some(end) = memchr(b'\n', &bytes[..bytes.len().min(HEADER_BYTES_MAX)]) else {
        if bytes.len() >= HEADER_BYTES_MAX {
            return Err(bad_header(bytes));
        }
        return Ok(Front::Unfinished);
    };
    let Some(header) = Header::parse(&bytes[..end], body_bytes_max)? else {
        return Ok(Front::Ping(end + 1));
    };
    let length = end + 1 + header.body_bytes;
    if bytes.len() < length {
        return Ok(Front::Unfinished);
    }
    let Header { sender, destination, port, .. } = header;
    Ok(Front::Frame(Frame { sender, destination, port, body: &bytes[end + 1..length] }, length))
}

/// The header line of a frame.
struct Header<'a> {
    sender: &'a str,
    destination: &'a str,
    port: Port,
    body_bytes: usize,
}

impl<'a> Header<'a> {
    /// Parses a line without its newline. Returns `None` for a heartbeat.
    fn parse(line: &'a [u8], body_bytes_max: usize) -> Result<Option<Self>, FrameError> {
        let error = || bad_header(line);
        let text = std::str::from_utf8(line).map_err(|_| error())?;
        if text.starts_with("ping ") {
            return Ok(None);
        }
        let mut words = text.split(' ');
        let [Some("frame"), Some(sender), Some(destination), Some(port), Some(length), None] =
            [(); 6].map(|()| words.next())
        else {
            return Err(error());
        };
        if sender.is_empty() || destination.is_empty() {
            return Err(error());
        }
        let port = Port(number(port).ok_or_else(error)?);
        let body_bytes = number(length).ok_or_else(error)?;
        if body_bytes > body_bytes_max {
            return Err(FrameError::TooLong { bytes: body_bytes, bytes_max: body_bytes_max });
        }
        Ok(Some(Self { sender, destination, port, body_bytes }))
    }
}

/// Parses a number that consists of digits only.
fn number<N: std::str::FromStr>(word: &str) -> Option<N> {
    if word.starts_with('+') { None } else { word.parse().ok() }
}

fn bad_header(line: &[u8]) -> FrameError {
    let shown = &line[..line.len().min(SHOWN_BYTES_MAX)];
    FrameError::BadHeader(String::from_utf8_lossy(shown).into_owned())
}

/// The maximum number of bytes of an invalid header to quote in an error message.
const SHOWN_BYTES_MAX: usize = 60;

/// Encodes a frame.
pub fn frame(sender: &str, destination: &str, port: Port, body: &[u8]) -> Bytes {
    let header = format!("frame {sender} {destination} {port} {}\n", body.len());
    let mut bytes = Vec::with_capacity(header.len() + body.len());
    bytes.extend_from_slice(header.as_bytes());
    bytes.extend_from_slice(body);
    Bytes::from(bytes)
}

/// Returns a box's heartbeat line, including its newline. As the first line on a link, it identifies the
/// sender.
pub fn box_ping_line(sender: BoxAddress) -> Bytes {
    Bytes::from(format!("ping {sender}\n"))
}

/// Parses the box address in a connection's first line, given without its newline. An error means that the
/// peer is not a box.
pub fn box_of_first_line(line: &[u8]) -> Result<BoxAddress, BoxAddressError> {
    let text = String::from_utf8_lossy(&line[..line.len().min(HEADER_BYTES_MAX)]);
    let name = text.strip_prefix("ping ").ok_or_else(|| BoxAddressError::NotAnAddress(text.to_string()))?;
    name.parse()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Owned = (String, String, u16, Vec<u8>);

    fn read(cutter: &mut FrameCutter, mut bytes: &[u8]) -> Result<Vec<Owned>, FrameError> {
        let mut frames = Vec::new();
        while let Some(frame) = cutter.cut(&mut bytes)? {
            let Frame { sender, destination, port, body } = frame;
            frames.push((sender.to_owned(), destination.to_owned(), port.0, body.to_vec()));
        }
        Ok(frames)
    }

    fn owned_frame() -> impl Strategy<Value = Owned> {
        ("[a-z]{1,8}", "[a-z]{1,8}", any::<u16>(), proptest::collection::vec(any::<u8>(), 0..60))
    }

    proptest! {
        #[test]
        fn any_split_of_the_stream_gives_the_same_frames(
            frames in proptest::collection::vec(owned_frame(), 0..20),
            cuts in proptest::collection::vec(1usize..40, 1..40),
        ) {
            let mut stream = Vec::new();
            for (sender, destination, port, body) in &frames {
                stream.extend_from_slice(b"ping 127.0.0.1:4000\n");
                stream.extend_from_slice(&frame(sender, destination, Port(*port), body));
            }
            let mut cutter = FrameCutter::new(60);
            let mut rest = &stream[..];
            let mut got = Vec::new();
            for cut in cuts.iter().cycle() {
                if rest.is_empty() {
                    break;
                }
                let (piece, after) = rest.split_at(rest.len().min(*cut));
                got.extend(read(&mut cutter, piece).expect("valid frames"));
                rest = after;
            }
            prop_assert_eq!(got, frames);
            prop_assert_eq!(cutter.pending_bytes(), 0);
        }

        #[test]
        fn any_bytes_are_read_without_a_panic_and_buffering_is_bounded(
            pieces in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..200), 0..20),
        ) {
            let mut cutter = FrameCutter::new(100);
            for piece in &pieces {
                if read(&mut cutter, piece).is_err() {
                    break;
                }
                prop_assert!(cutter.pending_bytes() <= HEADER_BYTES_MAX + 100);
            }
        }
    }

    #[test]
    fn an_invalid_frame_is_an_error() {
        for bad in [
            "msg 1 x\n",
            "frame a b 1\n",
            "frame a b 1 +2\nxx",
            "frame a b 70000 0\n",
            "frame a  1 0\n",
            "\n",
        ] {
            let result = read(&mut FrameCutter::new(10), bad.as_bytes());
            assert!(matches!(result, Err(FrameError::BadHeader(_))), "{bad:?}: {result:?}");
        }
        assert_eq!(
            read(&mut FrameCutter::new(10), b"frame a b 1 11\n"),
            Err(FrameError::TooLong { bytes: 11, bytes_max: 10 })
        );
        assert!(read(&mut FrameCutter::new(10), &[b'x'; HEADER_BYTES_MAX]).is_err());
    }

    #[test]
    fn the_first_line_names_the_box() {
        let address: BoxAddress = "[::1]:4000".parse().expect("valid");
        let line = box_ping_line(address);
        assert_eq!(&line[..], b"ping [::1]:4000\n");
        assert_eq!(box_of_first_line(line.strip_suffix(b"\n").expect("a newline")), Ok(address));
        assert!(box_of_first_line(b"ping 3").is_err());
        assert!(box_of_first_line(b"[::1]:4000").is_err(), "the first line must be a ping");
    }
}
