//! Backups of logs in a store like S3, or in a folder. The leader of a log uploads its committed entries, each with the
//! time of its commit, and now and then a snapshot of the rows. A snapshot and the entries behind it restore any moment.
//!
//! This module knows objects and the disks of logs. It is told the time, and its calls block: `reactor` gives it threads.
//!
//! **Histories.** A history is a run of entries without a gap, in which an index always means the same entry. A leader
//! continues the newest history of its log if that ends with entries which the leader has, too. Otherwise it begins a
//! new one: after a restore, after a start with empty or older disks, or if entries are missing on either side.
//!
//! ```text
//! <log>/<number>-<identity>/entries/<last>-<first>-<time of the last>
//!                          /rows/<index>-<nonce>-<part>
//!                          /snapshots/<index>-<nonce>-<parts>-<time>     written after its rows
//!                          /head                                         until when nothing is missing
//! ```
//!
//! **Invariants.**
//! - Only committed entries are uploaded. So a deposed leader that still uploads does no harm, and no lock is needed.
//! - An entry's time is never before its commit. A restored moment has nothing that happened later.
//! - A name stands for the same entries or rows for good. Only `head` changes.
//! - Each object has a checksum that covers its name. A restore never skips what is damaged or missing.
//! - Uploads and deletions may end after any object. What could be restored and has not expired still can.
//! - A log deletes only from histories with its own identity.

mod bucket;
mod commit_times;
mod history;
mod objects;
mod restore;
mod retention;
mod upload;

pub(crate) use self::bucket::Bucket;
pub(crate) use self::commit_times::CommitTimes;
pub use self::history::{History, Moment};
pub use self::objects::LogType;
pub use self::restore::{Restore, Restored, choose};
pub(crate) use self::upload::{Position, Source, Upload, UploadSettings};

#[cfg(test)]
mod tests;
