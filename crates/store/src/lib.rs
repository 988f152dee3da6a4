//! Durable logs: records with checksums, and the rows that result from applying them.
//!
//! A [`LogStore`] is the disk of one log, either an agent's own log or one member's copy of a replicated log. It has
//! three parts: the entries, in segments that can be truncated at the end and compacted at the front; the *state*, a
//! few bytes beside the log, in which a Raft member keeps its term and vote; and the *rows*, a key-value database of
//! what the applied entries have produced.
//!
//! In an older format the log of an agent was one file of records ([`encode`], [`scan`]).
//! [`LogStore::open_importing_old_log`] imports such a file. The simulated world keeps its logs in that format in memory,
//! where it tears and damages them.
//!
//! This module knows bytes and files. It knows no agent, no protocol and no thread; a server calls it from its disk
//! thread.
//!
//! **Invariants.**
//! - An appended record is found again unchanged for as long as its own bytes are intact.
//! - The tail of a write that a crash interrupted is recognised and cut off. It was never acknowledged as durable.
//! - A record whose bytes have changed is never returned. It is reported with its place and stays in the file for
//!   inspection. The records before and behind it are found.
//! - Truncated entries never come back. A truncation is an item of the log itself, and items are numbered, so a lost
//!   one is noticed.
//! - Any bytes can be read without a panic.
//!
//! One loss cannot be detected: whole records that are missing at the end, or whose bytes have all become zeros
//! there, since no later item reveals them.

mod deprecated;
mod error;
mod files;
mod frames;
mod import;
mod inspect;
mod item;
mod log_store;
mod map;
mod overlay;
mod record;
mod replay;
mod rows;
mod segments;
mod slots;
mod stopped;
mod stuffing;
#[cfg(test)]
mod testing;

pub use self::error::StoreError;
pub use self::files::{Files, Folder, make_folder};
pub use self::inspect::{Inspection, RowsView, SegmentView, SlotView, StateView, TermRun};
pub use self::item::STATE_BYTES_MAX;
pub use self::log_store::{LogStore, Opened};
pub use self::record::{Damage, Fault, RECORD_BYTES_MAX, Scan, encode, scan};
pub use self::stopped::StoppedStore;
