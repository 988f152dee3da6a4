//! Snapshots in the stream: their format, and how a member restores one.
//!
//! A snapshot is a sequence of parts, each with some of the service's rows. A part is split into pieces that
//! fit into one message each. Pieces carry no log records: each occupies a sequence number, and every member
//! applies it as an empty message. Older versions of ovid, which do not recognise pieces, also apply them as
//! empty messages, so old and new members derive the same state. [`trimming`](super::trimming) writes the
//! snapshots.

use bytes::{Bytes, BytesMut};
use ovid_agent::codec::{Encoded, Fixed, Reader, Rest, encoded};
use ovid_agent::{Applied, Index, Row, WireError, unknown_data};

use super::JetStream;
use super::disk::state_of;

/// One message of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) log: u64,
    /// A random number that identifies the snapshot.
    pub(super) id: u64,
    /// The last message that the snapshot covers.
    pub(super) index: Index,
    /// The position of this piece in the snapshot, starting at 0.
    pub(super) number: u64,
    pub(super) ends_part: bool,
    pub(super) ends_snapshot: bool,
    pub(super) bytes: Bytes,
}

/// Some rows of a snapshot. In the final part, `last` holds the snapshot's metadata.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) rows: Vec<Row>,
    pub(super) last: Option<Applied>,
}

encoded! {
    struct Piece { log as Fixed, id as Fixed, index, number, ends_part, ends_snapshot, bytes as Rest }
}
encoded! { struct Part { rows, last } }

/// Accepts only the pieces of the most recently started snapshot, in order. The writer and the readers of a
/// snapshot all use this rule. So if the writer has read back and accepted all its pieces, every reader will
/// accept them too.
#[derive(Debug, Default)]
pub(super) struct Sequencer {
    /// The ID of the snapshot, and the number of its next piece.
    next: Option<(u64, u64)>,
}

/// A pass over the stream in search of a snapshot that covers the messages before `first`.
#[derive(Debug)]
pub(super) struct Search {
    first: Index,
    last: Index,
    sequencer: Sequencer,
    /// The number of the part that is being reassembled. `bytes` holds the pieces received so far.
    part: u64,
    bytes: BytesMut,
}

impl Piece {
    pub(super) fn to_message(&self) -> Vec<u8> {
        let mut bytes = (MAGIC, FORMAT_VERSION).encoded();
        self.put(&mut bytes);
        bytes
    }

    pub(super) fn of_message(message: &Bytes) -> Option<Self> {
        let mut reader = Reader::new(message);
        reader.read::<([u8; 5], u8)>().ok().filter(|header| *header == (MAGIC, FORMAT_VERSION))?;
        reader.read_all().ok()
    }
}

impl Sequencer {
    /// Returns whether `piece` is the next piece of the current snapshot or the first piece of another
    /// snapshot. Late and duplicate pieces are rejected.
    pub(super) fn accepts(&mut self, piece: &Piece) -> bool {
        let expected = self.next.filter(|(id, _)| *id == piece.id).map_or(0, |(_, number)| number);
        if piece.number == expected {
            self.next = Some((piece.id, expected + 1));
        }
        piece.number == expected
    }
}

impl Search {
    /// Prepares to search a stream that has the messages from `first` to `last`.
    pub(super) fn new(first: Index, last: Index) -> Self {
        Self { first, last, sequencer: Sequencer::default(), part: 0, bytes: BytesMut::new() }
    }

    /// Adds a piece. If it completes a part, returns that part and its number.
    fn add(&mut self, piece: &Piece) -> Result<Option<(u64, Part)>, WireError> {
        if piece.index.0 < self.first.0 - 1 || !self.sequencer.accepts(piece) {
            return Ok(None);
        }
        if piece.number == 0 {
            (self.part, self.bytes) = (0, BytesMut::new());
        }
        self.bytes.extend_from_slice(&piece.bytes);
        if !piece.ends_part {
            return Ok(None);
        }
        self.part += 1;
        Ok(Some((self.part - 1, Reader::new(&self.bytes.split().freeze()).read_all()?)))
    }
}

impl JetStream {
    /// Handles the next message of a search.
    pub(super) fn continue_search(&mut self, mut search: Search, sequence: Index, message: &Bytes) {
        let version = message.strip_prefix(&MAGIC).and_then(<[u8]>::first);
        if version.is_some_and(|version| *version > FORMAT_VERSION) {
            return self.fail_as_outdated(sequence);
        }
        let piece = Piece::of_message(message).filter(|piece| [0, piece.log].contains(&self.state.log));
        let unusable =
            |error: WireError| unknown_data::error(format_args!("the snapshot in the stream ({error})"));
        match piece.map_or(Ok(None), |piece| search.add(&piece)) {
            Ok(None) => {}
            Ok(Some((part, Part { rows, last }))) => {
                self.problem = None;
                self.receive_rows(part, rows);
                if let Some(applied) = last {
                    self.stop_consumer();
                    return match state_of(&applied) {
                        Ok(state) => self.install(applied, state),
                        Err(error) => self.fail(unusable(error)),
                    };
                }
            }
            Err(error) => return self.fail(unusable(error)),
        }
        if sequence < search.last {
            self.reading.search = Some(search);
            self.on_progress();
        } else {
            self.reading.searched = (search.first, search.last);
            self.stop_consumer();
        }
    }
}

const MAGIC: [u8; 5] = *b"\0ovsn";
const FORMAT_VERSION: u8 = 1;

#[cfg(test)]
mod tests {
    use super::super::state;
    use super::*;

    #[test]
    fn the_format_of_a_piece_is_stable_and_the_log_skips_it() {
        let message = Bytes::from_static(
            b"\0ovsn\x01\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x09\x05\0\x01\x01\x01\x01k\x01v\0",
        );
        let piece = Piece::of_message(&message).unwrap();
        assert_eq!(
            (piece.log, piece.id, piece.index, piece.to_message()),
            (7, 9, Index(5), message.to_vec())
        );
        let (_, part) = Search::new(Index(6), Index(9)).add(&piece).unwrap().unwrap();
        assert_eq!(part.rows, [Row { key: "k".into(), value: Some("v".into()) }]);
        assert!(Search::new(Index(7), Index(9)).add(&piece).unwrap().is_none(), "message 6 would be missing");
        assert!(!state::is_newer(&message) && state::decode::<state::Publication>(&message).is_err());
    }

    #[test]
    fn only_consecutive_pieces_of_the_latest_snapshot_are_accepted() {
        let mut sequencer = Sequencer::default();
        let pieces = [(1, 1), (1, 0), (1, 0), (1, 2), (1, 1), (2, 0), (1, 2), (2, 1)].map(|(id, number)| {
            sequencer.accepts(&Piece {
                log: 1,
                id,
                index: Index(1),
                number,
                ends_part: false,
                ends_snapshot: false,
                bytes: Bytes::new(),
            })
        });
        assert_eq!(pieces, [false, true, false, false, true, true, false, true]);
    }
}
