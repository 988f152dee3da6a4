//! The folders that a restore makes.
//!
//! A log is written to `<folder>.restoring`. When all logs are on the disk, each gets a receipt, and then its name. No
//! server starts beside such a folder, so a restore that was killed leaves nothing that could be taken for the data.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use ovid_agent::grid::BoxAddress;
use ovid_log::front::SHARDS_MAX;
use ovid_server::config::{AgentId, Configuration, Entry};
use ovid_server::reactor::check_backup;
use ovid_store::{Folder, LogStore};

/// The folder of one agent's log.
pub(super) struct LogFolder {
    pub(super) path: PathBuf,
    unfinished: PathBuf,
}

/// Fails if the box `on` could not back up its logs, or if a restore of one of them has not ended.
pub(crate) fn check_start(data: &Path, configuration: &Configuration, on: BoxAddress) -> anyhow::Result<()> {
    for (id, entry) in configuration.agents_on(on) {
        if let Some(backup) = entry.backup(id) {
            check_backup(&backup).with_context(|| format!("the backup of {id}"))?;
        }
        let Some(LogFolder { unfinished, .. }) = LogFolder::of(Some(data), configuration, id, entry) else {
            continue;
        };
        ensure!(
            !unfinished.exists(),
            "the restore of {id} has not ended: run `ovid backup restore` again, or remove {} to start without it",
            unfinished.display()
        );
    }
    Ok(())
}

impl LogFolder {
    /// `data` replaces the configured data folder. `None` if the agent has no log on a disk.
    pub(super) fn of(
        data: Option<&Path>,
        configuration: &Configuration,
        id: &AgentId,
        entry: &Entry,
    ) -> Option<Self> {
        let settings = configuration.settings_of(entry.on);
        let of_box = data.unwrap_or(Path::new(&settings.data)).join(settings.folder_of(entry.on));
        let name = entry.log_folder(id)?;
        Some(Self { unfinished: of_box.join(format!("{name}.restoring")), path: of_box.join(name) })
    }

    /// The log that the agent has already, in today's format or in that of one file.
    pub(super) fn existing(&self) -> Option<PathBuf> {
        [self.path.clone(), self.path.with_extension("log")]
            .into_iter()
            .find(|path| path.symlink_metadata().is_ok())
    }

    /// The log of a later shard of the same service beside this one, or what a refused restore has left of it.
    pub(super) fn later_shard(&self, entry: &Entry) -> Option<PathBuf> {
        let (shard, end) = (entry.part()?.shard?, self.path.extension()?.to_str()?);
        let name = self.path.file_stem()?.to_str()?;
        let first = name.strip_suffix(&format!(".s{shard}")).unwrap_or(name);
        let names = (shard + 1..=SHARDS_MAX)
            .flat_map(|later| ["", ".restoring"].map(|more| format!("{first}.s{later}.{end}{more}")));
        names.map(|name| self.path.with_file_name(name)).find(|path| path.exists())
    }

    /// Whether the log lacks only its name.
    pub(super) fn is_written(&self) -> bool {
        self.unfinished.join(RECEIPT).exists()
    }

    /// Makes the unfinished folder, or empties that of an earlier attempt.
    pub(super) fn clear(&self) -> anyhow::Result<()> {
        // Fails while another restore writes here.
        let _lock = Folder::open(&self.unfinished)?;
        let clear = || -> io::Result<()> {
            if self.is_written() {
                fs::remove_file(self.unfinished.join(RECEIPT))?;
            }
            for file in fs::read_dir(&self.unfinished)? {
                Some(file?.path()).filter(|path| !path.ends_with("lock")).map_or(Ok(()), fs::remove_file)?;
            }
            Ok(())
        };
        clear().with_context(|| format!("cannot empty {}", self.unfinished.display()))
    }

    pub(super) fn open(&self) -> anyhow::Result<LogStore> {
        Ok(LogStore::open(&self.unfinished)?.store)
    }

    /// Notes that all logs are written, and for people, where this one is from.
    pub(super) fn write_receipt(&self, text: &str) -> anyhow::Result<()> {
        let write = || {
            let mut file = File::create(self.unfinished.join(RECEIPT))?;
            writeln!(file, "{text}")?;
            file.sync_all()?;
            File::open(&self.unfinished)?.sync_all()
        };
        write().with_context(|| format!("cannot write to {}", self.unfinished.display()))
    }

    /// Gives the log its name. The system refuses that if a folder with files has it.
    pub(super) fn finish(&self) -> anyhow::Result<()> {
        fs::rename(&self.unfinished, &self.path)
            .and_then(|()| File::open(self.path.join(".."))?.sync_all())
            .with_context(|| format!("cannot make {}", self.path.display()))
    }
}

const RECEIPT: &str = "restored.txt";
