//! Tracks which logs of a box are backed up. The reactor does the uploading: it reads the logs' commit
//! indexes through this module, and reports its progress here for the `status` command.

use ovid_agent::Peer;
use ovid_agent::sorted::SortedSet;

use super::BoxRole;
use crate::config::Backup;
use crate::server::core::Core;
use crate::server::{AgentStatus, LogId, Server};

/// A log that is backed up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackedUp {
    pub(crate) log: LogId,
    pub(crate) backup: Backup,
    /// The agent type.
    pub(crate) kind: String,
    pub(crate) is_replicated: bool,
    /// Whether the log belongs to a service with several shards, which are restored together.
    pub(crate) is_shard: bool,
}

/// The indexes of the last entry, the last durable entry and the last committed entry of a log on this box.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogIndexes {
    /// The term, if this box leads the log.
    pub(crate) leads: Option<u64>,
    pub(crate) last: u64,
    pub(crate) stored: u64,
    pub(crate) committed: u64,
}

/// The progress of an upload.
#[derive(Clone, Debug, Default)]
pub(crate) struct BackupStatus {
    /// The index of the last restorable entry, once it is known.
    pub(crate) entry: Option<u64>,
    /// The number of committed entries that are not backed up yet. `lag_ms` is the age of the oldest.
    pub(crate) lag_entries: u64,
    pub(crate) lag_ms: u64,
    pub(crate) failures: u64,
    /// Why the last attempt failed.
    pub(crate) trouble: Option<String>,
}

impl Server {
    /// Calls `visit` for each log that is backed up. `visit` returns the upload progress if this box uploads
    /// the log.
    pub(crate) fn visit_backups(
        &mut self,
        mut visit: impl FnMut(&BackedUp, LogIndexes) -> Option<BackupStatus>,
    ) {
        let Some(Core { role, agents, .. }) = self.core.as_box() else { return };
        let BoxRole { backups, logs, .. } = &mut **role;
        for (peer, (backed_up, status)) in backups {
            let indexes = match logs.local(*peer) {
                Some(local) => local.committed().map(|last| LogIndexes {
                    leads: Some(0),
                    last,
                    stored: last,
                    committed: last,
                }),
                None => {
                    agents.get(*peer).and_then(|hosted| hosted.agent.log_status()).map(|log| LogIndexes {
                        leads: (log.role == "leader").then_some(log.term),
                        last: log.last,
                        stored: log.stored,
                        committed: log.committed,
                    })
                }
            };
            *status = indexes.and_then(|indexes| visit(backed_up, indexes));
        }
    }
}

impl BoxRole {
    /// Updates the backups after a configuration change.
    pub(super) fn apply_backups(&mut self) {
        let all = self.configuration.agents.iter().filter_map(|(id, entry)| entry.backup(id));
        let sharded: SortedSet<String> =
            all.filter(|backup| backup.shard > 1).map(|backup| backup.name).collect();
        let own = self.configuration.agents_on(self.address).filter_map(|(id, entry)| {
            let (backup, peer) = (entry.backup(id)?, self.directory.find(id.as_str())?);
            let (log, is_shard) = (self.logs.id_of(peer)?, sharded.contains(&backup.name));
            let (kind, is_replicated) = (entry.kind.clone(), entry.is_replicated());
            Some((peer, (BackedUp { log, backup, kind, is_replicated, is_shard }, None)))
        });
        self.backups = own.collect();
    }

    /// Adds the backup progress to an agent's status, if this box uploads its log.
    pub(super) fn with_backup(&self, peer: Peer, mut agent: AgentStatus) -> AgentStatus {
        let Some((_, Some(status))) = self.backups.get(&peer) else { return agent };
        let counters = [
            ("backup_entry", status.entry.unwrap_or(0)),
            ("backup_lag_entries", status.lag_entries),
            ("backup_lag_ms", status.lag_ms),
            ("backup_failures", status.failures),
        ];
        agent.counters.extend(counters.map(|(name, value)| (name.to_owned(), value)));
        let state = match (&status.trouble, status.entry) {
            (Some(why), _) => format!("failing backup_trouble={why:?}"),
            (None, None) => "starting".to_owned(),
            (None, Some(_)) => "running".to_owned(),
        };
        agent.about =
            Some(format!("{} backup={state}", agent.about.unwrap_or_default()).trim_start().to_owned());
        agent
    }
}
