//! Reads a sharded chat from the data folders of stopped boxes.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use ovid_agent::sorted::SortedMap;

use super::folder::{StoppedChat, find_logs, open_store};

impl StoppedChat {
    /// Loads the chat's state. Messages stay on disk. Together the folders must contain a replica of every
    /// shard's log.
    pub(super) fn open(folders: &[PathBuf]) -> anyhow::Result<Self> {
        let mut logs = Vec::new();
        for folder in folders {
            logs.extend(find_logs(folder)?);
        }
        let mut by_shard: SortedMap<usize, Vec<&PathBuf>> = SortedMap::new();
        for log in &logs {
            by_shard.entry(service_and_shard(log).1).or_default().push(log);
        }
        let is_one_service = logs.iter().all(|log| service_and_shard(log).0 == service_and_shard(&logs[0]).0);
        if logs.len() > 1 && !(is_one_service && by_shard.len() > 1) {
            let names: Vec<String> = logs.iter().map(|log| log.display().to_string()).collect();
            bail!("there are several logs; name one of them, or one for each shard: {}", names.join(", "));
        }
        let log_of = |shard: usize| {
            let missing = || {
                format!("shard {shard} of the chat is missing: add --folder for a stopped box that has it")
            };
            most_complete(by_shard.get(&shard).with_context(missing)?)?.with_context(missing)
        };
        let mut chat = Self::open_first(if let [only] = &logs[..] { only } else { log_of(1)? })?;
        let Some(shards) = chat.state.shards() else { return Ok(chat) };
        chat.state = chat.state.into_view();
        for shard in 1..shards {
            let log = log_of(shard + 1)?;
            let mut other = Self::open_log(log)?;
            ensure!(other.state.key().is_none(), "{} is not shard {} of this chat", log.display(), shard + 1);
            chat.state.merge(shard, &other.state);
            chat.notes.extend(other.notes.drain(..).map(|note| format!("shard {}: {note}", shard + 1)));
            chat.shards.insert(shard, other);
        }
        Ok(chat)
    }
}

/// Picks the log with the most recent snapshot. It compares snapshots first, rather than last entries,
/// because the entries after a snapshot may never have been committed. Empty logs are ignored, because a box
/// has an empty log for every shard that it does not replicate.
fn most_complete<'a>(logs: &[&'a PathBuf]) -> anyhow::Result<Option<&'a Path>> {
    let ends =
        logs.iter().map(|log| open_store(log).map(|it| (it.applied().index, it.last(), log.as_path())));
    let ends: Vec<_> = ends.collect::<anyhow::Result<_>>()?;
    Ok(ends.into_iter().filter(|(_, last, _)| last.0 > 0).max().map(|(.., log)| log))
}

/// The service and the shard number (counted from 1) that a log belongs to. For `chat-2.s3.store`, these are
/// `chat` and 3.
fn service_and_shard(log: &Path) -> (&str, usize) {
    let member = log.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
    let (service, place) = member.rsplit_once('-').unwrap_or((member, ""));
    (service, place.split_once(".s").and_then(|(_, shard)| shard.parse().ok()).unwrap_or(1))
}
