//! Encodes and decodes the items of a segment. Pure.
//!
//! **Format.** A zero byte, the stuffed body, the two bytes of the trailer, a zero byte. The body is a checksum
//! (CRC-32 of all that follows, 4 bytes, little-endian), the kind (1 byte), four numbers (7 bits a byte, the low ones
//! first) and the payload. The numbers are: the sequence number of the item in the whole life of the log, the index
//! of the next entry at the time of the item, a number whose meaning depends on the kind, and the length of the
//! payload.
//!
//! A stuffed body contains no zeros. So the next item is found whatever has happened to this one, and the zeros of a
//! preallocated file are only delimiters. Sequence numbers are consecutive, so a gap shows how many items are lost.
//! The trailer distinguishes a damaged item from one that was not written to its end.

use ovid_agent::wire::{NUMBER_BYTES_MAX, NumberError, put_number, take_number};
use ovid_agent::{Index, Term};

use super::record::RECORD_BYTES_MAX;
use super::stuffing::{Stuffer, unstuff_into};

/// The most bytes of state that can be kept beside a log.
pub const STATE_BYTES_MAX: usize = 2048;

/// One item of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Item<'a> {
    /// Its sequence number: one more than that of the item before, across segments.
    pub(super) seq: u64,
    /// The index of the next entry that is appended.
    pub(super) next: Index,
    /// The kind and its fields.
    pub(super) kind: ItemKind<'a>,
}

/// The kinds of items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ItemKind<'a> {
    /// The header of a segment.
    Segment(Header<'a>),
    /// An entry, with the index in [`Item::next`].
    Entry { term: Term, record: &'a [u8] },
    /// This entry and those behind it are removed.
    Truncate { from: Index },
    /// The state beside the log.
    State { version: u64, state: &'a [u8] },
}

/// The header of a segment: all that is needed to continue from there without the segments before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header<'a> {
    /// The segment's number, counted from 1.
    pub(super) number: u64,
    /// Whether everything before it is obsolete: a snapshot was installed, and the log continues behind it.
    pub(super) restart: bool,
    /// Whether entries may be lost before it without it being known which.
    pub(super) suspect: bool,
    /// Whether a newer state than this one may have been lost.
    pub(super) unsure: bool,
    /// How many snapshots have been installed.
    pub(super) installs: u64,
    /// The version of the state beside the log, counted up with each change.
    pub(super) version: u64,
    /// The state beside the log.
    pub(super) state: &'a [u8],
}

/// What was found between two delimiters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decoded<'a> {
    /// An intact item.
    Item(Item<'a>),
    /// The beginning of an item that was not written to its end.
    Torn,
    /// Bytes that have changed since they were written.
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

/// Decodes `stuffed`, the bytes between two delimiters, into the buffer `plain`.
pub(super) fn decode<'a>(stuffed: &[u8], plain: &'a mut Vec<u8>) -> Decoded<'a> {
    plain.clear();
    let body = stuffed.strip_suffix(&TRAILER);
    let whole = unstuff_into(body.unwrap_or(stuffed), plain);
    let Some(head) = Head::of(plain) else {
        return if body.is_none() { Decoded::Torn } else { Decoded::Unreadable };
    };
    let payload = &plain[head.bytes..];
    if body.is_none() {
        let goes_on = head.length <= RECORD_BYTES_MAX + HEADER_FIELDS_BYTES && payload.len() < head.length;
        // A payload that ends with a group of the longest kind is complete before the last code is there.
        let at_trailer = payload.len() == head.length && (whole || head.matches(plain));
        // The trailer's first byte alone looks like the code of a group whose bytes are all missing. A damaged code
        // would have bytes behind it.
        let begun = payload.len().checked_sub(1) == Some(head.length) && stuffed.last() == Some(&TRAILER[0]);
        return if goes_on || at_trailer || begun { Decoded::Torn } else { Decoded::Unreadable };
    }
    let sound = whole
        && payload.len() == head.length
        && head.matches(plain)
        && [head.seq, head.next, head.number].iter().all(|number| *number <= NUMBER_MAX);
    if !sound {
        return Decoded::Unreadable;
    }
    let kind = match head.kind {
        ENTRY => ItemKind::Entry { term: Term(head.number), record: payload },
        STATE => ItemKind::State { version: head.number, state: payload },
        TRUNCATE => ItemKind::Truncate { from: Index(head.number) },
        SEGMENT => match Header::of(head.number, payload) {
            Some(header) => ItemKind::Segment(header),
            None => return Decoded::Unreadable,
        },
        _ => return Decoded::Unreadable,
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

/// The fields before a payload.
struct Head {
    checksum: u32,
    kind: u8,
    seq: u64,
    next: u64,
    number: u64,
    length: usize,
    /// The length of all these fields.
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

    /// Whether `body`, which begins with these fields, is as it was when its checksum was computed.
    fn matches(&self, body: &[u8]) -> bool {
        self.checksum == crc32fast::hash(&body[CHECKSUM_BYTES..])
    }
}

/// Reads a number, if all of it is there. One of more than 64 bits becomes the greatest possible one, which is never
/// valid.
fn number_of(rest: &mut &[u8]) -> Option<u64> {
    match take_number(rest) {
        Ok(number) => Some(number),
        Err(NumberError::TooLong) => Some(u64::MAX),
        Err(NumberError::CutOff) => None,
    }
}

/// The delimiter on both sides of an item; it occurs nowhere else.
pub(super) const DELIMITER: u8 = 0;
/// Ends an item.
const TRAILER: [u8; 2] = [0xA7, 0x5C];
const CHECKSUM_BYTES: usize = 4;
const HEAD_BYTES_MAX: usize = CHECKSUM_BYTES + 1 + 4 * NUMBER_BYTES_MAX;
/// Flags, installs and version of a segment's header.
const HEADER_FIELDS_BYTES: usize = 1 + 8 + 8;
/// The greatest number that counts as valid. No log ever comes near it, and sums of valid numbers cannot overflow.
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

    #[test]
    fn every_kind_comes_back() {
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
    fn any_changed_byte_is_noticed_and_is_not_taken_for_an_unfinished_write() {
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
    fn an_unfinished_write_is_recognised_wherever_the_groups_of_its_bytes_end() {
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
        fn items_come_back(record: Vec<u8>, seq in 0..NUMBER_MAX, next in 0..NUMBER_MAX, term in 0..NUMBER_MAX) {
            let item = Item { seq, next: Index(next), kind: ItemKind::Entry { term: Term(term), record: &record } };
            let bytes = encoded(&item);
            prop_assert!(!inner(&bytes).contains(&DELIMITER));
            let mut plain = Vec::new();
            prop_assert_eq!(decode(inner(&bytes), &mut plain), Decoded::Item(item));
        }

        #[test]
        fn an_unfinished_write_is_recognised(record in prop::collection::vec(any::<u8>(), 0..600), cut: prop::sample::Index) {
            let bytes = encoded(&entry(&record));
            let whole = inner(&bytes);
            let part = &whole[..cut.index(whole.len())];
            // A record may contain the trailer's two bytes by chance; then the conservative answer is right.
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
