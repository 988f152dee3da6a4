//! The folders that a restore creates.
//!
//! Each log is first written to `<folder>.restoring`. Once all logs are on disk, each folder gets a receipt
//! file and is then renamed to its final name. A server refuses to start while a `.restoring` folder exists,
//! so an interrupted restore is never mistaken for valid data.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use ovid_agent::grid::BoxAddress;
use ovid_agent::private;
use ovid_log::front::SHARDS_MAX;
use ovid_server::config::{AgentId, Configuration, Entry};
use ovid_server::reactor::check_backup;
use ovid_store::{Folder, LogStore};

/// The folder of one agent's log.
pub(super) struct LogFolder {
    pub(super) path: PathBuf,
    unfinished: PathBuf,
}

/// Fails if the box at address `on` would be unable to back up its logs, or if one of those logs is only
/// partly restored.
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
            "the restore of {id} is unfinished: run `ovid backup restore` again, or remove {} to start \
             without it",
            unfinished.display()
        );
    }
    Ok(())
}

impl LogFolder {
    /// `data` overrides the configured data folder. Returns `None` if the agent has no on-disk log.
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

    /// The agent's existing log, in the current format or the old single-file format.
    pub(super) fn existing(&self) -> Option<PathBuf> {
        [self.path.clone(), self.path.with_extension("log")]
            .into_iter()
            .find(|path| path.symlink_metadata().is_ok())
    }

    /// Looks in the same parent folder for a higher-numbered shard of the same service. The result is either
    /// that shard's log or a `.restoring` folder left by a failed restore.
    pub(super) fn later_shard(&self, entry: &Entry) -> Option<PathBuf> {
        let (shard, end) = (entry.part()?.shard?, self.path.extension()?.to_str()?);
        let name = self.path.file_stem()?.to_str()?;
        let first = name.strip_suffix(&format!(".s{shard}")).unwrap_or(name);
        let names = (shard + 1..=SHARDS_MAX)
            .flat_map(|later| ["", ".restoring"].map(|more| format!("{first}.s{later}.{end}{more}")));
        names.map(|name| self.path.with_file_name(name)).find(|path| path.exists())
    }

    /// Whether the log is completely written and only the final rename remains.
    pub(super) fn is_written(&self) -> bool {
        self.unfinished.join(RECEIPT).exists()
    }

    /// Creates the `.restoring` folder, or empties the one left by an earlier attempt.
    pub(super) fn clear(&self) -> anyhow::Result<()> {
        // Taking the lock fails while another restore is writing to this folder.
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

    /// Writes the receipt file. The file records that the restore has written all logs, and tells the user
    /// which backup this log came from.
    pub(super) fn write_receipt(&self, text: &str) -> anyhow::Result<()> {
        let write = || {
            let mut file = private::file().create(true).truncate(true).open(self.unfinished.join(RECEIPT))?;
            writeln!(file, "{text}")?;
            file.sync_all()?;
            File::open(&self.unfinished)?.sync_all()
        };
        write().with_context(|| format!("cannot write to {}", self.unfinished.display()))
    }

    /// Renames the folder to its final name. The OS rejects the rename if a non-empty folder has that name.
    pub(super) fn finish(&self) -> anyhow::Result<()> {
        fs::rename(&self.unfinished, &self.path)
            .and_then(|()| File::open(self.path.join(".."))?.sync_all())
            .with_context(|| format!("cannot create {}", self.path.display()))
    }
}

const RECEIPT: &str = "restored.txt";
