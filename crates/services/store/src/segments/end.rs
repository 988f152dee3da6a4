//! Records the number and the length of a log's last segment, which no later sequence number vouches for.
//!
//! The record is the name of an empty file, so it cannot be torn and needs no space. It never claims more
//! than is durable. Versions up to 0.4.0 ignore it, so it may be absent or name an earlier segment.

use super::durable::Recorded;
use super::{FileError, Files, file_error};
use crate::replay::{FaultKind, Replay, Tail};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct End {
    pub(crate) segment: u64,
    pub(crate) len: u64,
}

impl End {
    /// Returns the record among a folder's `names`.
    pub(crate) fn recorded(names: &[String]) -> Option<Self> {
        names.iter().filter_map(|name| Self::parse(name)).max()
    }

    /// Durably replaces the folder's record.
    pub(super) fn record(self, files: &impl Files) -> Result<(), FileError> {
        let name = format!("{PREFIX}{}-{}", self.segment, self.len);
        let mut former = files.list().map_err(file_error("list the files of", "the folder"))?;
        former.retain(|name| Self::parse(name).is_some());
        if former == [name.as_str()] {
            return Ok(());
        }
        // A folder that was copied over another has several records.
        for extra in former.iter().skip(1) {
            files.remove(extra).map_err(file_error("remove", extra))?;
        }
        let done = match former.first() {
            Some(former) => files.rename(former, &name),
            None => files.create(&name).map(drop),
        };
        done.map_err(file_error("create", &name))?;
        files.sync_folder().map_err(file_error("sync", "the folder"))
    }

    /// Finishes the replay of a log that ends here, with `used` bytes of items. Compares it with the
    /// `recorded` end, and with the end that was [`durable`](super::durable).
    pub(crate) fn finish(
        self,
        replay: &mut Replay,
        used: u64,
        recorded: Option<Self>,
        durable: Recorded,
    ) -> Tail {
        let spare_bytes = self.len.saturating_sub(replay.frames_end);
        // Segments are allocated in advance, so even a torn write is followed by a zero.
        let ends_in_item = self.len > 0 && spare_bytes == 0;
        let is_short = recorded.is_some_and(|recorded| {
            self.segment < recorded.segment || self < recorded && spare_bytes <= ZEROS_BETWEEN_ITEMS
        });
        replay.finish(match durable {
            _ if ends_in_item || is_short => Some((self.len, FaultKind::EndMissing)),
            Recorded::At(durable) if (Self { len: used, ..self }) < durable => {
                Some((used, FaultKind::EndMissing))
            }
            Recorded::Lost => Some((used, FaultKind::EndUnknown)),
            Recorded::At(_) | Recorded::Nothing => None,
        })
    }

    fn parse(name: &str) -> Option<Self> {
        let (segment, len) = name.strip_prefix(PREFIX)?.split_once('-')?;
        Some(Self { segment: segment.parse().ok()?, len: len.parse().ok()? })
    }
}

const PREFIX: &str = "end-";
/// A short segment that ends with more zeros than this has lost only unused space.
pub(crate) const ZEROS_BETWEEN_ITEMS: u64 = 2;
