//! The folders in /proc of processes that have died and have not been reaped. The kernel has none, because
//! the stepper reaps every process at once.

use std::io;
use std::path::{Path, PathBuf};

use super::machine::JIFFY_NS;
use crate::linux::Stepper;
use crate::linux::kernel::processes::{Relations, Zombie};
use crate::shared::clock::BOOT_NS;

impl Stepper {
    /// Writes the folder, and returns its real path.
    pub(super) fn write_zombie_folder(&self, zombie: Zombie) -> io::Result<PathBuf> {
        let Zombie { id, status, user, relations: Relations { parent, group, session, .. }, .. } = zombie;
        let (name, zeros) = (zombie.name(), |count| " 0".repeat(count));
        // The fields from the 7th on: the terminal, counters, the priority, one thread, and the start. The
        // 38th is the signal to the parent, and the 52nd the status.
        let rest = format!("0 -1{} 20 0 1 0 {}{} 17{}", zeros(9), BOOT_NS / JIFFY_NS, zeros(15), zeros(13));
        let users = format!("\t{user}").repeat(4);
        let files = [
            ("stat", format!("{id} ({name}) Z {parent} {group} {session} {rest} {status}\n")),
            ("statm", format!("0{}\n", zeros(6))),
            ("cmdline", String::new()),
            ("comm", format!("{name}\n")),
            (
                "status",
                format!(
                    "Name:\t{name}\nState:\tZ (zombie)\nTgid:\t{id}\nPid:\t{id}\nPPid:\t{parent}\nUid:{users}\n\
                     Threads:\t1\n"
                ),
            ),
        ];
        let mut real = PathBuf::new();
        for (file, text) in files {
            real = self.private.generate(Path::new(&format!("/proc/{id}/{file}")), &text)?;
        }
        real.pop();
        Ok(real)
    }
}
