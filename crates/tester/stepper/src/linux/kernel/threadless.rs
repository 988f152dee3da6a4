//! The folders in /proc of the processes that have no real counterpart: the host's init, and zombies. Tools
//! that list all processes open the same files for these as for any other.

use super::limits::Limits;
use super::processes::{Relations, Zombie};
use super::usage::{JIFFY_NS, Transfers};
use crate::shared::clock::BOOT_NS;

pub(super) struct Threadless {
    id: i32,
    name: String,
    state: &'static str,
    /// Its parent, its group and its session.
    relatives: [i32; 3],
    user: u32,
    cpu_jiffies: u64,
    started_jiffies: u64,
    command_line: &'static str,
    exit_status: i32,
}

impl Threadless {
    pub(super) fn init() -> Self {
        Self {
            id: 1,
            name: "init".to_owned(),
            state: "S (sleeping)",
            relatives: [0, 1, 1],
            user: 0,
            cpu_jiffies: 0,
            started_jiffies: 1,
            command_line: "init\0",
            exit_status: 0,
        }
    }

    pub(super) fn zombie(zombie: Zombie) -> Self {
        let Relations { parent, group, session, .. } = zombie.relations;
        Self {
            id: zombie.id,
            name: zombie.name(),
            state: "Z (zombie)",
            relatives: [parent, group, session],
            user: zombie.user,
            cpu_jiffies: zombie.usage.cpu_ns / JIFFY_NS,
            started_jiffies: (BOOT_NS + zombie.started_ns) / JIFFY_NS,
            command_line: "",
            exit_status: zombie.status,
        }
    }

    /// The path and the text of each. A path that ends in a slash is an empty folder.
    pub(super) fn files(&self) -> Vec<(String, String)> {
        let of_thread =
            [("stat", self.stat()), ("status", self.status()), ("comm", format!("{}\n", self.name))];
        let of_process = [
            ("cmdline", self.command_line.to_owned()),
            ("statm", "0 0 0 0 0 0 0\n".to_owned()),
            ("io", Transfers::default().describe()),
            ("limits", Limits::default().describe()),
        ];
        let empty =
            ["environ", "maps", "smaps", "smaps_rollup", "fd/", "fdinfo/"].map(|it| (it, String::new()));
        let mut files =
            Vec::from(of_thread.clone().map(|(name, text)| (format!("task/{}/{name}", self.id), text)));
        files.extend(
            of_thread.into_iter().chain(of_process).chain(empty).map(|(name, text)| (name.to_owned(), text)),
        );
        files
    }

    fn stat(&self) -> String {
        let Self {
            id,
            name,
            relatives: [parent, group, session],
            cpu_jiffies,
            started_jiffies,
            exit_status,
            ..
        } = self;
        let (state, zeros) = (&self.state[..1], |count| " 0".repeat(count));
        // The fields from the 7th on: the terminal, counters, times, the priority, one thread, and the start.
        // The 38th is the signal to the parent, and the 52nd the status.
        let rest = format!(
            "0 -1{} {cpu_jiffies} 0 0 0 20 0 1 0 {started_jiffies}{} 17{}",
            zeros(5),
            zeros(15),
            zeros(13)
        );
        format!("{id} ({name}) {state} {parent} {group} {session} {rest} {exit_status}\n")
    }

    fn status(&self) -> String {
        let Self { id, name, state, relatives: [parent, ..], user, .. } = self;
        let ids = format!("\t{user}").repeat(4);
        format!(
            "Name:\t{name}\nState:\t{state}\nTgid:\t{id}\nPid:\t{id}\nPPid:\t{parent}\nUid:{ids}\nGid:{ids}\n\
             Threads:\t1\nvoluntary_ctxt_switches:\t1\nnonvoluntary_ctxt_switches:\t0\n"
        )
    }
}
