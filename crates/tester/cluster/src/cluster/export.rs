//! Copies the hosts' files into the results of a run.

use std::sync::Once;
use std::{fs, io};

use ovid_agent::text::print_note;

use super::Cluster;
use crate::blueprint::NodeFiles;
use crate::hosts::CONTROL;

impl Cluster<'_> {
    /// Leaves the folders of the servers and of the test in the run's folder `files`.
    pub fn export_files(&self) -> io::Result<()> {
        let blueprint = self.blueprint;
        let servers =
            blueprint.servers.iter().filter(|it| !blueprint.is_spare(it.id) || self.nodes[&it.id].starts > 0);
        let servers = servers.map(|it| (it.id, blueprint.name(it.id), it.container.is_some()));
        let test = (blueprint.test_hosts.count > 0)
            .then(|| (CONTROL, "test".to_owned(), blueprint.test_hosts.service.is_some()));
        for (host, name, is_container) in servers.chain(test) {
            let to = self.folder.join("files").join(name);
            let unchanged_max = match blueprint.node_files {
                NodeFiles::Auto if !is_container => Some((AUTO_FILES_MAX, AUTO_BYTES_MAX)),
                NodeFiles::All => Some((u64::MAX, u64::MAX)),
                _ => None,
            };
            let is_too_large = self.on_disk(host, (), move |machine, files| {
                let folder = &machine.data_folders()[0];
                // A program may have moved the project, or a folder above it.
                if files.changed_files(folder).is_err_and(|it| it.kind() == io::ErrorKind::NotFound) {
                    return fs::create_dir_all(&to).map(|()| false);
                }
                match unchanged_max {
                    Some((count, bytes)) if files.export_whole(folder, &to, count, bytes)? => Ok(false),
                    _ => files.export(folder, &to).map(|()| unchanged_max.is_some()),
                }
            })?;
            if is_too_large {
                static NOTED: Once = Once::new();
                NOTED.call_once(|| print_note(TOO_LARGE));
            }
        }
        Ok(())
    }
}

const AUTO_FILES_MAX: u64 = 2000;
const AUTO_BYTES_MAX: u64 = 64 << 20;
const TOO_LARGE: &str = "Note: The project is large, so the results' folder `nodes` has only the files that \
                         changed. `--node-files all` adds the others.";
