//! Backups of logs in S3-compatible object storage or in a folder. The leader of a log uploads its committed
//! entries, each with its commit time, and periodically uploads a snapshot of the rows (the service's
//! key-value pairs). A snapshot and the entries after it allow point-in-time recovery.
//!
//! This module deals only with objects and log storage. The caller passes in the time. All calls block, so
//! `reactor` runs them on separate threads.
//!
//! **Histories.** A history is a gapless sequence of entries in which an index always refers to the same
//! entry. A leader continues the newest history if that history's last entries match the leader's log.
//! Otherwise it starts a new history. That happens after a restore, after a start with empty or outdated
//! disks, or if entries are missing from the log or from the backup.
//!
//! ```text
//! <log>/<number>-<identity>/entries/<last>-<first>-<time of last entry>
//!                          /rows/<index>-<nonce>-<part>
//!                          /snapshots/<index>-<nonce>-<parts>-<time>     written after its rows
//!                          /head                                         how recent the history is
//! ```
//!
//! **Invariants.**
//! - Only committed entries are uploaded, so a deposed leader that still uploads does no harm and no lock is
//!   needed.
//! - An entry's timestamp is never earlier than the moment of its commit, so a restore contains nothing that
//!   happened after the requested time.
//! - An object name always refers to the same entries or rows. Only `head` is mutable.
//! - Each object has a checksum that also covers its name. A restore never skips damaged or missing data.
//! - An upload or deletion may be interrupted after any object. Every restorable point in time stays
//!   restorable until it expires.
//! - A leader adds to a history only while the destination still has the objects that the leader wrote last.
//!   If they are missing, the destination was emptied or replaced, and the leader selects a history again,
//!   unless a [`share`] has been unmounted.
//! - A leader deletes objects only from histories whose folder name carries its own log's `<identity>`.

mod bucket;
mod commit_times;
mod destination;
mod history;
mod objects;
mod protobuf;
mod restore;
mod retention;
pub(crate) mod share;
mod upload;

pub(crate) use self::bucket::Bucket;
pub(crate) use self::commit_times::CommitTimes;
pub(crate) use self::destination::DestinationChanged;
pub use self::history::{History, Moment};
pub use self::objects::LogType;
pub use self::restore::{Restore, Restored, choose};
pub(crate) use self::upload::{Position, Source, Upload, UploadSettings};

#[cfg(test)]
mod tests;
