//! Encodes and decodes items, the units in which a log's segment files are written. An item is a segment
//! header, an entry, a truncation marker or a hard state (Raft's term and vote). This module does no I/O.
//!
//! **Format.** An item is a zero byte, the byte-stuffed body, a two-byte trailer, and another zero byte. The
//! body consists of:
//! - a little-endian CRC-32 of the rest of the body (4 bytes);
//! - the kind (1 byte);
//! - four LEB128 varints: the item's sequence number, the log's next index when the item was written, a
//!   number whose meaning depends on the kind, and the payload length;
//! - the payload.
//!
//! Byte stuffing encodes the body so that it contains no zeros. So a reader can find the next item however
//! badly this one is damaged, and the zeros in a preallocated file are just delimiters. Sequence numbers are
//! consecutive over the life of the log, so a gap shows how many items were lost. The trailer distinguishes a
//! damaged item from a torn write.
//!
//! **Version.** The upper five bits of a segment header's flags hold the format version of the whole folder,
//! minus one. Before a future version changes any file to a new format, it must start a segment with a header
//! in the format above, so that older versions can read the new version number.

use ovid_agent::wire::{NUMBER_BYTES_MAX, NumberError, put_number, take_number};
use ovid_agent::{Index, Term};

use super::record::RECORD_BYTES_MAX;
use super::stuffing::{Stuffer, unstuff_into};

/// The maximum size of the hard state that is stored with a log.
pub(crate) const STATE_BYTES_MAX: usize = 2048;

/// One item of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Item<'a> {
    /// The sequence number, which increases by one per item, across segments.
    pub(super) seq: u64,
    /// The log's next index when this item was written.
    pub(super) next: Index,
    /// The kind and its fields.
    pub(super) kind: ItemKind<'a>,
}

/// The kinds of items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ItemKind<'a> {
    /// The header of a segment.
    Segment(Header<'a>),
    /// A log entry. Its index is [`Item::next`].
    Entry { term: Term, record: &'a [u8] },
    /// Removes the entry `from` and all later entries.
    Truncate { from: Index },
    /// A new hard state.
    State { version: u64, state: &'a [u8] },
}

/// The header of a segment. It holds everything needed to replay from this segment without the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header<'a> {
    /// The segment's number, starting at 1.
    pub(super) number: u64,
    /// Whether all earlier segments are obsolete, because a snapshot was installed and the log restarts after
    /// it.
    pub(super) restart: bool,
    /// Whether entries with unknown indexes may have been lost before this segment.
    pub(super) suspect: bool,
    /// Whether a hard state newer than `state` may have been lost.
    pub(super) unsure: bool,
    /// The number of snapshots installed so far.
    pub(super) installs: u64,
    /// The version of the hard state, which increases with each change.
    pub(super) version: u64,
    /// The hard state.
    pub(super) state: &'a [u8],
}

/// The result of decoding a frame, which is the bytes between two delimiters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decoded<'a> {
    /// An intact item.
    Item(Item<'a>),
    /// An intact item of an unknown kind, or the header of a segment with a later format version.
    Unknown,
    /// A torn write: an intact prefix of an item.
    Torn,
    /// A corrupted frame.
    Unreadable,
}

/// Appends an item to `bytes`.
pub(super) fn encode(item: &Item<'_>, bytes: &mut Vec<u8>) {
    let mut fields = [0; HEADER_FIELDS_BYTES];
    let (kind, number, payload, front) = match item.kind {
        ItemKind::Segment(header) => {
            fields[0] =
                u8::from(header.restart) | u8::from(header.suspect) << 1 | u8::from(header.unsure) << 2;
            fields[1..9].copy_from_slice(&header.installs.to_le_bytes());
            fields[9..].copy_from_slice(&header.version.to_le_bytes());
            (SEGMENT, header.number, header.state, &fields[..])
        }
        ItemKind::Entry { term, record } => (ENTRY, term.0, record, &[][..]),
        ItemKind::Truncate { from } => (TRUNCATE, from.0, &[][..], &[][..]),
        ItemKind::State { version, state } => (STATE, version, state, &[][..]),
    };
    assert!(payload.len() <= RECORD_BYTES_MAX, "callers check the length");
    let mut head = [0; HEAD_BYTES_MAX];
    head[CHECKSUM_BYTES] = kind;
    let mut end = CHECKSUM_BYTES + 1;
    for number in [item.seq, item.next.0, number, (front.len() + payload.len()) as u64] {
        put_number(number, |byte| {
            head[end] = byte;
            end += 1;
        });
    }
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&head[CHECKSUM_BYTES..end]);
    checksum.update(front);
    checksum.update(payload);
    head[..CHECKSUM_BYTES].copy_from_slice(&checksum.finalize().to_le_bytes());
    bytes.reserve(end + payload.len() + payload.len() / 254 + HEADER_FIELDS_BYTES + 8);
    bytes.push(DELIMITER);
    let mut stuffer = Stuffer::new(bytes);
    stuffer.push(&head[..end]);
    stuffer.push(front);
    stuffer.push(payload);
    stuffer.finish();
    bytes.extend_from_slice(&TRAILER);
    bytes.push(DELIMITER);
}

/// Decodes the frame `stuffed`, using `plain` as the buffer for its unstuffed bytes.
pub(super) fn decode<'a>(stuffed: &[u8], plain: &'a mut Vec<u8>) -> Decoded<'a> {
    plain.clear();
    let body = stuffed.strip_suffix(&TRAILER);
    let whole = unstuff_into(body.unwrap_or(stuffed), plain);
    let Some(head) = Head::of(plain) else {
        return if body.is_none() { Decoded::Torn } else { Decoded::Unreadable };
    };
    let payload = &plain[head.bytes..];
    if body.is_none() {
        let is_truncated =
            head.length <= RECORD_BYTES_MAX + HEADER_FIELDS_BYTES && payload.len() < head.length;
        // If the payload ends with a maximum-length COBS group (see `stuffing`), the payload is complete even
        // before the final code byte is written.
        let at_trailer = payload.len() == head.length && (whole || head.matches(plain));
        // If only the trailer's first byte was written, it looks like a code byte with no data after it. A
        // corrupted code byte would be followed by data.
        let begun = payload.len().checked_sub(1) == Some(head.length) && stuffed.last() == Some(&TRAILER[0]);
        return if is_truncated || at_trailer || begun { Decoded::Torn } else { Decoded::Unreadable };
    }
    let intact = whole
        && payload.len() == head.length
        && head.matches(plain)
        && [head.seq, head.next, head.number].iter().all(|number| *number <= NUMBER_MAX);
    if !intact {
        return Decoded::Unreadable;
    }
    let kind = match head.kind {
        ENTRY => ItemKind::Entry { term: Term(head.number), record: payload },
        STATE => ItemKind::State { version: head.number, state: payload },
        TRUNCATE => ItemKind::Truncate { from: Index(head.number) },
        SEGMENT if payload.first().is_some_and(|flags| flags >> VERSION_SHIFT != 0) => {
            return Decoded::Unknown;
        }
        SEGMENT => match Header::of(head.number, payload) {
            Some(header) => ItemKind::Segment(header),
            None => return Decoded::Unreadable,
        },
        _ => return Decoded::Unknown,
    };
    Decoded::Item(Item { seq: head.seq, next: Index(head.next), kind })
}

impl<'a> Header<'a> {
    fn of(number: u64, payload: &'a [u8]) -> Option<Self> {
        let (flags, rest) = payload.split_first()?;
        let (installs, rest) = rest.split_first_chunk()?;
        let (version, state) = rest.split_first_chunk()?;
        Some(Self {
            number,
            restart: flags & 1 != 0,
            suspect: flags & 2 != 0,
            unsure: flags & 4 != 0,
            installs: u64::from_le_bytes(*installs),
            version: u64::from_le_bytes(*version),
            state,
        })
    }
}

/// The fields that precede an item's payload.
struct Head {
    checksum: u32,
    kind: u8,
    seq: u64,
    next: u64,
    number: u64,
    length: usize,
    /// The encoded size of these fields.
    bytes: usize,
}

impl Head {
    fn of(body: &[u8]) -> Option<Self> {
        let (checksum, rest) = body.split_first_chunk::<CHECKSUM_BYTES>()?;
        let (&kind, mut rest) = rest.split_first()?;
        let mut numbers = [0; 4];
        for number in &mut numbers {
            *number = number_of(&mut rest)?;
        }
        let [seq, next, number, length] = numbers;
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let bytes = body.len() - rest.len();
        Some(Self { checksum: u32::from_le_bytes(*checksum), kind, seq, next, number, length, bytes })
    }

    /// Whether the checksum matches `body`, which starts with these fields.
    fn matches(&self, body: &[u8]) -> bool {
        self.checksum == crc32fast::hash(&body[CHECKSUM_BYTES..])
    }
}

/// Reads a varint, or returns `None` if it is incomplete. A varint that overflows 64 bits is returned as
/// `u64::MAX`, which is never valid.
fn number_of(rest: &mut &[u8]) -> Option<u64> {
    match take_number(rest) {
        Ok(number) => Some(number),
        Err(NumberError::TooLong) => Some(u64::MAX),
        Err(NumberError::CutOff) => None,
    }
}

/// The delimiter before and after each item. It never occurs inside an item.
pub(super) const DELIMITER: u8 = 0;
/// Marks the end of an item.
const TRAILER: [u8; 2] = [0xA7, 0x5C];
const CHECKSUM_BYTES: usize = 4;
const HEAD_BYTES_MAX: usize = CHECKSUM_BYTES + 1 + 4 * NUMBER_BYTES_MAX;
/// The size of the flags, install count and version in a segment header.
const HEADER_FIELDS_BYTES: usize = 1 + 8 + 8;
/// The position of the format version in the flags of a segment header.
const VERSION_SHIFT: u32 = 3;
/// The largest valid number. No log comes near it, and sums of valid numbers cannot overflow.
const NUMBER_MAX: u64 = u64::MAX / 4;

const SEGMENT: u8 = 1;
const ENTRY: u8 = 2;
const TRUNCATE: u8 = 3;
const STATE: u8 = 4;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encoded(item: &Item<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(item, &mut bytes);
        bytes
    }

    fn inner(bytes: &[u8]) -> &[u8] {
        &bytes[1..bytes.len() - 1]
    }

    fn entry(record: &[u8]) -> Item<'_> {
        Item { seq: 300, next: Index(7), kind: ItemKind::Entry { term: Term(2), record } }
    }

    /// An intact item with this kind and payload.
    fn forged(kind: u8, payload: &[u8]) -> Vec<u8> {
        let body = [&[kind, 9, 1, 2, u8::try_from(payload.len()).expect("short")], payload].concat();
        let mut bytes = vec![DELIMITER];
        let mut stuffer = Stuffer::new(&mut bytes);
        stuffer.push(&crc32fast::hash(&body).to_le_bytes());
        stuffer.push(&body);
        stuffer.finish();
        [&bytes[..], &TRAILER, &[DELIMITER]].concat()
    }

    #[test]
    fn a_log_of_a_later_format_is_refused_and_left_unchanged() {
        let header = |flags: u8| forged(SEGMENT, &[&[flags][..], &[0; 16]].concat());
        assert!(matches!(decode(inner(&header(7)), &mut Vec::new()), Decoded::Item(_)));
        for later in [header(1 << VERSION_SHIFT), forged(99, b"new")] {
            let folder = tempfile::tempdir().expect("a folder");
            drop(crate::LogStore::open(folder.path()).expect("opened"));
            std::fs::write(folder.path().join("0000000002.segment"), later).expect("written");
            let files = || -> std::collections::BTreeMap<_, _> {
                let paths = std::fs::read_dir(folder.path()).expect("there").map(|file| file.unwrap().path());
                paths.map(|path| (path.clone(), std::fs::read(path).expect("readable"))).collect()
            };
            let before = files();
            let errors = [
                crate::LogStore::open(folder.path()).expect_err("refused").to_string(),
                crate::StoppedStore::open(folder.path()).expect_err("refused").to_string(),
            ];
            assert!(errors.iter().all(|why| ovid_agent::unknown_data::is_error(why)), "{errors:?}");
            assert!(files() == before, "no file has changed");
        }
    }

    #[test]
    fn every_kind_round_trips() {
        let header = Header {
            number: 3,
            restart: true,
            suspect: false,
            unsure: false,
            installs: 1,
            version: 9,
            state: b"s",
        };
        let kinds = [
            ItemKind::Segment(header),
            ItemKind::Segment(Header { restart: false, suspect: true, state: b"", ..header }),
            ItemKind::Segment(Header { restart: false, unsure: true, ..header }),
            ItemKind::Entry { term: Term(0), record: b"\0\0" },
            ItemKind::Truncate { from: Index(5) },
            ItemKind::State { version: 4, state: b"vote" },
        ];
        for kind in kinds {
            let item = Item { seq: 1 << 40, next: Index(129), kind };
            let bytes = encoded(&item);
            let mut plain = Vec::new();
            assert_eq!(decode(inner(&bytes), &mut plain), Decoded::Item(item));
        }
    }

    #[test]
    fn any_changed_byte_is_detected_and_not_mistaken_for_a_torn_write() {
        let bytes = encoded(&entry(b"a record\0of some length"));
        for at in 1..bytes.len() - 1 {
            for value in 1..=255 {
                let mut changed = bytes.clone();
                changed[at] = value;
                if changed != bytes {
                    let mut plain = Vec::new();
                    let found = decode(inner(&changed), &mut plain);
                    assert_eq!(found, Decoded::Unreadable, "{at}: {value}");
                }
            }
        }
    }

    #[test]
    fn a_torn_write_is_recognised_at_any_group_boundary() {
        for length in 200..800 {
            let bytes = encoded(&entry(&vec![7; length]));
            let whole = inner(&bytes);
            for missing in 1..6 {
                let mut plain = Vec::new();
                let found = decode(&whole[..whole.len() - missing], &mut plain);
                assert_eq!(found, Decoded::Torn, "{length} bytes without the last {missing}");
            }
        }
    }

    proptest! {
        #[test]
        fn items_round_trip(record: Vec<u8>, seq in 0..NUMBER_MAX, next in 0..NUMBER_MAX, term in 0..NUMBER_MAX) {
            let item = Item { seq, next: Index(next), kind: ItemKind::Entry { term: Term(term), record: &record } };
            let bytes = encoded(&item);
            prop_assert!(!inner(&bytes).contains(&DELIMITER));
            let mut plain = Vec::new();
            prop_assert_eq!(decode(inner(&bytes), &mut plain), Decoded::Item(item));
        }

        #[test]
        fn a_torn_write_is_recognised(record in prop::collection::vec(any::<u8>(), 0..600), cut: prop::sample::Index) {
            let bytes = encoded(&entry(&record));
            let whole = inner(&bytes);
            let part = &whole[..cut.index(whole.len())];
            // A torn record may happen to end with the trailer's two bytes. Reporting it as unreadable is
            // then the safe answer.
            let mut plain = Vec::new();
            let found = decode(part, &mut plain);
            prop_assert!(found == Decoded::Torn || part.ends_with(&TRAILER) && found == Decoded::Unreadable);
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>) {
            decode(&bytes, &mut Vec::new());
        }
    }
}
