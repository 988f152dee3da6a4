//! The framing of an agent's connections to clients and external services.

use memchr::memchr;

use super::{Cut, FrameTooLong, LengthCutter, LengthFrames, LineCutter};

/// How the bytes of a connection are split before an agent gets them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// No framing. The agent gets the bytes of each read.
    Raw,
    /// Newline-terminated lines. A carriage return before the newline is stripped too.
    Lines {
        /// The maximum line length in bytes, excluding the newline. A longer line is dropped and reported.
        line_bytes_max: usize,
    },
    /// Length-prefixed frames: a four-byte length in network order, followed by that many bytes.
    Lengths {
        /// The maximum frame size in bytes, excluding the prefix. Nothing can be read after a larger frame.
        frame_bytes_max: usize,
    },
}

/// The data that one read from a connection yields after framing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pieces<'a> {
    /// Bytes ([`Framing::Raw`]).
    Bytes(&'a [u8]),
    /// Lines ([`Framing::Lines`]).
    Lines(StreamLines<'a>),
    /// Frames ([`Framing::Lengths`]).
    Frames(LengthFrames<'a>),
    /// An oversized line was dropped. Later lines can still be read.
    LineTooLong {
        /// The maximum line length.
        bytes_max: usize,
    },
}

impl Pieces<'_> {
    /// Returns the number of lines or frames, or 1 for raw bytes.
    pub fn count(&self) -> usize {
        match self {
            Self::Lines(lines) => lines.clone().count(),
            Self::Frames(frames) => frames.clone().count(),
            Self::Bytes(_) | Self::LineTooLong { .. } => 1,
        }
    }
}

/// A borrowed run of consecutive complete lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamLines<'a> {
    rest: &'a [u8],
}

impl<'a> Iterator for StreamLines<'a> {
    type Item = &'a [u8];

    /// Returns the next line, without its newline or trailing carriage return.
    fn next(&mut self) -> Option<&'a [u8]> {
        let end = memchr(b'\n', self.rest)?;
        let (line, rest) = self.rest.split_at(end);
        self.rest = &rest[1..];
        Some(line.strip_suffix(b"\r").unwrap_or(line))
    }
}

/// Splits one stream according to its [`Framing`]. Pass the bytes of each socket read to
/// [`StreamCutter::cut`], in order.
#[derive(Debug)]
pub struct StreamCutter(Cutter);

#[derive(Debug)]
enum Cutter {
    Raw,
    Lines { cutter: LineCutter, bytes_max: usize },
    Lengths(LengthCutter),
}

impl StreamCutter {
    /// Creates a cutter for one direction of a connection.
    pub fn new(framing: Framing) -> Self {
        Self(match framing {
            Framing::Raw => Cutter::Raw,
            Framing::Lines { line_bytes_max } => {
                Cutter::Lines { cutter: LineCutter::strict(line_bytes_max), bytes_max: line_bytes_max }
            }
            Framing::Lengths { frame_bytes_max } => Cutter::Lengths(LengthCutter::new(frame_bytes_max)),
        })
    }

    /// Takes the next complete pieces from `bytes`, or returns `None` if there are none yet. Call this
    /// repeatedly until `bytes` is empty. After an error, the stream cannot be read any further.
    pub fn cut<'s, 'b: 's>(&'s mut self, bytes: &mut &'b [u8]) -> Result<Option<Pieces<'s>>, FrameTooLong> {
        Ok(match &mut self.0 {
            Cutter::Raw => Some(std::mem::take(bytes)).filter(|bytes| !bytes.is_empty()).map(Pieces::Bytes),
            Cutter::Lines { cutter, bytes_max } => cutter.cut(bytes).map(|cut| match cut {
                Cut::Lines(rest) => Pieces::Lines(StreamLines { rest }),
                Cut::TooLong => Pieces::LineTooLong { bytes_max: *bytes_max },
            }),
            Cutter::Lengths(cutter) => {
                Some(cutter.cut(bytes)?).filter(|frames| !frames.is_empty()).map(Pieces::Frames)
            }
        })
    }

    /// Returns the number of buffered bytes of an incomplete line or frame.
    pub fn pending_bytes(&self) -> usize {
        match &self.0 {
            Cutter::Raw => 0,
            Cutter::Lines { cutter, .. } => cutter.pending_bytes(),
            Cutter::Lengths(cutter) => cutter.pending_bytes(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the lines of a stream that arrives in reads of the given lengths. `None` represents an
    /// oversized line.
    fn lines_of(stream: &[u8], reads: &[usize], line_bytes_max: usize) -> Vec<Option<Vec<u8>>> {
        let (mut cutter, mut lines) = (StreamCutter::new(Framing::Lines { line_bytes_max }), Vec::new());
        let (mut rest, mut lengths) = (stream, reads.iter().cycle());
        while !rest.is_empty() {
            let (mut read, after) = rest.split_at((*lengths.next().expect("a cycle")).min(rest.len()));
            rest = after;
            while let Some(pieces) = cutter.cut(&mut read).expect("lines never end a stream") {
                match pieces {
                    Pieces::Lines(whole) => lines.extend(whole.map(|line| Some(line.to_vec()))),
                    Pieces::LineTooLong { .. } => lines.push(None),
                    other => panic!("{other:?}"),
                }
            }
        }
        lines
    }

    proptest! {
        #[test]
        fn lines_are_the_same_however_the_stream_is_read(
            lines in proptest::collection::vec("[a-z\r]{0,12}", 0..20),
            reads in proptest::collection::vec(1usize..40, 1..9),
        ) {
            let stream = lines.iter().flat_map(|line| [line.as_bytes(), b"\n"].concat()).collect::<Vec<u8>>();
            let expected = lines.iter().map(|line| {
                (line.len() <= 8).then(|| line.strip_suffix('\r').unwrap_or(line).as_bytes().to_vec())
            });
            prop_assert_eq!(lines_of(&stream, &reads, 8), expected.collect::<Vec<_>>());
        }
    }

    #[test]
    fn raw_bytes_are_passed_on_as_they_are_read() {
        let mut cutter = StreamCutter::new(Framing::Raw);
        let mut read: &[u8] = b"half a li";
        assert_eq!(cutter.cut(&mut read), Ok(Some(Pieces::Bytes(b"half a li"))));
        assert_eq!(cutter.cut(&mut read), Ok(None));
    }
}
