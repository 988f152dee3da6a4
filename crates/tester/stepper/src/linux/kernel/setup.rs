//! Prepares a program's mounts for virtual time.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::threadless::Threadless;
use super::{cpu_info, interfaces, sysfs};
use crate::files::mounts::DEVICES;
use crate::{CPUS, Files, Host, Image, Mount, PowerLoss, Program, WORKING_DIRECTORY, sys};

/// A temporary folder for the files that the stepper shows to a program. Dropping it deletes the folder. In a
/// host's own temporary folder, it is created with its first file, which many programs never need.
pub(crate) struct Private(pub(crate) PathBuf);

/// Prepares the host's files, and returns the program with the real paths of its folder and its report file.
pub(super) fn with_real_paths(program: &Program, host: &Host, files: &Files) -> io::Result<Program> {
    if program.host.is_none() {
        files.clear_memory()?;
    }
    host.root.as_ref().map_or_else(|| files.mount(&host.mounts), |root| files.mount_root(root))?;
    files.table().set_power_loss(program.power_loss);
    files.table().set_limit(program.disk_bytes_max.unwrap_or(u64::MAX));
    let real =
        |nominal: &Path| files.with(|table| table.find(nominal).and_then(|inode| table.own_path(inode)));
    let mut program = program.clone();
    if let Some(nominal) = own_folder(host, &program.folder) {
        program.folder = real(&nominal)?;
    } else if host.root.is_some() {
        // Its Landlock ruleset has only the mounts that virtual time adds.
        program.host = Some(host.clone());
    }
    program.report_file = program.report_file.as_deref().map(real).transpose()?;
    Ok(program)
}

/// Whether a real path is that of a file which the stepper has written for a program.
pub(crate) fn is_generated(real: &Path) -> bool {
    real.iter().any(|part| part.as_encoded_bytes().starts_with(PRIVATE_PREFIX.as_bytes()))
}

/// The program's host, before virtual time adds to it.
pub(crate) fn given_host(program: &Program) -> Host {
    program.host.clone().unwrap_or_else(|| Host { mounts: program.mounts.clone(), ..Host::default() })
}

/// The nominal path of a program's folder, if that belongs to the host's files.
fn own_folder(host: &Host, folder: &Path) -> Option<PathBuf> {
    if host.mounts.iter().any(|mount| mount.is_joined && folder.starts_with(&mount.real)) {
        return Some(folder.to_owned());
    }
    let canonical = folder.canonicalize().unwrap_or_default();
    let mut own = host.mounts.iter().filter(|mount| mount.is_own());
    own.find(|mount| mount.real == folder || mount.real == canonical).map(|mount| mount.real.clone())
}

impl Private {
    pub(crate) fn new(program: &Program) -> io::Result<Self> {
        let parent = program.host.as_ref().and_then(|host| host.temporary.clone());
        let name = format!("{PRIVATE_PREFIX}{:016x}", sys::random());
        let can_wait = parent.is_some() && program.host.as_ref().is_some_and(|host| host.root.is_none());
        let path = parent.unwrap_or_else(std::env::temp_dir).canonicalize()?.join(name);
        if !can_wait {
            // A program that root has started may become another user.
            fs::DirBuilder::new().mode(0o711).create(&path)?;
        }
        Ok(Self(path))
    }

    /// Writes the contents of a file in /proc, and returns its real path. Open descriptors keep the old ones.
    pub(crate) fn generate(&self, shown: &Path, text: &str) -> io::Result<PathBuf> {
        assert!(shown.starts_with("/proc"));
        let path: PathBuf = self.0.iter().chain(shown.iter().skip(1)).collect();
        if fs::remove_file(&path).is_err() {
            fs::create_dir_all(path.parent().unwrap_or(&self.0))?;
        }
        fs::write(&path, text).map(|()| path)
    }

    /// The program's host, with the mounts that virtual time adds, and the files that those still lack.
    pub(crate) fn host(&self, program: &Program) -> io::Result<(Host, Vec<(PathBuf, String)>)> {
        let mut unwritten = Vec::new();
        let mut host = given_host(program);
        if program.host.is_none() {
            let shared_memory = self.0.join("shm");
            fs::create_dir_all(shared_memory.join("node"))?;
            host.mounts.push(Mount::new("/dev/shm", shared_memory, true));
            host.mounts.push(Mount::new(WORKING_DIRECTORY, program.folder.canonicalize()?, true));
        }
        if host.root.is_some() {
            assert!(host.mounts.is_empty(), "a container has the mounts of its root");
            host.temporary = Some(self.0.clone());
            host.mounts
                .extend(DEVICES.map(|name| format!("/dev/{name}")).map(|it| Mount::new(&it, &it, true)));
            // The stepper answers for the terminals inside it.
            fs::create_dir(self.0.join("pts"))?;
            host.mounts.push(Mount::new("/dev/pts", self.0.join("pts"), false));
        } else if program.power_loss != PowerLoss::Harmless && own_folder(&host, &program.folder).is_none() {
            // Only a file in the table can lose anything.
            let folder = program.folder.canonicalize()?;
            let image = Some(Image::of_folder(&folder, |_| false));
            host.mounts.insert(0, Mount { image, ..Mount::new(&folder, &folder, true) });
        }
        // Of two mounts at one path the first applies, so the second only names the generated files.
        host.mounts
            .extend([Mount::new("/proc", "/proc", true), Mount::new("/proc", self.0.join("proc"), false)]);
        for (path, text) in fixed_files() {
            if host.root.is_some() && path.starts_with("/etc") {
                continue;
            }
            let copy = self.0.join(path.replace('/', "-"));
            unwritten.push((copy.clone(), text));
            host.mounts.push(Mount::new(path, copy, false));
        }
        if host.root.is_none() {
            for (path, files) in sysfs::folders(&interfaces::of_host(Some(&host))) {
                let copy = self.0.join(path.replace('/', "-"));
                unwritten.extend(files.into_iter().map(|(name, text)| (copy.join(name), text)));
                host.mounts.push(Mount::new(path, copy, false));
            }
        }
        if host.root.as_ref().is_some_and(|root| !root.has_init) {
            return Ok((host, unwritten));
        }
        let init = self.0.join("init");
        let files = Threadless::init().files().into_iter().filter(|it| host.root.is_none() || it.0 != "fd/");
        unwritten.extend(files.map(|(name, text)| (init.join(name), text)));
        if host.root.is_some() {
            fs::create_dir(&init)?;
            // Programs log to the streams of a container's init, which its child has inherited.
            std::os::unix::fs::symlink("../2/fd", init.join("fd"))?;
        }
        host.mounts.push(Mount::new("/proc/1", init, false));
        Ok((host, unwritten))
    }
}

impl Drop for Private {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Files that runtimes read and whose contents vary, each with its constant replacement.
fn fixed_files() -> [(&'static str, String); 5] {
    let for_each_cpu =
        |text: &str| (0..CPUS).map(|cpu| text.replace('#', &cpu.to_string())).collect::<String>();
    let all = format!("0-{}\n", CPUS - 1);
    [
        ("/proc/cpuinfo", for_each_cpu(&cpu_info::PARAGRAPH)),
        ("/etc/mtab", MOUNTS.to_owned()),
        ("/sys/devices/system/cpu/online", all.clone()),
        ("/sys/devices/system/cpu/possible", all.clone()),
        ("/sys/devices/system/cpu/present", all),
    ]
}

const PRIVATE_PREFIX: &str = "ovid-stepper-";
/// The real mounts differ between machines and between terminals.
pub(crate) const MOUNTS: &str = "\
    /dev/vda / ext4 rw,relatime 0 0\n\
    proc /proc proc rw,relatime 0 0\n\
    tmpfs /dev/shm tmpfs rw,relatime 0 0\n";
/// Without /dev/shm.
pub(crate) const MOUNT_INFO: &str = "\
    20 1 254:0 / / rw,relatime - ext4 /dev/vda rw\n\
    21 20 0:20 / /proc rw,relatime - proc proc rw\n";
