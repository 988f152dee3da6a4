//! Detects that the destination of a backup has been emptied or replaced. Writes alone do not reveal this.

use anyhow::ensure;
use thiserror::Error;

use super::protobuf::Message;
use super::{Bucket, Moment, objects};

/// The destination was emptied or replaced. After this error, the upload's next step selects a history again.
#[derive(Debug, Error)]
#[error("the destination was emptied or replaced, perhaps by a mount or unmount")]
pub(crate) struct DestinationChanged;

/// Objects that the upload has written or listed. If one of them is missing, the destination has changed.
#[derive(Debug, Default)]
pub(super) struct Witnesses {
    /// The objects written since the last check, preceded by one object that passed that check. This older
    /// object reveals whether the destination changed between the check and the writes.
    names: Vec<String>,
    pub(super) checked: Moment,
}

impl Witnesses {
    /// Replaces all witnesses with `names`, which the caller has just found in a listing.
    pub(super) fn reset(&mut self, names: impl IntoIterator<Item = String>) {
        self.names = names.into_iter().collect();
    }

    /// Encodes and writes an immutable object. Returns its size.
    pub(super) fn put(&mut self, bucket: &Bucket, name: String, body: &impl Message) -> anyhow::Result<u64> {
        let object = objects::encode(&name, body);
        let bytes = object.len() as u64;
        bucket.put(&name, object)?;
        self.names.push(name);
        Ok(bytes)
    }

    /// Stops checking for the objects in `deleted`, which the upload is about to delete, and checks for the
    /// object `older` instead.
    pub(super) fn replace(&mut self, deleted: &[String], older: Option<String>) {
        self.names.retain(|name| !deleted.contains(name));
        self.names.splice(..0, older);
    }

    /// Fails with [`DestinationChanged`] if an object is missing.
    pub(super) fn check(&mut self, bucket: &Bucket, now: Moment) -> anyhow::Result<()> {
        ensure!(!bucket.has_moved() && bucket.has_all(&self.names)?, DestinationChanged);
        self.names.drain(..self.names.len().saturating_sub(1));
        self.checked = now;
        Ok(())
    }
}
