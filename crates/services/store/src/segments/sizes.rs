//! The sizes of a log's segments.

use ovid_agent::Index;

use super::{FileError, Files, Segments};
use crate::capacity::Capacity;

/// The sizes of new segments, in bytes. They grow, so that a short log takes little space and a long log has
/// few files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    /// The size of the first segment.
    pub(crate) first: u64,
    /// The maximum size.
    pub(crate) max: u64,
}

impl<F: Files> Segments<F> {
    /// Returns the size of all segments.
    pub(crate) fn bytes(&self) -> u64 {
        self.all.iter().map(|segment| segment.len).sum()
    }

    /// Returns the entry up to which the log must be compacted to fit into `bytes_max`, or 0 if it fits. The
    /// last segment is never included.
    pub(crate) fn compaction_target(&self, bytes_max: u64) -> Index {
        let (mut bytes, mut upto) = (self.bytes(), Index(0));
        for (segment, next) in self.all.iter().zip(self.all.iter().skip(1)) {
            if bytes <= bytes_max {
                break;
            }
            bytes -= segment.len;
            upto = Index(self.map.first_from(next.number).0 - 1);
        }
        upto
    }

    /// Ends the last segment early if it is larger than `bytes_max`, so that it can be compacted.
    pub(crate) fn end_segment_above(&mut self, bytes_max: u64) -> Result<(), FileError> {
        if self.last().len > bytes_max { self.begin_segment(false, 0) } else { Ok(()) }
    }

    /// Each segment is twice as large as the previous one. Once compaction has begun, a segment is limited to
    /// a quarter of the log's size, because compaction can free only whole segments.
    pub(super) fn next_segment_bytes(&self) -> u64 {
        let Sizes { first, max } = self.sizes;
        let doubled = self.all.back().map_or(first, |last| last.len.saturating_mul(2).max(first));
        let is_compacted = self.all.front().is_some_and(|oldest| oldest.number > 1);
        let share = if is_compacted { first.max(self.bytes() / 4) } else { max };
        doubled.min(share).min(max).min(self.files.capacity().map_or(max, Capacity::segment_bytes_max))
    }
}
