//! Gives the copy of a process its own working directory and its own mapped files.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;

use super::because;
use super::files::Copier;
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::area;
use crate::linux::kernel::sharing::private_pages;
use crate::maps;
use crate::shared::{BASE, STATE};

impl Stepper {
    /// Leaves the new process `tracee` without descriptors.
    pub(super) fn replace_mappings(
        &mut self,
        original: Tracee,
        tracee: Tracee,
        copier: &mut Copier<'_>,
    ) -> io::Result<()> {
        let folder = copier.reopen(&File::open(original.proc_path("cwd"))?)?;
        let executable = fs::read_link(original.proc_path("exe"))?;
        let mut mappings = Vec::new();
        for mapping in original.mappings() {
            let file = if mapping.is_shared && (BASE..BASE + area::BYTES).contains(&mapping.range.start) {
                Some(self.kernel.shared.file.try_clone()?)
            } else if !mapping.is_shared && mapping.path == executable {
                // Nobody can write to a program that runs.
                None
            } else {
                copier.mapped(original, &mapping)?
            };
            mappings.extend(file.map(|file| (mapping, file)));
        }
        let files: Vec<_> =
            mappings.iter().map(|it| &it.1).chain([&folder]).map(AsRawFd::as_raw_fd).collect();
        let mut replace = || {
            for arguments in maps::advice_against_forks(original.0) {
                self.kernel.inject(tracee, libc::SYS_madvise, &arguments)?;
            }
            self.close_all(tracee)?;
            let numbers = self.kernel.give_files(tracee, &files, STATE)?;
            for ((mapping, file), &number) in mappings.iter().zip(&numbers) {
                let pages = private_pages(original, mapping, file, u64::MAX)?;
                self.kernel.map_again(tracee, mapping, number, &pages)?;
            }
            self.kernel.inject(tracee, libc::SYS_fchdir, &[numbers[mappings.len()]])?;
            self.close_all(tracee)
        };
        replace().map_err(because("its mapped files cannot be replaced"))
    }
}
