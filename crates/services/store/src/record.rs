//! Encodes and decodes records in the legacy single-file format. This module does no I/O.
//!
//! **Format.** A record is a zero byte, the byte-stuffed body, and another zero byte. The body consists of a
//! CRC-32 of the rest of the body (4 bytes), the record's length (4 bytes), its index (8 bytes), and the
//! record itself. All integers are little-endian.
//!
//! Byte stuffing (COBS) encodes the body so that it contains no zeros. So a reader can find the next record
//! however badly this one is damaged. Each record has its own delimiter on both sides, so a damaged delimiter
//! loses only one record.

use std::fmt;

use memchr::memchr;
use ovid_agent::Index;
pub use ovid_agent::RECORD_BYTES_MAX;

use super::stuffing::{stuff, unstuff};

/// The result of scanning a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// All intact records, by ascending index.
    pub records: Vec<(Index, Vec<u8>)>,
    /// The length of the prefix to keep. New records are appended after it.
    pub kept_bytes: usize,
    /// The number of bytes after that prefix that belong to a torn write.
    pub torn_bytes: usize,
    /// The damage within the kept prefix, in file order.
    pub damaged: Vec<Damage>,
    /// The index of the next record. It is higher than any index that a damaged record may have had.
    pub next: Index,
}

/// A damaged region of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The region's byte offset.
    pub at_byte: usize,
    /// The region's length in bytes, or zero if records are missing at this offset.
    pub bytes: usize,
    /// The kind of damage.
    pub fault: Fault,
}

/// The kinds of damage in the middle of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// These bytes are not a valid record, because they or their delimiters are corrupted.
    Unreadable,
    /// An intact record whose index is not higher than all earlier indexes.
    OutOfOrder {
        /// The record's index.
        index: Index,
    },
    /// A range of records is missing before this offset.
    Missing {
        /// The first missing index.
        first: Index,
        /// The last missing index.
        last: Index,
    },
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at_byte, bytes, fault } = self;
        match fault {
            Fault::Unreadable => {
                write!(f, "the {bytes} bytes from byte {at_byte} onwards are not a valid record")
            }
            Fault::OutOfOrder { index } => write!(f, "record {index} at byte {at_byte} is out of order"),
            Fault::Missing { first, last } if first == last => {
                write!(f, "record {first} is missing before byte {at_byte}")
            }
            Fault::Missing { first, last } => {
                write!(f, "records {first} to {last} are missing before byte {at_byte}")
            }
        }
    }
}

/// Appends `record` with the given `index` to `bytes`. Panics if the record is longer than
/// [`RECORD_BYTES_MAX`].
pub fn encode(index: Index, record: &[u8], bytes: &mut Vec<u8>) {
    assert!(record.len() <= RECORD_BYTES_MAX, "callers check the length");
    let length = u32::try_from(record.len()).expect("far below 4 GiB");
    let mut body = Vec::with_capacity(HEADER_BYTES + record.len());
    body.extend_from_slice(&[0; CHECKSUM_BYTES]);
    body.extend_from_slice(&length.to_le_bytes());
    body.extend_from_slice(&index.0.to_le_bytes());
    body.extend_from_slice(record);
    let checksum = crc32fast::hash(&body[CHECKSUM_BYTES..]);
    body[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
    bytes.push(DELIMITER);
    stuff(&body, bytes);
    bytes.push(DELIMITER);
}

/// Scans the bytes of a whole log for records and damage.
pub fn scan(bytes: &[u8]) -> Scan {
    let mut scanner = Scanner { scan: Scan { next: Index(1), ..Scan::default() }, run: None };
    let mut at = 0;
    while at < bytes.len() {
        if bytes[at] == DELIMITER {
            at += 1;
            continue;
        }
        let Some(length) = memchr(DELIMITER, &bytes[at..]) else { break };
        scanner.read_body(at, &bytes[at..at + length]);
        // The closing delimiter belongs to the record.
        at += length + 1;
        scanner.scan.kept_bytes = at;
    }
    let opened = bytes.get(..at).is_some_and(|before| before.last() == Some(&DELIMITER));
    if at < bytes.len() && !(opened && is_torn(&bytes[at..])) {
        scanner.unreadable(at, bytes.len() - at);
        scanner.scan.kept_bytes = bytes.len();
    }
    scanner.finish(bytes.len())
}

/// The state of a scan in progress.
struct Scanner {
    scan: Scan,
    /// The unreadable bytes since the last intact record, and the number of records that they appear to
    /// contain.
    run: Option<(Damage, u64)>,
}

impl Scanner {
    /// Handles a body that has a closing delimiter.
    fn read_body(&mut self, at_byte: usize, stuffed: &[u8]) {
        let Some((index, record)) = read(stuffed) else {
            self.unreadable(at_byte, stuffed.len());
            return;
        };
        let expected = self.scan.next;
        self.end_run();
        if index < expected {
            let fault = Fault::OutOfOrder { index };
            self.scan.damaged.push(Damage { at_byte, bytes: stuffed.len(), fault });
            return;
        }
        if index > expected {
            let fault = Fault::Missing { first: expected, last: Index(index.0 - 1) };
            self.scan.damaged.push(Damage { at_byte, bytes: 0, fault });
        }
        self.scan.next = Index(index.0 + 1);
        self.scan.records.push((index, record));
    }

    fn unreadable(&mut self, at_byte: usize, bytes: usize) {
        match &mut self.run {
            Some((damage, frames)) => {
                damage.bytes = at_byte + bytes - damage.at_byte;
                *frames += 1;
            }
            None => self.run = Some((Damage { at_byte, bytes, fault: Fault::Unreadable }, 1)),
        }
    }

    /// Ends the current run of unreadable bytes, and returns the number of records that it appears to
    /// contain.
    fn end_run(&mut self) -> u64 {
        let Some((damage, frames)) = self.run.take() else { return 0 };
        self.scan.damaged.push(damage);
        frames
    }

    fn finish(mut self, len: usize) -> Scan {
        let frames = self.end_run();
        self.scan.next = Index(self.scan.next.0 + frames);
        self.scan.torn_bytes = len - self.scan.kept_bytes;
        self.scan
    }
}

/// Decodes the record in a stuffed body, if it is intact.
fn read(stuffed: &[u8]) -> Option<(Index, Vec<u8>)> {
    let (mut body, whole) = unstuff(stuffed);
    let header = Header::of(&body)?;
    let record_bytes = body.len() - HEADER_BYTES;
    let intact = whole && record_bytes <= RECORD_BYTES_MAX && header.matches(&body);
    body.drain(..HEADER_BYTES);
    intact.then_some((header.index, body))
}

/// Whether a body without a closing delimiter is a torn write, that is, an intact prefix of a record.
fn is_torn(stuffed: &[u8]) -> bool {
    let (body, _) = unstuff(stuffed);
    match Header::of(&body) {
        None => true,
        Some(header) if header.length > RECORD_BYTES_MAX => false,
        Some(header) if body.len() < HEADER_BYTES + header.length => true,
        // The body is complete, so at most the delimiter and the code byte of a final empty COBS group are
        // missing.
        Some(header) => header.matches(&body),
    }
}

/// The fields that precede a record.
struct Header {
    checksum: u32,
    length: usize,
    index: Index,
}

impl Header {
    fn of(body: &[u8]) -> Option<Self> {
        let (checksum, rest) = body.split_first_chunk::<CHECKSUM_BYTES>()?;
        let (length, rest) = rest.split_first_chunk::<4>()?;
        let (index, _) = rest.split_first_chunk::<8>()?;
        Some(Self {
            checksum: u32::from_le_bytes(*checksum),
            length: usize::try_from(u32::from_le_bytes(*length)).ok()?,
            index: Index(u64::from_le_bytes(*index)),
        })
    }

    /// Whether `body`, which starts with these fields, is an intact record.
    fn matches(&self, body: &[u8]) -> bool {
        self.length == body.len() - HEADER_BYTES
            && self.index.0 <= INDEX_MAX
            && self.checksum == crc32fast::hash(&body[CHECKSUM_BYTES..])
    }
}

/// The delimiter before and after each record. It never occurs inside a record.
const DELIMITER: u8 = 0;
const CHECKSUM_BYTES: usize = 4;
/// The largest valid index. No log comes near it, and sums of valid indexes cannot overflow.
const INDEX_MAX: u64 = u64::MAX / 2;
/// The size of the checksum, length and index.
const HEADER_BYTES: usize = CHECKSUM_BYTES + 4 + 8;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Records = Vec<(Index, Vec<u8>)>;

    /// Encodes these records as a log. Also returns the numbered records and the end offset of each.
    fn log(records: &[Vec<u8>]) -> (Vec<u8>, Records, Vec<usize>) {
        let (mut bytes, mut ends) = (Vec::new(), Vec::new());
        let numbered: Records = (1..).map(Index).zip(records.iter().cloned()).collect();
        for (index, record) in &numbered {
            encode(*index, record, &mut bytes);
            ends.push(bytes.len());
        }
        (bytes, numbered, ends)
    }

    fn small() -> Vec<Vec<u8>> {
        vec![b"put a 1".to_vec(), Vec::new(), vec![0, 0, 7], vec![5; 300], b"last".to_vec()]
    }

    /// Checks a corrupted log: no record is invented, all intact records are found, and the damage is
    /// reported.
    fn check_damaged(bytes: &[u8], records: &Records, lost: &[usize]) -> Result<(), TestCaseError> {
        let scan = scan(bytes);
        let kept: Records = records
            .iter()
            .enumerate()
            .filter(|(position, _)| !lost.contains(position))
            .map(|(_, r)| r.clone())
            .collect();
        prop_assert_eq!(&scan.records, &kept);
        prop_assert!(!scan.damaged.is_empty());
        prop_assert!(records.iter().all(|(index, _)| *index < scan.next));
        prop_assert_eq!(scan.torn_bytes, 0);
        Ok(())
    }

    #[test]
    fn a_truncated_log_keeps_its_complete_records_and_is_not_damaged() {
        // The last record ends exactly at the end of a COBS group.
        let (bytes, records, ends) = log(&[small(), vec![vec![6; 254]]].concat());
        for cut in 0..=bytes.len() {
            let scan = scan(&bytes[..cut]);
            let whole = ends.iter().filter(|end| **end <= cut).count();
            assert_eq!(scan.records, records[..whole], "cut at {cut}");
            assert_eq!(scan.kept_bytes, if whole == 0 { 0 } else { ends[whole - 1] });
            assert_eq!(scan.torn_bytes, cut - scan.kept_bytes);
            assert_eq!((scan.damaged, scan.next), (Vec::new(), Index(whole as u64 + 1)));
        }
    }

    #[test]
    fn each_flipped_bit_loses_only_its_own_record() {
        let (bytes, records, ends) = log(&small());
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut flipped = bytes.clone();
                flipped[at] ^= 1 << bit;
                let hit = ends.iter().filter(|end| **end <= at).count();
                check_damaged(&flipped, &records, &[hit])
                    .unwrap_or_else(|e| panic!("bit {bit} of {at}: {e}"));
            }
        }
    }

    #[test]
    fn a_log_continues_after_damage_and_reports_it_again() {
        let (mut bytes, records, ends) = log(&small());
        bytes[ends[3] + 6] ^= 0x40;
        let before = scan(&bytes);
        assert_eq!(before.damaged.len(), 1);
        encode(before.next, b"new", &mut bytes);
        let after = scan(&bytes);
        assert_eq!(after.records[..4], records[..4]);
        assert_eq!(after.records[4..], [(Index(6), b"new".to_vec())]);
        let missing = Fault::Missing { first: Index(5), last: Index(5) };
        let reported: Vec<Fault> = after.damaged.iter().map(|damage| damage.fault).collect();
        assert_eq!(reported, [Fault::Unreadable, missing]);
    }

    #[test]
    fn a_log_inside_a_record_is_never_parsed_as_records() {
        let (inner, _, _) = log(&[b"never proposed".to_vec()]);
        let (bytes, records, _) = log(&[b"one".to_vec(), inner, b"three".to_vec()]);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 0x10;
            assert!(scan(&flipped).records.iter().all(|record| records.contains(record)), "byte {at}");
        }
    }

    #[test]
    fn missing_and_repeated_records_are_reported() {
        let (bytes, records, ends) = log(&small());
        let without_second = [&bytes[..ends[0]], &bytes[ends[1]..]].concat();
        let found = scan(&without_second);
        let fault = Fault::Missing { first: Index(2), last: Index(2) };
        assert_eq!(found.damaged.iter().map(|damage| damage.fault).collect::<Vec<_>>(), [fault]);
        assert_eq!(found.records.len(), 4);

        let repeated = [&bytes[..], &bytes[..ends[0]]].concat();
        let found = scan(&repeated);
        assert_eq!(found.records, records);
        assert_eq!(found.damaged[0].fault, Fault::OutOfOrder { index: Index(1) });
        assert_eq!(
            found.damaged[0].to_string(),
            format!("record 1 at byte {} is out of order", bytes.len() + 1)
        );
    }

    #[test]
    fn unwritten_space_is_a_torn_tail() {
        let (mut bytes, records, ends) = log(&small());
        bytes.resize(bytes.len() + 4096, 0);
        let found = scan(&bytes);
        assert_eq!((found.records, found.damaged), (records, Vec::new()));
        assert_eq!((found.kept_bytes, found.torn_bytes), (ends[4], 4096));
    }

    fn any_records() -> impl Strategy<Value = Vec<Vec<u8>>> {
        let byte = prop_oneof![Just(0u8), any::<u8>()];
        prop::collection::vec(prop::collection::vec(byte, 0..600), 1..6)
    }

    proptest! {
        #[test]
        fn records_round_trip(records in any_records()) {
            let (bytes, numbered, _) = log(&records);
            let found = scan(&bytes);
            prop_assert_eq!(found.records, numbered);
            prop_assert_eq!((found.kept_bytes, found.torn_bytes, found.damaged), (bytes.len(), 0, vec![]));
        }

        #[test]
        fn a_corrupted_range_loses_only_the_records_that_it_touches(
            records in any_records(), noise in prop::collection::vec(any::<u8>(), 1..200), position: prop::sample::Index,
        ) {
            let (mut bytes, numbered, ends) = log(&records);
            let at = position.index(bytes.len());
            let upto = bytes.len().min(at + noise.len());
            let mut touched = Vec::new();
            for (byte, noise) in bytes[at..upto].iter_mut().zip(&noise) {
                *byte = *noise;
            }
            let (original, _, _) = log(&records);
            for (byte, (new, old)) in bytes.iter().zip(&original).enumerate() {
                if new != old {
                    touched.push(ends.iter().filter(|end| **end <= byte).count());
                }
            }
            let found = scan(&bytes);
            for (position, record) in numbered.iter().enumerate() {
                prop_assert_eq!(found.records.contains(record), !touched.contains(&position));
            }
            prop_assert_eq!(found.records.len(), found.records.iter().filter(|r| numbered.contains(r)).count());
        }

        #[test]
        fn any_bytes_are_scanned_without_a_panic(bytes: Vec<u8>) {
            let found = scan(&bytes);
            prop_assert_eq!(found.kept_bytes + found.torn_bytes, bytes.len());
        }

        #[test]
        fn rescanning_the_kept_prefix_gives_the_same_result(
            records in any_records(), noise: Vec<u8>, position: prop::sample::Index,
        ) {
            let (mut bytes, _, _) = log(&records);
            let at = position.index(bytes.len());
            bytes.splice(at..at, noise);
            let found = scan(&bytes);
            let again = scan(&bytes[..found.kept_bytes]);
            prop_assert_eq!(again.torn_bytes, 0);
            prop_assert_eq!((again.records, again.damaged, again.next), (found.records, found.damaged, found.next));
        }
    }
}
