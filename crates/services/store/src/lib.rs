//! Durable logs: checksummed records, and the snapshot that results from applying them.
//!
//! A [`LogStore`] is the on-disk storage of one log: either an agent's own log, or one member's copy of a
//! replicated log. It has three parts:
//! - The *entries* are stored in segment files. Entries can be removed from the end (truncation) and from the
//!   front (compaction).
//! - The *hard state*, or just *state*, is a few bytes in which a Raft member keeps its term and vote.
//! - The *rows* are a key-value database that holds the snapshot of the applied entries.
//!
//! The module `capacity` describes how a log limits its disk usage.
//!
//! In the legacy format, an agent's log was a single file of records ([`encode`], [`scan`]).
//! [`LogStore::open_importing_old_log`] imports such a file. The simulator keeps its logs in memory in that
//! format, and injects torn writes and corruption there.
//!
//! This crate deals only with bytes and files. It knows nothing about agents or protocols. A server calls it
//! from a disk thread, and the crate itself starts threads only to commit rows in the background.
//!
//! **Invariants.**
//! - An appended record can be read back unchanged as long as its own bytes are intact.
//! - A torn write at the end of the log is detected and truncated. This is safe, because it was never
//!   acknowledged as durable.
//! - A corrupted record is never returned. It is reported with its location and left in the file for
//!   inspection. The records before and after it remain readable.
//! - Truncated entries never reappear. A truncation is written to the log as a marker, and every item in the
//!   log has a sequence number, so a lost marker is detected.
//! - If a log contains an intact item in a newer format, opening it fails. Such an item is therefore never
//!   mistaken for damage and "repaired".
//! - Reading arbitrary bytes never panics.
//!
//! Opening a log verifies all of its files. Zeroed records at the end are detected only as far as the file
//! `durable` covers them. Beyond that, they look as if they had never been written. If that file is itself
//! lost, the log counts as cut off.

mod capacity;
mod copy_on_write;
mod error;
mod files;
mod frames;
mod import;
mod inspect;
mod item;
mod log_store;
mod record;
mod replay;
mod reserve;
mod rows;
mod segments;
mod slots;
mod sparse_index;
mod stopped;
mod stuffing;
#[cfg(test)]
mod testing;

pub use self::capacity::has_room_to_open;
pub use self::error::StoreError;
pub use self::files::{Folder, create_folder};
pub use self::inspect::{Inspection, SegmentView, SlotView};
pub use self::log_store::{LogStore, Notice, Opened};
pub use self::record::{RECORD_BYTES_MAX, encode, scan};
pub use self::reserve::RESERVE;
pub use self::stopped::StoppedStore;
