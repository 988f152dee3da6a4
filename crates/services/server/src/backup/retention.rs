//! Deletes the backup objects that are not needed to restore any point in time within the retention period.
//! The `backup` module describes the histories and snapshots that a backup consists of.

use std::collections::BTreeSet;

use super::history::{HistoryId, Snapshot};
use super::{Bucket, History, Moment};

/// Deletes expired objects, but keeps what is needed to restore to `from` or any later time. `current` is the
/// history that the caller is writing. Its newest snapshot must be complete.
pub(super) fn expire(bucket: &Bucket, current: &History, from: Moment) -> anyhow::Result<()> {
    let base =
        current.snapshots.iter().rposition(|snapshot| snapshot.at <= from && current.has_parts(snapshot));
    delete_before(bucket, current, base.unwrap_or(0))?;
    for id in HistoryId::all(bucket)? {
        if id.identity != current.id.identity || id >= current.id {
            continue;
        }
        let older = History::list(bucket, id, true)?;
        // A restore to any time between the end of an older history and the start of the next one uses the
        // older history's final state. So the older history is needed until the current one can restore the
        // time `from`.
        if older.snapshots.is_empty() || base.is_some() && older.until() < from {
            delete_before(bucket, &older, older.snapshots.len())?;
            bucket.delete([id.head()])?;
        }
    }
    Ok(())
}

/// Deletes the first `count` snapshots, then all objects that the remaining snapshots do not need.
fn delete_before(bucket: &Bucket, history: &History, count: usize) -> anyhow::Result<()> {
    let (id, (expired, kept)) = (history.id, history.snapshots.split_at(count));
    bucket.delete(expired.iter().map(|snapshot| id.snapshot(snapshot)))?;
    let needed: BTreeSet<_> = kept.iter().map(Snapshot::key).collect();
    // Keep parts beyond the newest snapshot: another leader may still be uploading them.
    let newest = kept.last().map_or(u64::MAX, |snapshot| snapshot.index);
    let parts = history.parts.iter().filter(|part| part.of.0 <= newest && !needed.contains(&part.of));
    bucket.delete(parts.map(|part| id.part(part.of, part.number)))?;
    let chunks = id.chunks(bucket, None, kept.first().map(|snapshot| snapshot.index))?;
    bucket.delete(chunks.iter().map(|chunk| id.chunk(chunk)))
}
