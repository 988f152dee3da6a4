//! Migrates an agent's local (unreplicated) log when the configuration has turned the agent into a sharded or
//! replicated service. Runs before the box starts.
//!
//! The local log is copied into the log of the service's member on the same box, and that member becomes the
//! only voter. The other replicas then join as they do after any change of `replicas`. They cannot bootstrap
//! an empty log in the meantime, because bootstrapping requires all boxes of the service.
//!
//! Only the n-th box in the service's `boxes` list may migrate a log into the n-th shard. Without this rule,
//! two boxes could each start the shard with their own records. The n-th box is also the one that hosts that
//! shard in an unreplicated service.
//!
//! The copy is written to `<log>.growing`. The local log is then renamed to `<log>.taken`, and finally the
//! copy gets its real name. A copy is therefore known to be complete only if the `.taken` log exists.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use log::warn;
use ovid_agent::grid::BoxAddress;
use ovid_agent::{Found, Index, Read, Recovered, Write};
use ovid_log::raft::FromLocal;
use ovid_server::config::{AgentId, Configuration, Entry, Part, file_name_of, member_name};
use ovid_store::{LogStore, Opened};

use super::sync;
use crate::grid::run::random_seed;

/// Migrates the local logs in the data folder of the box `on`. Fails if a service would start without the
/// records of one of them.
pub(super) fn migrate_local_logs(
    folder: &Path,
    configuration: &Configuration,
    on: BoxAddress,
) -> anyhow::Result<()> {
    let services = configuration.services();
    for (service, shards) in &services {
        for (shard, members) in shards {
            let heir = heir(service, *shard);
            for (id, entry) in members.iter().filter(|(id, entry)| id.as_str() == heir && entry.on == on) {
                migrate(folder, id, entry)?;
            }
        }
    }
    let used: Vec<String> =
        configuration.agents_on(on).filter_map(|(id, entry)| entry.log_folder(id)).collect();
    for file in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = file.file_name().to_string_lossy().into_owned();
        let agent = name.strip_suffix(".local").or_else(|| name.strip_suffix(".log"));
        let Some(agent) = agent.filter(|agent| !used.contains(&format!("{agent}.local"))) else { continue };
        let Some((service, shard)) = services.keys().find_map(|it| Some((it, shard_of(agent, it)?))) else {
            continue;
        };
        let may_be_taken =
            [service, &heir(service, shard)].map(|id| file_name_of(id)).contains(&agent.to_owned());
        let remedy =
            format!("put {on} at position {shard} in \"boxes\" and give that shard an on-disk log, or ");
        bail!(
            "{} has records of {service} that no agent in this configuration would use: {}move them away",
            file.path().display(),
            if may_be_taken { &remedy } else { "" }
        );
    }
    Ok(())
}

/// The only member that may inherit a local log for `shard`.
fn heir(service: &str, shard: u32) -> String {
    member_name(service, shard as usize, shard as usize)
}

/// The shard that inherits the records of `agent`, if `agent` is `service` or one of its members. `agent` is
/// an id in the escaped form used in file names.
pub(super) fn shard_of(agent: &str, service: &str) -> Option<u32> {
    let member = agent.strip_prefix(&file_name_of(service))?;
    if member.is_empty() {
        return Some(1);
    }
    let member = member.strip_prefix('-')?;
    let (place, shard) = member.split_once(".s").unwrap_or((member, "1"));
    place.parse::<u32>().and(shard.parse()).ok()
}

/// The agents whose local log a shard's member may inherit. There are at most two: the member itself, from
/// before it was replicated, and the single agent that ran the service before it was sharded.
pub(super) fn predecessors(id: &AgentId, entry: &Entry) -> Vec<String> {
    let Some(Part { service, shard: Some(shard), .. }) = entry.part() else { return Vec::new() };
    let own = entry.is_replicated().then(|| id.to_string());
    own.into_iter().chain((shard == 1).then_some(service)).collect()
}

/// Migrates the first local log found among the `predecessors` of the member `id`. If there is none,
/// completes any migration that an earlier start began.
fn migrate(folder: &Path, id: &AgentId, entry: &Entry) -> anyhow::Result<()> {
    let Some(target) = entry.log_folder(id).map(|name| folder.join(name)) else { return Ok(()) };
    let sources: Vec<_> = predecessors(id, entry).iter().map(|agent| LocalLog::of(folder, agent)).collect();
    let copy = with_suffix(&target, "growing");
    let Some(source) = sources.iter().find(|source| source.exists()) else {
        let is_complete =
            copy.exists() && sources.iter().any(|source| with_suffix(&source.path, "taken").exists());
        return if is_complete { rename(&copy, &target) } else { Ok(()) };
    };
    let (from, to, taken) = (source.path.display(), target.display(), with_suffix(&source.path, "taken"));
    for other in [&target, &taken] {
        ensure!(
            !other.exists(),
            "cannot migrate {from} to {to} because {} exists: move one of the two away",
            other.display()
        );
    }
    ensure!(
        !entry.is_on_jetstream(),
        "the records of {from} cannot move to JetStream: move that folder away to start without them"
    );
    // The local log stays locked until it is renamed.
    let (Opened { mut store, recovered, .. }, _) = LogStore::open_unreplicated(&source.path, &source.former)?;
    if let Some(loss) = &recovered.loss {
        bail!("cannot migrate {from} to {to} because {loss}");
    }
    LogStore::forget(&source.path).with_context(|| format!("cannot migrate {from} to {to}"))?;
    if !entry.is_replicated() {
        return rename(&source.path, &target);
    }
    warn!("server: copying a local log into a replicated log from={from} to={to} records={}", recovered.last);
    replicate(&mut store, &recovered, id.as_str(), &copy)
        .with_context(|| format!("cannot copy {from} to {to}"))?;
    rename(&source.path, &taken)?;
    rename(&copy, &target)?;
    warn!("server: the local log has been copied and can be deleted path={}", taken.display());
    Ok(())
}

/// Converts the log `local` into a replicated log at `path`, and syncs the result.
fn replicate(local: &mut LogStore, recovered: &Recovered, member: &str, path: &Path) -> anyhow::Result<()> {
    let (covered, last) = (recovered.applied.index, recovered.last);
    ensure!(
        recovered.damaged.is_empty() && recovered.first.0 <= covered.0 + 1,
        "records are lost (`ovid log verify` lists them); restore the folder from a copy"
    );
    if path.exists() {
        fs::remove_dir_all(path)?;
    }
    let (mut copy, conversion) = (LogStore::open(path)?.store, FromLocal { member, covered });
    for part in (0..).take_while(|_| covered.0 > 0) {
        let Some(Found::Rows { rows, last, .. }) =
            local.read(&Read::Rows { token: 0, part, bytes_max: PART_BYTES })?
        else {
            bail!("its rows cannot be read")
        };
        copy.write(&Write::Receive { part, rows })?;
        if last {
            break;
        }
    }
    conversion.begin().iter().try_for_each(|write| copy.write(write))?;
    let mut from = Index(covered.0 + 1);
    while from <= last {
        match local.read(&Read::Entries { from, upto: last, bytes_max: PART_BYTES })? {
            Some(Found::Entries { entries, .. }) if !entries.is_empty() => {
                from.0 += entries.len() as u64;
                entries.into_iter().try_for_each(|entry| copy.write(&conversion.record(entry)))?;
            }
            _ => bail!("record {from} cannot be read"),
        }
    }
    conversion.end(last, random_seed()).iter().try_for_each(|write| copy.write(write))?;
    copy.sync()?;
    Ok(())
}

/// The folder of a local log, and the single file that older versions used instead.
struct LocalLog {
    path: PathBuf,
    former: PathBuf,
}

impl LocalLog {
    fn of(folder: &Path, agent: &str) -> Self {
        let name = folder.join(file_name_of(agent));
        Self { path: with_suffix(&name, "local"), former: with_suffix(&name, "log") }
    }

    fn exists(&self) -> bool {
        self.path.exists() || self.former.exists()
    }
}

fn with_suffix(path: &Path, end: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{end}"));
    name.into()
}

fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    fs::rename(from, to)
        .and_then(|()| sync(&to.join("..")))
        .with_context(|| format!("cannot rename {} to {}", from.display(), to.display()))
}

const PART_BYTES: usize = 4 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ovid_agent::{Applied, Row, Term};
    use ovid_log::raft::later_records;
    use ovid_server::config::{Format, read};
    use ovid_store::StoppedStore;

    use super::*;

    const REPLICAS: &str = r#""replicas": 2"#;
    const SHARDS: &str = r#""shards": 2, "attrs": {"log": "local"}"#;

    fn row() -> Row {
        Row { key: Bytes::from_static(b"key"), value: Some(Bytes::from_static(b"value")) }
    }

    /// Writes a local log with records 1 to 5 and a snapshot of the first `covered` records.
    fn write_local(path: &Path, covered: u64) {
        let mut store = LogStore::open(path).expect("opened").store;
        for index in 1..=5 {
            let entry =
                ovid_agent::Entry { index: Index(index), term: Term(0), record: index.to_string().into() };
            store.write(&Write::Append { entry }).expect("written");
        }
        if covered > 0 {
            let applied = Applied { index: Index(covered), ..Applied::default() };
            store.write(&Write::Apply { applied, rows: vec![row()] }).expect("written");
        }
        store.sync().expect("durable");
    }

    fn start(folder: &Path, fields: &str, on: &str) -> Result<(), String> {
        let text =
            format!(r#"{{"store": {{"type": "kvs", {fields}, "boxes": ["127.0.0.1:1", "127.0.0.1:2"]}}}}"#);
        let configuration = read(&text, Format::Json, &crate::stand_ins::registry()).expect("right");
        migrate_local_logs(folder, &configuration, on.parse().expect("an address"))
            .map_err(|error| format!("{error:#}"))
    }

    fn assert_replicated(folder: &Path, covered: u64) {
        let mut store = StoppedStore::open(&folder.join("store-1.store")).expect("opened");
        let (applied, upto) = (store.applied().clone(), store.last());
        let read = Read::Entries { from: Index(covered + 1), upto, bytes_max: PART_BYTES };
        let Ok(Some(Found::Entries { entries, .. })) = store.read(&read) else { panic!("no entries") };
        let later = later_records("store-1", store.state().as_ref(), &applied, &entries).expect("readable");
        assert_eq!(later.committed, (covered + 1..=5).map(|index| index.to_string()).collect::<Vec<_>>());
        if covered > 0 {
            let rows = store.read(&Read::Rows { token: 0, part: 0, bytes_max: PART_BYTES });
            assert!(matches!(rows, Ok(Some(Found::Rows { rows, .. })) if rows == [row()]));
        }
    }

    #[test]
    fn rows_and_later_records_become_the_log_of_the_member_on_the_same_box() {
        for (name, covered) in [("store.local", 0), ("store.local", 3), ("store-1.local", 5)] {
            let folder = tempfile::tempdir().expect("a folder");
            write_local(&folder.path().join(name), covered);
            for _ in 0..2 {
                assert_eq!(start(folder.path(), REPLICAS, "127.0.0.1:1"), Ok(()));
                assert_replicated(folder.path(), covered);
            }
            assert!(folder.path().join(format!("{name}.taken")).exists());
        }
    }

    #[test]
    fn an_interrupted_migration_resumes_at_the_next_start() {
        let scratch = tempfile::tempdir().expect("a folder");
        let (folder, copy) = (scratch.path(), scratch.path().join("store-1.store.growing"));
        write_local(&copy, 1);
        assert_eq!(start(folder, REPLICAS, "127.0.0.1:1"), Ok(()));
        assert!(!folder.join("store-1.store").exists(), "a partial copy is never used");
        write_local(&folder.join("store.local"), 3);
        assert_eq!(start(folder, REPLICAS, "127.0.0.1:1"), Ok(()), "killed while it copied");
        assert_replicated(folder, 3);
        fs::rename(folder.join("store-1.store"), &copy).expect("renamed");
        assert_eq!(start(folder, REPLICAS, "127.0.0.1:1"), Ok(()), "killed between the renames");
        assert_replicated(folder, 3);
    }

    #[test]
    fn only_the_box_at_a_shards_position_migrates_its_log() {
        let fields = r#""replicas": 2, "shards": 2"#;
        for (name, on, remedy) in [
            ("store", 2, "would use: put 127.0.0.1:2 at position 1"),
            ("store-1", 2, "would use: put 127.0.0.1:2 at position 1"),
            ("store-2", 2, "would use: move them away"),
            ("store-2.s2", 1, "would use: put 127.0.0.1:1 at position 2"),
        ] {
            let folder = tempfile::tempdir().expect("a folder");
            write_local(&folder.path().join(format!("{name}.local")), 3);
            let refused = start(folder.path(), fields, &format!("127.0.0.1:{on}")).expect_err("refused");
            assert!(refused.contains(remedy), "{refused}");
            assert_eq!(fs::read_dir(folder.path()).expect("listed").count(), 1, "{name}");
        }
        let folder = tempfile::tempdir().expect("a folder");
        for name in ["store-2.s2.local", "store-room.local"] {
            write_local(&folder.path().join(name), 3);
        }
        assert_eq!(start(folder.path(), fields, "127.0.0.1:2"), Ok(()));
        assert!(folder.path().join("store-2.s2.store").exists());
    }

    #[test]
    fn records_that_cannot_be_migrated_prevent_startup_and_are_kept() {
        let scratch = tempfile::tempdir().expect("a folder");
        let (folder, local) = (scratch.path(), scratch.path().join("store.local"));
        write_local(&local, 3);
        let refused = |fields, on| start(folder, fields, on).expect_err("refused");
        assert!(refused(SHARDS, "127.0.0.1:2").contains("put 127.0.0.1:2 at position 1"));
        write_local(&folder.join("store-1.store"), 0);
        assert!(refused(REPLICAS, "127.0.0.1:1").contains("store-1.store exists"));
        let running = LogStore::open(&local).expect("it is still there");
        assert!(refused(SHARDS, "127.0.0.1:1").contains("in use"));
        drop(running);
        assert_eq!(start(folder, SHARDS, "127.0.0.1:1"), Ok(()));
        assert_eq!(LogStore::open(&folder.join("store-1.local")).expect("opened").recovered.last, Index(5));
    }
}
