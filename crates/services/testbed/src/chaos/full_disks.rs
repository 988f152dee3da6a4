//! Full-disk faults. Each server keeps its data on its own small in-memory file system, which this module
//! fills from time to time. These faults have their own schedule, so a server may also be killed, restarted
//! or wiped while its disk is full. Mounting the file systems works only inside the namespaces that
//! [`enter`](super::network::enter) creates.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use anyhow::{Context, ensure};
use ovid_agent::rng::{Probability, Rng};
use ovid_store::RESERVE;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};

use super::injector::{Due, Injector, steps};
use super::network::run;
use super::servers::{Disk, Servers};
use super::{Options, Progress, create_folder};

#[derive(Debug, Default)]
pub(super) struct FullDisks {
    disks: Vec<Disk>,
    /// For each disk, its server's number in the `Network`, or `None` if the server has no network namespace
    /// of its own.
    hosts: Vec<Option<usize>>,
    /// The files that currently occupy the disks' free space. They are unlinked, so wiping a data folder does
    /// not remove them.
    fillers: Vec<File>,
    /// The number of faults so far.
    count: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Fill {
    /// The disks to fill, each with its name.
    disks: Vec<(usize, String)>,
    /// Whether to also delete each log's reserve (a preallocated file), so that the log fails the next time
    /// it needs space.
    takes_reserves: bool,
}

impl fmt::Display for Fill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.disks.iter().map(|(_, name)| name.as_str()).collect();
        write!(
            f,
            "full disk of {}{}",
            names.join(", "),
            if self.takes_reserves { ", without a reserve" } else { "" }
        )
    }
}

impl FullDisks {
    /// Mounts a file system on each data folder, with room for the data that the run can produce.
    pub(super) fn mount(&mut self, servers: &Servers, options: &Options) -> anyhow::Result<()> {
        // Loopback is down in a new namespace, and in a run without partitions nothing else brings it up.
        run("ip", &["link", "set", "lo", "up"])?;
        let requests =
            (options.duration.as_secs() * options.clients as u64).saturating_mul(options.rate.into());
        let size =
            format!("size={}k", (DISK_KIB_MIN + requests.saturating_mul(KIB_PER_REQUEST)).min(DISK_KIB_MAX));
        for (disk, host) in servers.disks() {
            create_folder(&disk.data)?;
            run("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", text(&disk.data)?])?;
            self.disks.push(disk.clone());
            self.hosts.push(host);
        }
        Ok(())
    }

    /// Fills and frees disks until `has_ended` returns true. Then waits until every server has recovered by
    /// itself.
    pub(super) fn inject_until(
        &mut self,
        has_ended: impl Fn() -> bool,
        seed: u64,
        progress: &Progress<'_>,
    ) -> anyhow::Result<()> {
        let mut rng = Rng::new(seed ^ SEED_SALT);
        let name = |disk: &Disk| disk.data.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let mut disks: Vec<(usize, String)> = self.disks.iter().map(name).enumerate().collect();
        let schedule = std::iter::repeat_with(|| {
            rng.shuffle(&mut disks);
            let some = disks[..=rng.index(disks.len())].to_vec();
            let fill = Fill { disks: some, takes_reserves: rng.chance(Probability::percent(50)) };
            let [pause, duration] = [(); 2].map(|()| Due::After(rng.duration(PHASE_MIN, PHASE_MAX)));
            steps(None, &fill, pause, duration)
        });
        self.apply(schedule.flatten(), Duration::MAX, has_ended, progress)?;
        let limit = Instant::now() + RECOVERY_TIMEOUT;
        for (disk, host) in self.disks.iter().zip(&self.hosts) {
            while let Err(why) = check_recovered(disk, *host) {
                ensure!(Instant::now() < limit, "{} has not recovered from its full disk: {why}", name(disk));
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Replaces each file system with a copy of its files, which outlives the namespace. The servers must
    /// have stopped. Returns the number of faults.
    pub(super) fn unmount(mut self) -> anyhow::Result<u64> {
        self.fillers.clear();
        for Disk { data, .. } in &self.disks {
            let copy = data.with_extension("copy");
            run("cp", &["-a", text(data)?, text(&copy)?])?;
            run("umount", &["--lazy", text(data)?])?;
            fs::rename(&copy, data).with_context(|| format!("cannot rename {}", copy.display()))?;
        }
        Ok(self.count)
    }
}

impl Injector for FullDisks {
    type Fault = Fill;

    fn inject(&mut self, fill: &Fill) -> anyhow::Result<()> {
        self.count += 1;
        for (disk, _) in &fill.disks {
            let data = &self.disks[*disk].data;
            let path = data.join("filler");
            let filler = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
            // Ignore errors, because a concurrent wipe may have removed the file already.
            let _ = fs::remove_file(path);
            grow(&filler);
            if fill.takes_reserves {
                remove_reserves(data);
                grow(&filler);
            }
            self.fillers.push(filler);
        }
        Ok(())
    }

    fn repair(&mut self, _: &Fill) -> anyhow::Result<()> {
        self.fillers.clear();
        Ok(())
    }

    /// This injector has no processes to check. It uses the periodic call to grow the filler files into any
    /// space that the servers have freed, as a runaway program would.
    fn check_processes(&self) -> anyhow::Result<()> {
        self.fillers.iter().for_each(grow);
        Ok(())
    }
}

/// Allocates all free space to `filler`. Makes several attempts, because a server's concurrent write can make
/// the allocation fail.
fn grow(filler: &File) {
    for _ in 0..5 {
        let free_bytes = fstatvfs(filler).map_or(0, |stat| stat.f_bavail * stat.f_frsize);
        let end = filler.metadata().map_or(0, |file| file.len());
        if free_bytes == 0 || fallocate(filler, FallocateFlags::empty(), end, free_bytes).is_ok() {
            return;
        }
    }
}

fn remove_reserves(folder: &Path) {
    let _ = fs::remove_file(folder.join(RESERVE));
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        remove_reserves(&entry.path());
    }
}

/// Fails if one of the server's logs has failed or still reports a full disk. The error holds the server's
/// status.
fn check_recovered(disk: &Disk, host: Option<usize>) -> Result<(), String> {
    let status = disk.status(host).map_err(|error| error.to_string())?;
    let is_sound = status.contains(r#""disk_full":0"#)
        && !status.contains(r#""disk_full":1"#)
        && !status.contains(r#""trouble":"#);
    if is_sound { Ok(()) } else { Err(status) }
}

fn text(path: &Path) -> anyhow::Result<&str> {
    path.to_str().with_context(|| format!("--faults full: the path {} is not UTF-8", path.display()))
}

const DISK_KIB_MIN: u64 = 32 * 1024;
const DISK_KIB_MAX: u64 = 1024 * 1024;
const KIB_PER_REQUEST: u64 = 2;
/// The bounds on the duration of a fault, and on the pause between two faults.
const PHASE_MIN: Duration = Duration::from_millis(500);
const PHASE_MAX: Duration = Duration::from_secs(6);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Gives these faults their own random stream.
const SEED_SALT: u64 = 0x6675_6c6c;
