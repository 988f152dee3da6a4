//! What the running thread can learn about the processes of its host through /proc.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::{fs, io};

use super::Kernel;
use super::credentials::Credentials;
use super::processes::Zombie;
use super::threadless::Threadless;
use crate::host::ProcessIds;
use crate::host::call::Call;
use crate::host::tracee::Tracee;

/// A `&Kernel` cannot become a `&dyn ProcessIds` itself, because it is unsized.
pub(crate) struct ProcessView<'a>(&'a Kernel);

impl ProcessIds for ProcessView<'_> {
    fn real(&self, id: i32) -> Option<Tracee> {
        self.0.ids.real(id)
    }

    fn shown(&self, tracee: Tracee) -> i32 {
        self.0.ids.shown(tracee)
    }

    fn caller(&self, call: &Call) -> i32 {
        self.0.ids.caller(call)
    }

    fn loaded_program(&self, process: Tracee) -> Option<PathBuf> {
        let address = self.0.processes.get(self.0.ids.shown(process))?.program_address?;
        process.mappings().into_iter().find(|it| it.range.contains(&address)).map(|it| it.path)
    }

    fn zombie_folder(&self, id: i32) -> Option<PathBuf> {
        let folder = self.0.write_zombie_folder(self.0.processes.zombies().find(|it| it.id == id)?);
        folder.inspect_err(|error| log::warn!("stepper: no folder for a zombie id={id}: {error}")).ok()
    }

    fn may_inspect(&self, process: Tracee) -> bool {
        let Some(own) = self.0.task().credentials.as_ref().filter(|_| process != self.0.task().tracee) else {
            return true;
        };
        let target = self.0.processes.get(self.0.ids.shown(process));
        target.is_some_and(|it| own.may_inspect(&self.0.credentials_of(process), it.is_dumpable))
    }
}

impl Kernel {
    pub(crate) fn process_view(&self) -> ProcessView<'_> {
        ProcessView(self)
    }

    /// A path by which a process's program can be opened, and the one that its mappings have.
    pub(crate) fn executable_of(&self, tracee: Tracee) -> (PathBuf, PathBuf) {
        if let Some(path) = self.process_view().loaded_program(tracee) {
            return (path.clone(), path);
        }
        let link = tracee.proc_path("exe");
        let path = link.read_link().unwrap_or_default();
        (link, path)
    }

    /// Those of a process's oldest thread.
    pub(crate) fn credentials_of(&self, process: Tracee) -> Rc<Credentials> {
        let oldest = self.tasks.values().filter(|task| task.tracee == process).min_by_key(|task| task.id);
        oldest.map_or_default(crate::linux::kernel::threads::Task::credentials)
    }

    /// Writes a zombie's folder, and returns its real path. The real kernel has none, because every process
    /// is reaped at once.
    fn write_zombie_folder(&self, zombie: Zombie) -> io::Result<PathBuf> {
        let folder = self.private.0.join(format!("proc/{}", zombie.id));
        for (file, text) in Threadless::zombie(zombie).files() {
            if file.ends_with('/') {
                fs::create_dir_all(folder.join(file))?;
            } else {
                self.private.generate(Path::new(&format!("/proc/{}/{file}", zombie.id)), &text)?;
            }
        }
        Ok(folder)
    }
}
