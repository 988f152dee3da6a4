//! Locates the data folder of a box (a server process that hosts agents).
//!
//! Data belongs to a box's identity, not to its address. When a box changes its address or is given a name,
//! it moves its agents' logs from its old folder to its new one. It leaves the logs of other boxes alone.
//!
//! A named box keeps its logs in a folder with that name. An unnamed box uses a folder named after its
//! address. A file in the folder records the owner. Older releases always named folders after addresses and
//! wrote no owner file.

mod migration;
mod unused;

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use log::{info, warn};
use ovid_agent::grid::BoxAddress;
use ovid_agent::private;
use ovid_server::config::{Configuration, file_name_of};
use ovid_store::{Folder, create_folder};
use serde::{Deserialize, Serialize};

use self::unused::{Unused, has_data};

/// The file that records a folder's owner. No log folder can have this name.
const OWNER: &str = "owner.json";

/// The contents of the owner file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Owner {
    /// The name of the box, if it has one.
    #[serde(default)]
    name: Option<String>,
    /// The box's address when it last started.
    #[serde(rename = "box")]
    at: String,
    /// The configuration's file, which tells the boxes of one grid from others in the same data folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file: Option<String>,
}

/// One box's subfolder of the data folder.
#[derive(Debug)]
struct DataFolder {
    path: PathBuf,
    owner: Owner,
    on: BoxAddress,
}

/// Another folder that contains a log with the name that this box is looking for.
#[derive(Debug)]
struct Found {
    path: PathBuf,
    owner: Option<Owner>,
    /// Whether the folder's owner had the same port as this box.
    same_port: bool,
}

/// Prepares the data folder of the box at `on`, a subfolder of `data`. Moves into it the logs that this box
/// wrote when it had another address. Fails if the folder belongs to another box, or if an edit of the
/// configuration's `file` has separated an agent from its data.
pub(super) fn prepare(
    data: &Path,
    file: &Path,
    configuration: &Configuration,
    on: BoxAddress,
) -> anyhow::Result<()> {
    let logs: Vec<String> =
        configuration.agents_on(on).filter_map(|(id, entry)| entry.log_folder(id)).collect();
    let settings = configuration.settings_of(on);
    let file = file.canonicalize().ok().map(|file| file.to_string_lossy().into_owned());
    let folder = DataFolder {
        path: data.join(settings.folder_of(on)),
        owner: Owner { name: settings.name, at: on.to_string(), file },
        on,
    };
    let unused = Unused { folder: &folder.path, configuration, on };
    if logs.is_empty() {
        unused.check_places()?;
        migration::migrate_local_logs(&folder.path, configuration, on)?;
        return unused.check_rest();
    }
    folder.check()?;
    unused.check_places()?;
    for log in &logs {
        if !folder.path.join(log).exists() {
            folder.adopt(log, data)?;
        }
    }
    folder.check_no_local_log_is_left(data, configuration)?;
    migration::migrate_local_logs(&folder.path, configuration, on)?;
    unused.check_rest()?;
    if let Some(warning) = private::exposure(&folder.path) {
        warn!("server: {warning}");
    }
    if let Err(error) = folder.write_owner() {
        // A warning is enough. If the disk is full, the agents' logs report the error on their next write.
        warn!(
            "server: cannot write the owner of the data folder path={} why=\"{error:#}\"",
            folder.path.display()
        );
    }
    Ok(())
}

impl DataFolder {
    /// Fails if the folder belongs to another box.
    fn check(&self) -> anyhow::Result<()> {
        let Some(Owner { name: Some(other), .. }) = owner_of(&self.path) else { return Ok(()) };
        if self.owner.name.as_ref() == Some(&other) {
            return Ok(());
        }
        let own = self.owner.name.as_ref().unwrap_or(&self.owner.at);
        let (folder, file) = (self.path.display(), self.path.join(OWNER));
        bail!(
            "the data in {folder} belongs to {other}, and this is {own}: choose another folder with --data; \
             or, if {other} is gone for good and {own} should take over its data, remove {}",
            file.display()
        )
    }

    /// Fails if a service's local (unreplicated) log is still in the folder of this box's former address or
    /// name, because the service would start without those records. The log is not moved automatically,
    /// because several boxes of the service might claim it.
    fn check_no_local_log_is_left(&self, data: &Path, configuration: &Configuration) -> anyhow::Result<()> {
        let folder_of = |on| data.join(configuration.settings_of(on).folder_of(on));
        let in_use: Vec<PathBuf> = configuration.boxes().into_iter().map(folder_of).collect();
        let former = data.join(file_name_of(&self.on.to_string()));
        for (id, entry) in configuration.agents_on(self.on) {
            for agent in migration::predecessors(id, entry) {
                let log = format!("{}.local", file_name_of(&agent));
                let mut found = self.other_folders_with(&log, data).into_iter();
                if let Some(left) =
                    found.find(|found| self.is_own(found, &former) && !in_use.contains(&found.path))
                {
                    bail!(
                        "{} has records of {agent}: move it into {} to keep them, or out of {} to start \
                         without them",
                        left.path.join(log).display(),
                        self.path.display(),
                        data.display()
                    );
                }
            }
        }
        Ok(())
    }

    /// Looks for `log` in this box's former folders and moves it into the current one. If the log is not
    /// found, fails if another box of this grid has it, and warns about others that might belong to this box.
    fn adopt(&self, log: &str, data: &Path) -> anyhow::Result<()> {
        let found = self.other_folders_with(log, data);
        let former = data.join(file_name_of(&self.on.to_string()));
        let (own, others): (Vec<Found>, Vec<Found>) =
            found.into_iter().partition(|found| self.is_own(found, &former));
        let chosen = own.iter().find(|found| found.path == former).or(own.first());
        match chosen {
            Some(found) if own.len() == 1 || found.path == former => self.take(log, &found.path),
            Some(_) => {
                let folders: Vec<String> = own.iter().map(|found| found.path.display().to_string()).collect();
                bail!(
                    "several folders have a log {log}, and it is unclear which belongs to this server: {}; \
                     move the right one to {}, and the others elsewhere",
                    folders.join(", "),
                    self.path.display()
                )
            }
            None => {
                let file = self.owner.file.as_ref();
                let is_of_grid = |owner: &Owner| file.is_some() && owner.file.as_ref() == file;
                let of_grid = others.iter().filter(|found| found.owner.as_ref().is_some_and(is_of_grid));
                if let Some(left) = of_grid.map(|found| found.path.join(log)).find(|left| has_data(left)) {
                    bail!(
                        "{} has the data of an agent that is now on this box, and would start empty: move \
                         that folder into {}, or out of {} to start without it; or restore the box's address \
                         and name",
                        left.display(),
                        self.path.display(),
                        data.display()
                    );
                }
                for found in others.iter().filter(|found| found.same_port || found.owner.is_none()) {
                    let (other, own) = (found.path.join(log), self.path.join(log));
                    warn!(
                        "server: starting with an empty log path={} why=\"{} may belong to this server; if \
                         so, stop the server and move that log here\"",
                        own.display(),
                        other.display()
                    );
                }
                Ok(())
            }
        }
    }

    /// The other folders under `data` that contain `log`.
    fn other_folders_with(&self, log: &str, data: &Path) -> Vec<Found> {
        let Ok(entries) = fs::read_dir(data) else { return Vec::new() };
        let mut found: Vec<Found> = entries
            .filter_map(|entry| {
                let path = entry.ok()?.path();
                if path == self.path || !path.join(log).is_dir() {
                    return None;
                }
                let owner = owner_of(&path);
                let place = owner.as_ref().map_or_else(
                    || path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
                    |owner| owner.at.clone(),
                );
                let port = place.rsplit([':', '-']).next().and_then(|port| port.parse().ok());
                Some(Found { path, owner, same_port: port == Some(self.on.port()) })
            })
            .collect();
        found.sort_by(|one, other| one.path.cmp(&other.path));
        found
    }

    /// Whether this box wrote the folder. A named owner must have this box's name. An unnamed owner must have
    /// had this box's port, or the folder must be `former`, the one named after this box's address.
    fn is_own(&self, found: &Found, former: &Path) -> bool {
        match found.owner.as_ref().and_then(|owner| owner.name.as_ref()) {
            Some(name) => self.owner.name.as_ref() == Some(name),
            None => found.path == former || found.same_port,
        }
    }

    /// Moves a log into this box's folder, along with any of its files in the old format. The log itself is
    /// moved after those, so that the next start can resume the move after a crash.
    fn take(&self, log: &str, from: &Path) -> anyhow::Result<()> {
        if let Err(error) = Folder::open(&from.join(log)) {
            bail!(
                "cannot move this server's data from {} to {}: {error}",
                from.display(),
                self.path.display()
            );
        }
        create_folder(&self.path)?;
        let moved = || -> io::Result<()> {
            let former =
                log.strip_suffix(".local").map(|id| [format!("{id}.log.taken"), format!("{id}.log")]);
            let witness = format!("{log}.exists");
            for name in former.iter().flatten().map(String::as_str).chain([log, &witness]) {
                if from.join(name).exists() && !self.path.join(name).exists() {
                    fs::rename(from.join(name), self.path.join(name))?;
                }
            }
            sync(&self.path)?;
            sync(from)
        };
        let (old, new) = (from.join(log), self.path.join(log));
        moved().with_context(|| format!("cannot move {} to {}", old.display(), new.display()))?;
        info!("server: took over a log from={} to={}", old.display(), new.display());
        // Remove the old folder if nothing but its owner file is left.
        if fs::read_dir(from).is_ok_and(|left| left.flatten().all(|entry| entry.file_name() == OWNER)) {
            let _ = fs::remove_file(from.join(OWNER));
            let _ = fs::remove_dir(from);
        }
        Ok(())
    }

    fn write_owner(&self) -> anyhow::Result<()> {
        if owner_of(&self.path).as_ref() == Some(&self.owner) {
            return Ok(());
        }
        create_folder(&self.path)?;
        let unfinished = self.path.join("owner.json.new");
        let mut file = private::file().create(true).truncate(true).open(&unfinished)?;
        file.write_all((serde_json::to_string(&self.owner)? + "\n").as_bytes())?;
        file.sync_all()?;
        fs::rename(&unfinished, self.path.join(OWNER))?;
        sync(&self.path)?;
        Ok(())
    }
}

/// Reads a folder's owner file, if there is one.
fn owner_of(folder: &Path) -> Option<Owner> {
    let path = folder.join(OWNER);
    match fs::read(&path) {
        Ok(text) => serde_json::from_slice(&text)
            .inspect_err(|error| {
                warn!("server: cannot read the owner file path={} why=\"{error}\"", path.display());
            })
            .ok(),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => {
            warn!("server: cannot read the owner file path={} why=\"{error}\"", path.display());
            None
        }
    }
}

/// Syncs a folder, so that its entries are durable.
fn sync(folder: &Path) -> io::Result<()> {
    fs::File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {

    use ovid_server::config::{Format, read};

    use super::*;

    const LOG: &str = r#""log": {"members": ["chat-1"]}"#;

    /// Writes a stub log without an owner file.
    fn write(folder: &Path, log: &str, text: &str) {
        fs::create_dir_all(folder.join(log)).expect("a folder");
        fs::write(folder.join(log).join("segment"), text).expect("written");
    }

    fn prepared(data: &Path, on: &str, name: Option<&str>) -> Result<String, String> {
        let name = name.map_or(String::new(), |name| format!(r#""name": "{name}""#));
        let text = format!(
            r#"{{"chat-1": {{"type": "ledger", "box": "{on}", "attrs": {{{LOG}}}}},
                "s": {{"type": "box", "box": "{on}", "attrs": {{{name}}}}}}}"#
        );
        let configuration = read(&text, Format::Json, &crate::stand_ins::registry()).expect("right");
        let on = on.parse().expect("an address");
        prepare(data, Path::new(""), &configuration, on).map_err(|error| format!("{error:#}"))?;
        let path = data.join(configuration.settings_of(on).folder_of(on)).join("chat-1.store/segment");
        Ok(fs::read_to_string(path).unwrap_or_default())
    }

    #[test]
    fn a_server_with_a_new_address_or_name_finds_its_data() {
        let scratch = tempfile::tempdir().expect("a folder");
        let data = scratch.path().join("data");
        assert_eq!(prepared(&data, "10.0.0.1:4101", None).as_deref(), Ok(""), "the first start");
        write(&data.join("10.0.0.1-4101"), "chat-1.store", "old");
        assert_eq!(prepared(&data, "10.0.0.2:4101", None).as_deref(), Ok("old"));
        assert!(!data.join("10.0.0.1-4101").exists());
        assert_eq!(prepared(&data, "10.0.0.3:4101", Some("east-1")).as_deref(), Ok("old"));
        assert_eq!(
            prepared(&data, "[::1]:4105", Some("east-1")).as_deref(),
            Ok("old"),
            "the name identifies the box"
        );
    }

    #[test]
    fn data_of_an_older_release_is_taken_over() {
        let scratch = tempfile::tempdir().expect("a folder");
        write(&scratch.path().join("[--1]-4101"), "chat-1.store", "old");
        write(&scratch.path().join("[--1]-4201"), "chat-1.store", "of another cluster");
        assert_eq!(prepared(scratch.path(), "[::1]:4101", Some("east-1")).as_deref(), Ok("old"));
        assert_eq!(
            prepared(scratch.path(), "[::1]:4201", Some("west-1")).as_deref(),
            Ok("of another cluster")
        );
    }

    #[test]
    fn data_that_may_belong_to_another_server_is_not_moved() {
        let scratch = tempfile::tempdir().expect("a folder");
        let data = scratch.path();
        write(&data.join("10.0.0.1-4101"), "chat-1.store", "old");
        assert_eq!(prepared(data, "10.0.0.1:4102", None).as_deref(), Ok(""), "another port");
        assert_eq!(prepared(data, "10.0.0.1:4101", Some("east-1")).as_deref(), Ok("old"));
        assert_eq!(prepared(data, "10.0.0.1:4101", Some("west-1")).as_deref(), Ok(""), "another cluster");
        fs::remove_dir_all(data.join("west-1")).expect("removed");
        fs::rename(data.join("east-1"), data.join("west-1")).expect("a wrong move");
        let refused = prepared(data, "10.0.0.1:4101", Some("west-1")).expect_err("refused");
        assert!(
            refused.contains("west-1 belongs to east-1, and this is west-1: choose another"),
            "{refused}"
        );
        fs::remove_file(data.join("west-1/owner.json")).expect("removed");
        assert_eq!(prepared(data, "10.0.0.1:4101", Some("west-1")).as_deref(), Ok("old"));
    }

    #[test]
    fn a_box_that_moves_and_gets_replicas_does_not_leave_its_local_log_behind() {
        let scratch = tempfile::tempdir().expect("a folder");
        write(&scratch.path().join("127.0.0.1-4061"), "store.local", "old");
        let prepare_on = |on: &str| {
            let text = format!(r#"{{"store": {{"type": "kvs", "replicas": 1, "boxes": ["{on}"]}}}}"#);
            let configuration = read(&text, Format::Json, &crate::stand_ins::registry()).expect("right");
            prepare(scratch.path(), Path::new(""), &configuration, on.parse().expect("an address"))
        };
        let refused = prepare_on("127.0.0.2:4061").expect_err("refused").to_string();
        assert!(refused.contains("store.local has records of store: move it into"), "{refused}");
        prepare_on("127.0.0.2:4062").expect("another box");
    }

    #[test]
    fn data_of_a_running_or_an_unknown_server_is_not_moved() {
        let scratch = tempfile::tempdir().expect("a folder");
        let data = scratch.path();
        write(&data.join("10.0.0.1-4101"), "chat-1.store", "one");
        let lock = Folder::open(&data.join("10.0.0.1-4101/chat-1.store")).expect("in use from now on");
        let busy = prepared(data, "10.0.0.3:4101", None).expect_err("refused");
        assert!(busy.contains("in use"), "{busy}");
        drop(lock);
        write(&data.join("10.0.0.2-4101"), "chat-1.store", "other");
        let which = prepared(data, "10.0.0.3:4101", None).expect_err("refused");
        assert!(which.contains("10.0.0.1-4101, ") && which.contains("it is unclear which"), "{which}");
    }
}
