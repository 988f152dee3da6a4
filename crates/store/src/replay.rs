//! Reconstructs a log from its items, read from all segments in order: when a server starts, and during an
//! inspection.
//!
//! **Losses** are computed, not guessed. Items are numbered, and each holds the index of the next entry at its time.
//! Assume that `lost` sequence numbers are missing between two intact items, and that the next index has grown by
//! `grown` between them:
//! - If both numbers are equal, each lost item was an entry, and its index is known.
//! - If one item is lost and the index has not grown, the item was a state. If the index has shrunk, it was a
//!   truncation.
//! - Otherwise at most `lost - 1` entries were written behind a truncation. That many entries before the next index
//!   may have been replaced, and count as lost, too. No entry before them can have changed.
//!
//! Only damage at the end, with no intact item behind it, cannot be resolved. Then the log is suspect.

use std::fmt;

use ovid_agent::Index;

use super::item::{self, Decoded, Header, Item, ItemKind};
use super::map::{Map, Place};

/// A damaged place in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    /// The number of the segment.
    pub(super) segment: u64,
    /// Its offset in the segment, in bytes.
    pub(super) at_byte: u64,
    /// Its length in bytes; zero if something is missing there.
    pub(super) bytes: u64,
    /// The kind of damage.
    pub(super) what: Wrong,
}

/// The kinds of damage in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wrong {
    /// These bytes are not an item: they, or the delimiters around them, have changed.
    Unreadable,
    /// An intact item that does not belong there.
    OutOfPlace,
    /// This many segments before this one are missing.
    SegmentsMissing(u64),
    /// This many items are missing before this one, among them the entries from the first to the last, if any.
    ItemsMissing(u64, Option<(Index, Index)>),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { segment, at_byte, bytes, what } = self;
        match what {
            Wrong::Unreadable => {
                write!(f, "{bytes} bytes from byte {at_byte} of segment {segment} on are unreadable")
            }
            Wrong::OutOfPlace => {
                write!(f, "the item at byte {at_byte} of segment {segment} does not belong there")
            }
            Wrong::SegmentsMissing(1) => write!(f, "the segment before segment {segment} is missing"),
            Wrong::SegmentsMissing(count) => {
                write!(f, "{count} segments before segment {segment} are missing")
            }
            Wrong::ItemsMissing(count, None) => {
                write!(
                    f,
                    "{count} items are missing before byte {at_byte} of segment {segment}, none of them an entry"
                )
            }
            Wrong::ItemsMissing(count, Some((first, last))) => {
                write!(f, "{count} items are missing before byte {at_byte} of segment {segment}; ")?;
                write!(f, "entries {first} to {last} are lost")
            }
        }
    }
}

/// The end of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tail {
    /// An intact item, or nothing. New items can be appended.
    Sound,
    /// An item of this many bytes that was not written to its end. It was never acknowledged as durable.
    Torn(u64),
    /// Unreadable bytes.
    Damaged,
}

/// The state of the log as of the items read so far.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(super) struct Replay {
    pub(super) map: Map,
    /// The sequence number of the last item.
    pub(super) seq: u64,
    pub(super) installs: u64,
    /// The version of the state beside the log.
    pub(super) version: u64,
    pub(super) state: Vec<u8>,
    /// Whether a newer state may have been lost.
    pub(super) state_unsure: bool,
    /// Whether entries may be lost without it being known which.
    pub(super) suspect: bool,
    pub(super) faults: Vec<Fault>,
    /// The segment that is being read; 0 before the first one.
    segment: u64,
    /// Whether the expected sequence number is known.
    counting: bool,
    /// Whether no intact item of the segment has been read yet.
    header_due: bool,
    /// How many segment headers are missing since the last intact item.
    headers_lost: u64,
    /// The unreadable bytes since the last intact item in this segment.
    run: Option<Run>,
    /// How many frames were unreadable since the last intact item, in all segments.
    frames_lost: u64,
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
    /// Starts a segment. Its number has to be greater than those before.
    pub(super) fn begin(&mut self, number: u64) {
        self.end_run();
        self.headers_lost += u64::from(self.header_due);
        if self.segment == 0 {
            // The first segment begins with the first item of the log. For a later one the sequence number is in its
            // header.
            self.counting = number == 1;
        } else if number > self.segment + 1 {
            let missing = number - self.segment - 1;
            self.headers_lost += missing;
            self.faults.push(Fault {
                segment: number,
                at_byte: 0,
                bytes: 0,
                what: Wrong::SegmentsMissing(missing),
            });
        }
        (self.segment, self.header_due) = (number, true);
    }

    /// Reads the next frame of the segment, at the offset `at_byte`. Returns false for the beginning of an unfinished
    /// item.
    pub(super) fn read_frame(&mut self, at_byte: u64, stuffed: &[u8]) -> bool {
        let mut plain = std::mem::take(&mut self.plain);
        let found = item::decode(stuffed, &mut plain);
        match found {
            Decoded::Item(item) => self.item(at_byte, stuffed.len() as u64, &item),
            Decoded::Torn => self.unreadable(at_byte, stuffed.len() as u64, true),
            Decoded::Unreadable => self.unreadable(at_byte, stuffed.len() as u64, false),
        }
        let torn = matches!(found, Decoded::Torn);
        self.plain = plain;
        !torn
    }

    /// Ends the log after all segments have been read. New items continue from the resulting state.
    pub(super) fn finish(&mut self) -> Tail {
        let run = self.run;
        let torn = run.filter(|run| run.torn && run.frames == 1 && self.frames_lost == 1);
        if let Some(run) = torn.filter(|_| !self.header_due && self.headers_lost == 0) {
            return Tail::Torn(run.upto_byte - run.from_byte);
        }
        self.end_run();
        let headers = self.headers_lost + u64::from(self.header_due);
        if headers == 0 && self.frames_lost == 0 {
            return Tail::Sound;
        }
        // New items continue behind the lost ones, so a later reader comes to the same result.
        let entries = self.frames_lost.saturating_sub(headers);
        self.map.lose_until(Index(self.map.next().0 + entries));
        self.seq += entries + headers;
        (self.suspect, self.state_unsure) = (true, true);
        Tail::Damaged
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
            let what = Wrong::Unreadable;
            self.faults.push(Fault { segment: self.segment, at_byte: from_byte, bytes, what });
        }
    }

    fn item(&mut self, at_byte: u64, bytes: u64, item: &Item<'_>) {
        let place = Place { segment: self.segment, at_byte };
        if self.counting && item.seq <= self.seq {
            self.faults.push(Fault { segment: self.segment, at_byte, bytes, what: Wrong::OutOfPlace });
            return;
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
            self.fill_gap(place, lost, item.next);
        }
        (self.seq, self.headers_lost, self.frames_lost) = (item.seq, 0, 0);
        self.take(place, item, header);
    }

    fn take(&mut self, place: Place, item: &Item<'_>, header: Option<Header<'_>>) {
        match item.kind {
            ItemKind::Entry { term, .. } => self.map.append(term, place),
            ItemKind::Truncate { from } => {
                self.map.truncate(from);
                self.suspect = false;
            }
            ItemKind::State { version, state } => self.set_state(version, state),
            ItemKind::Segment(_) => {
                let Some(header) = header else {
                    let what = Wrong::OutOfPlace;
                    self.faults.push(Fault {
                        segment: place.segment,
                        at_byte: place.at_byte,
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

    /// Works out which entries were among `lost` items, none of them a header, before the item at `place`. At that
    /// item `next` was the next index.
    fn fill_gap(&mut self, place: Place, lost: u64, next: Index) {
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
            // More entries than items are missing: the log was restarted in between, at an unknown index.
            self.suspect |= next.0 > before.0 + lost;
        }
        self.map.require_point();
        let what = Wrong::ItemsMissing(lost, entries);
        self.faults.push(Fault { segment: place.segment, at_byte: place.at_byte, bytes: 0, what });
    }
}
