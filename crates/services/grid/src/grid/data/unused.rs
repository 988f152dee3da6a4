//! Keeps a box from starting beside logs that its configuration no longer uses. Agents are named after their
//! entries and positions, so an edit of the file can leave a service healthy and empty, with its data intact
//! under another name.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::bail;
use log::warn;
use ovid_agent::Index;
use ovid_agent::grid::BoxAddress;
use ovid_server::config::{Configuration, file_name_of};
use ovid_store::StoppedStore;

use super::migration::shard_of;

/// The logs in a box's folder that no agent of that box would open.
pub(super) struct Unused<'a> {
    pub(super) folder: &'a Path,
    pub(super) configuration: &'a Configuration,
    pub(super) on: BoxAddress,
}

impl Unused<'_> {
    /// Fails if a log belongs to an agent of another box. Call this before any log is moved.
    pub(super) fn check_places(&self) -> anyhow::Result<()> {
        for (agent, path) in self.logs() {
            let mut agents = self.configuration.agents.iter();
            let owner = agents.find(|(id, entry)| file_name_of(id.as_str()) == agent && entry.on != self.on);
            let Some((id, entry)) = owner.filter(|_| has_data(&path)) else { continue };
            let undo = match entry.part() {
                Some(_) => "restore the order of \"boxes\", with null for a removed box",
                None => "give the agent its former box",
            };
            bail!(
                "{} has the data of {id}, which the configuration now puts on {}: {undo}; or move that \
                 folder to the other box, or away if its data is no longer needed",
                path.display(),
                entry.on
            );
        }
        Ok(())
    }

    /// Fails if a log belongs to an agent or service that would run without it, or if it may be the one that
    /// an agent lacks. The log of an agent that was merely removed gets a warning.
    pub(super) fn check_rest(&self) -> anyhow::Result<()> {
        let services = self.configuration.services();
        let mut agents = self.configuration.agents_on(self.on);
        let new = agents.find(|(id, entry)| {
            let is_missing = |log| !self.folder.join(log).exists();
            entry.log_folder(id).is_some_and(is_missing)
        });
        for (agent, path) in self.logs() {
            let service = services.iter().find_map(|(name, shards)| {
                Some((name, shards.len(), usize::try_from(shard_of(&agent, name)?).ok()?))
            });
            let is_configured = self.configuration.agents.keys().any(|id| file_name_of(id.as_str()) == agent);
            let why = match (service, new) {
                (Some((name, count, shard)), _) if shard > count => {
                    format!("shard {shard} of {name}, which the configuration lacks: restore \"shards\"")
                }
                _ if is_configured => {
                    format!("{agent}, which now has another kind of log: restore its \"log\"")
                }
                (Some((name, ..)), _) => format!("{agent}, which is no member of {name}: restore \"boxes\""),
                (None, Some((id, _))) => format!(
                    "{agent}, which the configuration lacks, and {id} would start empty: if you have renamed \
                     the entry, restore its name"
                ),
                (None, None) => {
                    warn!("server: no agent uses this log path={}", path.display());
                    continue;
                }
            };
            if has_data(&path) {
                bail!(
                    "{} has the data of {why}; or move that folder away to start without it",
                    path.display()
                );
            }
        }
        Ok(())
    }

    /// Each log with the id of its agent, in the escaped form of file names.
    fn logs(&self) -> BTreeSet<(String, PathBuf)> {
        let agents = self.configuration.agents_on(self.on);
        let used: BTreeSet<String> = agents
            .filter_map(|(id, entry)| {
                let own = || entry.has_own_log().then(|| format!("{}.store", file_name_of(id.as_str())));
                entry.log_folder(id).or_else(own)
            })
            .collect();
        let unused = |file: fs::DirEntry| {
            let name = file.file_name().into_string().ok().filter(|name| !used.contains(name))?;
            let agent = name.strip_suffix(".store").or_else(|| name.strip_suffix(".local"))?;
            Some((agent.to_owned(), file.path()))
        };
        fs::read_dir(self.folder).into_iter().flatten().flatten().filter_map(unused).collect()
    }
}

/// A standby and a drained box keep an empty log. A log that cannot be read may have data.
pub(super) fn has_data(log: &Path) -> bool {
    !StoppedStore::open(log).is_ok_and(|store| store.last() == Index(0))
}

#[cfg(test)]
mod tests {
    use ovid_agent::{Entry, Term, Write};
    use ovid_server::config::{Format, read};
    use ovid_store::LogStore;
    use serde_json::{Value, json};

    use super::super::prepare;
    use super::*;

    fn service(name: &str, shards: u32, ports: &[u16]) -> Value {
        let boxes: Vec<_> =
            ports.iter().map(|port| (*port > 0).then(|| format!("127.0.0.1:{port}"))).collect();
        json!({name: {"type": "kvs", "replicas": 2, "shards": shards, "boxes": boxes}})
    }

    fn agents(agents: &[(&str, u16, &str)]) -> Value {
        let entry = |(id, port, log): &(&str, u16, &str)| {
            (
                (*id).to_owned(),
                json!({"type": "kvs", "box": format!("127.0.0.1:{port}"), "attrs": {"log": log}}),
            )
        };
        agents.iter().map(entry).collect()
    }

    /// Starts all boxes, and gives each voter a record. Returns the errors.
    fn start(folder: &Path, file: &str, entries: &Value) -> Vec<String> {
        let (file, data, text) = (folder.join(file), folder.join("data"), entries.to_string());
        fs::write(&file, &text).expect("written");
        let configuration = read(&text, Format::Json, &crate::stand_ins::registry()).expect("right");
        let errors = configuration.boxes().into_iter().map(|on| prepare(&data, &file, &configuration, on));
        let errors: Vec<String> = errors.filter_map(|result| Some(result.err()?.to_string())).collect();
        for (id, entry) in configuration.agents.iter().filter(|_| errors.is_empty()) {
            let Some(log) = entry.log_folder(id) else { continue };
            let path = data.join(configuration.settings_of(entry.on).folder_of(entry.on)).join(log);
            let mut opened = LogStore::open(&path).expect("opened");
            if !entry.is_standby(id) {
                let index = Index(opened.recovered.last.0 + 1);
                let entry = Entry { index, term: Term(0), record: "r".into() };
                opened.store.write(&Write::Append { entry }).expect("written");
                opened.store.sync().expect("durable");
            }
        }
        errors
    }

    #[test]
    fn an_edit_that_would_hide_data_is_refused_until_it_is_undone() {
        let (two, pair) = (service("s", 2, &[1, 2]), agents(&[("a", 1, "local"), ("b", 2, "local")]));
        let mut named = two.clone();
        named["x"] = json!({"type": "box", "box": "127.0.0.1:1", "attrs": {"name": "east"}});
        let mut renamed = named.clone();
        renamed["x"]["attrs"]["name"] = json!("west");
        for (before, after, refusals, remedy) in [
            (&two, service("s", 2, &[2, 1]), 2, "restore the order of \"boxes\""),
            (&service("s", 1, &[1, 2, 3]), service("s", 1, &[2, 3]), 2, "s-2.store has the data"),
            (&two, service("t", 2, &[1, 2]), 2, "restore its name"),
            (&two, service("s", 1, &[1, 2]), 2, "shard 2 of s, which the configuration lacks"),
            (&two, service("s", 2, &[3, 4]), 2, "would start empty: move that folder into"),
            (&named, renamed, 1, "would start empty: move that folder into"),
            (&pair, agents(&[("a", 2, "local"), ("b", 1, "local")]), 2, "give the agent its former box"),
            (&pair, agents(&[("a", 1, "memory"), ("b", 2, "local")]), 1, "another kind of log"),
        ] {
            let folder = tempfile::tempdir().expect("a folder");
            assert_eq!(start(folder.path(), "grid.json", before), [""; 0]);
            let errors = start(folder.path(), "grid.json", &after);
            assert!(errors.len() == refusals && errors.iter().all(|it| it.contains(remedy)), "{errors:#?}");
            assert_eq!(start(folder.path(), "grid.json", before), [""; 0]);
        }
    }

    #[test]
    fn an_edit_that_hides_nothing_is_accepted() {
        let (two, pair) = (service("s", 1, &[1, 2]), agents(&[("a", 1, "local"), ("b", 1, "local")]));
        for (before, after, file) in [
            (&two, service("s", 3, &[1, 2, 3]), "grid.json"),
            (&two, service("s", 1, &[3, 4]), "another-grid.json"),
            (&service("s", 1, &[1, 2, 3]), service("s", 1, &[1, 0, 3]), "grid.json"),
            (&pair, agents(&[("a", 1, "local")]), "grid.json"),
        ] {
            let folder = tempfile::tempdir().expect("a folder");
            assert_eq!(start(folder.path(), "grid.json", before), [""; 0]);
            assert_eq!(start(folder.path(), file, &after), [""; 0]);
        }
    }
}
