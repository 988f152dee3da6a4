//! Reconstructs a log by replaying the [items](crate::item) of all segments in order. Used at startup and for
//! inspection.
//!
//! **Lost entries** are computed, not guessed. Each item has a sequence number, and also stores the log's
//! next index at the time it was written. Suppose that `lost` sequence numbers are missing between two intact
//! items, and that the next index has grown by `grown` between them:
//! - If `lost` equals `grown`, each lost item was an entry, and its index is known.
//! - If one item is lost and the index is unchanged, that item was a hard state (Raft's term and vote). If
//!   one item is lost and the index has decreased, it was a truncation.
//! - Otherwise, the lost items may have been a truncation followed by up to `lost - 1` new entries. The last
//!   `lost - 1` entries before the next index may therefore have been replaced, so they count as lost too.
//!   Earlier entries cannot have changed.
//!
//! This computation fails only for damage at the end of the log, which has no intact item after it. The log
//! is then marked as suspect, which means that entries with unknown indexes may have been lost.
//!
//! A segment's header says where the log ended when the segment was begun. If a lost end is put back later,
//! the header therefore supersedes it, and the writes that were acknowledged since are kept.

use std::{fmt, io};

use ovid_agent::{Index, unknown_data};

use super::item::{self, Decoded, Header, Item, ItemKind};
use super::segments::{End, ZEROS_BETWEEN_ITEMS};
use super::sparse_index::{Location, SparseIndex};

/// A damaged region of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    /// The segment number.
    pub(super) segment: u64,
    /// The region's byte offset within the segment.
    pub(super) at_byte: u64,
    /// The region's length in bytes, or zero if something is missing at this offset.
    pub(super) bytes: u64,
    /// The kind of damage.
    pub(super) what: FaultKind,
}

/// The kinds of damage in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultKind {
    /// These bytes are not a valid item, because they or their delimiters are corrupted.
    Unreadable,
    /// An intact item that does not belong at this location.
    OutOfPlace,
    /// The items before this segment go beyond the point at which it continues the log.
    Superseded,
    /// The log once continued after this offset.
    EndMissing,
    /// The log may have continued after this offset, because the record of its end is lost.
    EndUnknown,
    /// This many segments are missing before this one.
    SegmentsMissing(u64),
    /// This many items are missing before this one. The second field is the inclusive index range of the
    /// entries among them, if any.
    ItemsMissing(u64, Option<(Index, Index)>),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { segment, at_byte, bytes, what } = self;
        match what {
            FaultKind::Unreadable => {
                write!(f, "{bytes} bytes from byte {at_byte} of segment {segment} are unreadable")
            }
            FaultKind::OutOfPlace => {
                write!(f, "the item at byte {at_byte} of segment {segment} does not belong there")
            }
            FaultKind::Superseded => {
                write!(
                    f,
                    "the last items before segment {segment} are ignored: the log continued without them"
                )
            }
            FaultKind::EndMissing => write!(f, "the log is cut off at byte {at_byte} of segment {segment}"),
            FaultKind::EndUnknown => write!(
                f,
                "the file `durable` is damaged or missing, so the log may be cut off at byte {at_byte} of \
                 segment {segment}"
            ),
            FaultKind::SegmentsMissing(1) => write!(f, "the segment before segment {segment} is missing"),
            FaultKind::SegmentsMissing(count) => {
                write!(f, "{count} segments before segment {segment} are missing")
            }
            FaultKind::ItemsMissing(count, None) => {
                write!(
                    f,
                    "{count} items are missing before byte {at_byte} of segment {segment}, none of them an entry"
                )
            }
            FaultKind::ItemsMissing(count, Some((first, last))) => {
                write!(f, "{count} items are missing before byte {at_byte} of segment {segment}; ")?;
                write!(f, "entries {first} to {last} are lost")
            }
        }
    }
}

/// The condition of the end of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tail {
    /// The log is empty or ends with an intact item, so new items can be appended.
    Intact,
    /// The log ends with a torn write of this many bytes, which was never acknowledged as durable.
    Torn(u64),
    /// The log ends with unreadable bytes, or is cut off.
    Damaged,
}

/// The state of the log as of the items read so far.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Replay {
    pub(super) map: SparseIndex,
    /// The sequence number of the last item.
    pub(super) seq: u64,
    pub(super) installs: u64,
    /// The version of the hard state.
    pub(super) version: u64,
    pub(super) state: Vec<u8>,
    /// Whether a hard state newer than `state` may have been lost.
    pub(super) state_unsure: bool,
    /// Whether entries with unknown indexes may have been lost.
    pub(super) suspect: bool,
    pub(super) faults: Vec<Fault>,
    /// The offset after the current segment's last frame.
    pub(super) frames_end: u64,
    /// How far the log is recorded to be durable.
    pub(super) durable_end: Option<End>,
    /// The next index after the item that ends at `durable_end`, if that item is intact.
    next_at_durable_end: Option<Index>,
    /// The number of the current segment, or 0 before the first one.
    segment: u64,
    /// Whether the expected sequence number is known.
    counting: bool,
    /// Whether no intact item of the current segment has been read yet.
    header_due: bool,
    /// The number of segment headers lost since the last intact item.
    headers_lost: u64,
    /// The unreadable bytes since the last intact item in this segment.
    run: Option<Run>,
    /// The number of unreadable frames since the last intact item, across segments.
    frames_lost: u64,
    /// The sequence number and the first removed entry of each truncation.
    truncations: Vec<(u64, Index)>,
    /// A buffer for one decoded item.
    plain: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct Run {
    from_byte: u64,
    upto_byte: u64,
    frames: u64,
    torn: bool,
}

impl Replay {
    /// Starts the next segment. Segment numbers must increase.
    pub(super) fn begin(&mut self, number: u64) {
        self.end_run();
        self.headers_lost += u64::from(self.header_due);
        if self.segment == 0 {
            // Segment 1 starts with the log's first item. If replay starts at a later segment, the sequence
            // number comes from its header.
            self.counting = number == 1;
        } else if number > self.segment + 1 {
            let missing = number - self.segment - 1;
            self.headers_lost += missing;
            self.faults.push(Fault {
                segment: number,
                at_byte: 0,
                bytes: 0,
                what: FaultKind::SegmentsMissing(missing),
            });
        }
        (self.segment, self.header_due, self.frames_end) = (number, true, 0);
    }

    /// Processes the segment's next frame, which is at offset `at_byte`. Returns false if the frame is a torn
    /// write. Fails if the frame has a later format.
    pub(super) fn read_frame(&mut self, at_byte: u64, stuffed: &[u8]) -> io::Result<bool> {
        self.frames_end = at_byte + stuffed.len() as u64;
        let mut plain = std::mem::take(&mut self.plain);
        let found = item::decode(stuffed, &mut plain);
        match found {
            Decoded::Item(item) => self.item(at_byte, stuffed.len() as u64, &item),
            Decoded::Unknown => {
                let what = format_args!("the format of the item at byte {at_byte}");
                return Err(io::Error::new(io::ErrorKind::Unsupported, unknown_data::error(what)));
            }
            Decoded::Torn => self.unreadable(at_byte, stuffed.len() as u64, true),
            Decoded::Unreadable => self.unreadable(at_byte, stuffed.len() as u64, false),
        }
        let torn = matches!(found, Decoded::Torn);
        self.plain = plain;
        Ok(!torn)
    }

    /// Finishes the replay after the last segment. New items continue from the resulting state.
    /// `cut` says where that segment ends, if the log was or may have been longer.
    pub(super) fn finish(&mut self, cut: Option<(u64, FaultKind)>) -> Tail {
        let run = self.run.filter(|_| cut.is_none());
        let torn = run.filter(|run| run.torn && run.frames == 1 && self.frames_lost == 1);
        if let Some(run) = torn.filter(|_| !self.header_due && self.headers_lost == 0) {
            return Tail::Torn(run.upto_byte - run.from_byte);
        }
        self.end_run();
        let headers = self.headers_lost + u64::from(self.header_due);
        if let Some((at_byte, what)) = cut {
            self.faults.push(Fault { segment: self.segment, at_byte, bytes: 0, what });
        } else if headers == 0 && self.frames_lost == 0 {
            return Tail::Intact;
        }
        // Number new items after the lost ones, so that a later replay reaches the same result.
        let entries = self.frames_lost.saturating_sub(headers);
        self.map.lose_until(Index(self.map.next().0 + entries));
        self.seq += entries + headers;
        (self.suspect, self.state_unsure) = (true, true);
        Tail::Damaged
    }

    /// After the replay, returns the first entry after the durable end, if unreadable or missing items follow
    /// that end in the last segment, and the segment is not cut off.
    pub(super) fn unsynced_from(&self) -> Option<Index> {
        let end = self.durable_end.filter(|end| end.segment == self.segment)?;
        let faults = self.faults.iter().filter(|fault| fault.segment == end.segment);
        let mut later = faults.filter(|fault| fault.at_byte >= end.len).peekable();
        later.peek()?;
        let is_hole = later.all(|it| matches!(it.what, FaultKind::Unreadable | FaultKind::ItemsMissing(..)));
        self.next_at_durable_end.filter(|_| is_hole)
    }

    fn unreadable(&mut self, at_byte: u64, bytes: u64, torn: bool) {
        self.frames_lost += 1;
        let run = self.run.get_or_insert(Run { from_byte: at_byte, upto_byte: at_byte, frames: 0, torn });
        run.upto_byte = at_byte + bytes;
        run.frames += 1;
    }

    fn end_run(&mut self) {
        if let Some(Run { from_byte, upto_byte, .. }) = self.run.take() {
            let bytes = upto_byte - from_byte;
            let what = FaultKind::Unreadable;
            self.faults.push(Fault { segment: self.segment, at_byte: from_byte, bytes, what });
        }
    }

    fn item(&mut self, at_byte: u64, bytes: u64, item: &Item<'_>) {
        let location = Location { segment: self.segment, at_byte };
        if self.counting && item.seq <= self.seq {
            let is_own_header = self.header_due
                && matches!(item.kind, ItemKind::Segment(header) if header.number == self.segment);
            let what = if is_own_header { FaultKind::Superseded } else { FaultKind::OutOfPlace };
            self.faults.push(Fault { segment: self.segment, at_byte, bytes, what });
            if !is_own_header {
                return;
            }
            self.rewind(item);
        }
        self.end_run();
        let header = match item.kind {
            ItemKind::Segment(header) if self.header_due => Some(header),
            _ => None,
        };
        self.headers_lost += u64::from(self.header_due && header.is_none());
        self.header_due = false;
        if !self.counting {
            self.counting = true;
            self.map.restart(item.next);
            self.state_unsure = header.is_none();
        } else if header.is_none_or(|header| !header.restart) {
            let lost = (item.seq - self.seq - 1).saturating_sub(self.headers_lost);
            self.fill_gap(location, lost, item.next);
        }
        (self.seq, self.headers_lost, self.frames_lost) = (item.seq, 0, 0);
        self.take(location, item, header);
        let ends = at_byte + bytes..=at_byte + bytes + ZEROS_BETWEEN_ITEMS;
        if self.durable_end.is_some_and(|end| end.segment == self.segment && ends.contains(&end.len)) {
            self.next_at_durable_end = Some(self.map.next());
        }
    }

    /// Undoes the items that `header` supersedes. The entries that they have truncated count as lost.
    fn rewind(&mut self, header: &Item<'_>) {
        let undone = self.truncations.extract_if(.., |(seq, _)| *seq >= header.seq);
        self.map.truncate(undone.map(|(_, from)| from).fold(header.next.min(self.map.next()), Index::min));
        self.map.lose_until(header.next);
        self.map.require_point();
        self.seq = header.seq - 1;
    }

    fn take(&mut self, location: Location, item: &Item<'_>, header: Option<Header<'_>>) {
        match item.kind {
            ItemKind::Entry { term, .. } => self.map.append(term, location),
            ItemKind::Truncate { from } => {
                self.map.truncate(from);
                self.truncations.push((item.seq, from));
                self.suspect = false;
            }
            ItemKind::State { version, state } => self.set_state(version, state),
            ItemKind::Segment(_) => {
                let Some(header) = header else {
                    let what = FaultKind::OutOfPlace;
                    self.faults.push(Fault {
                        segment: location.segment,
                        at_byte: location.at_byte,
                        bytes: 0,
                        what,
                    });
                    return;
                };
                if header.restart {
                    self.map.restart(item.next);
                    self.suspect = false;
                }
                self.suspect |= header.suspect;
                self.installs = header.installs;
                self.set_state(header.version, header.state);
                self.state_unsure = header.unsure;
            }
        }
    }

    fn set_state(&mut self, version: u64, state: &[u8]) {
        self.version = version;
        self.state.clear();
        self.state.extend_from_slice(state);
        self.state_unsure = false;
    }

    /// Determines which entries were among the `lost` non-header items that precede the item at `location`.
    /// `next` is the next index recorded in that item.
    fn fill_gap(&mut self, location: Location, lost: u64, next: Index) {
        let before = self.map.next();
        if lost == 0 && next == before {
            return;
        }
        let mut entries = None;
        if next.0.checked_sub(before.0) == Some(lost) {
            entries = Some((before, Index(next.0 - 1)));
            self.map.lose_until(next);
        } else if lost == 1 && next < before {
            self.map.truncate(next);
        } else {
            self.state_unsure = true;
            if next < before {
                self.map.truncate(next);
            }
            let doubtful = Index(next.0.saturating_sub(lost.saturating_sub(1)).max(self.map.first().0));
            self.map.lose_until(next);
            if doubtful < next && lost > 1 {
                entries = Some((doubtful, Index(next.0 - 1)));
                self.map.damage(doubtful, Index(next.0 - 1));
            }
            // If more entries than items are missing, a snapshot must have been installed within the gap,
            // which reset the log to an unknown index.
            self.suspect |= next.0 > before.0 + lost;
        }
        self.map.require_point();
        let what = FaultKind::ItemsMissing(lost, entries);
        self.faults.push(Fault { segment: location.segment, at_byte: location.at_byte, bytes: 0, what });
    }
}
