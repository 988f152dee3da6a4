//! An in-memory file system for tests. It simulates the effects of a power failure, and can inject an error
//! at any call.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ovid_agent::rng::Rng;

use super::capacity::Capacity;
use super::files::Files;

/// Returns the number of seeds for the crash tests, if a long run was requested.
pub(super) fn seeds() -> Option<u64> {
    std::env::var("OVID_STORE_SEEDS").ok().and_then(|text| text.parse().ok())
}

/// A folder in memory.
#[derive(Clone, Debug, Default)]
pub(super) struct Memory {
    inner: Arc<Mutex<Inner>>,
}

/// What happens to unsynced writes at a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// All are lost.
    All,
    /// All are kept, as if only the process had crashed.
    Nothing,
    /// A prefix is kept, which may end in the middle of a write.
    Torn,
    /// A random subset of each write's blocks is kept.
    Holes,
}

#[derive(Debug, Default)]
struct Inner {
    files: Vec<Disk>,
    /// The directory as processes see it. `durable_names` is the directory on disk.
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    /// The directory after each unsynced change, in order.
    renamed: Vec<BTreeMap<String, usize>>,
    /// The number of mutating calls so far.
    calls: u64,
    /// The number of the call that fails. If `power_fails` is set, all later calls fail too.
    fails_at: Option<u64>,
    power_fails: bool,
    /// Whether a call that failed was a sync.
    has_failed_sync: bool,
    /// The capacity that is reported. It is not enforced.
    capacity: Option<Capacity>,
    /// The file whose next sync blocks, and the other end of its [`Stall`].
    stall: Option<(usize, Receiver<io::Result<()>>)>,
}

/// Controls a sync that blocks until the test ends it.
#[derive(Debug)]
pub(super) struct Stall(SyncSender<io::Result<()>>);

impl Stall {
    pub(super) fn wait_until_reached(&self) {
        self.0.send(Ok(())).expect("the sync is waiting");
    }

    pub(super) fn end(self, result: io::Result<()>) {
        self.0.send(result).expect("the sync is waiting");
    }
}

#[derive(Clone, Debug, Default)]
struct Disk {
    seen: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<Change>,
    written_bytes: usize,
}

#[derive(Clone, Debug)]
enum Change {
    Write(usize, Vec<u8>),
    Len(usize),
}

impl Disk {
    fn change(bytes: &mut Vec<u8>, change: &Change) {
        match change {
            Change::Write(at, new) => {
                let end = at + new.len();
                bytes.resize(bytes.len().max(end), 0);
                bytes[*at..end].copy_from_slice(new);
            }
            Change::Len(len) => bytes.resize(*len, 0),
        }
    }

    fn lose(&mut self, loss: Loss, rng: &mut Rng) {
        let pending = std::mem::take(&mut self.pending);
        let kept = match loss {
            Loss::All => 0,
            Loss::Nothing => pending.len(),
            Loss::Torn | Loss::Holes => rng.index(pending.len() + 1),
        };
        for (position, change) in pending.into_iter().enumerate() {
            match change {
                Change::Write(at, bytes) if loss == Loss::Holes => {
                    for (block, part) in bytes.chunks(BLOCK_BYTES).enumerate() {
                        if rng.below(2) == 0 {
                            let part = Change::Write(at + block * BLOCK_BYTES, part.to_vec());
                            Self::change(&mut self.durable, &part);
                        }
                    }
                }
                Change::Write(at, bytes) if loss == Loss::Torn && position == kept => {
                    let part = bytes[..rng.index(bytes.len() + 1)].to_vec();
                    Self::change(&mut self.durable, &Change::Write(at, part));
                }
                change if position < kept => Self::change(&mut self.durable, &change),
                _ => {}
            }
        }
        self.seen = self.durable.clone();
    }
}

impl Memory {
    /// Makes the `call`-th mutating call from now fail. If `power_fails` is set, all later calls fail too.
    pub(super) fn fail_at(&self, call: u64, power_fails: bool) {
        let mut inner = self.inner();
        (inner.calls, inner.fails_at, inner.power_fails) = (0, Some(call), power_fails);
    }

    pub(super) fn stall_next_sync(&self, name: &str) -> Stall {
        let ((sender, receiver), mut inner) = (sync_channel(0), self.inner());
        inner.stall = Some((inner.names[name], receiver));
        Stall(sender)
    }

    /// Whether the injected failure has occurred.
    pub(super) fn has_failed(&self) -> bool {
        let inner = self.inner();
        inner.fails_at.is_some_and(|at| inner.calls >= at)
    }

    pub(super) fn has_failed_sync(&self) -> bool {
        self.inner().has_failed_sync
    }

    /// Reports a disk of 100 GiB with this much free space from now on.
    pub(super) fn set_free(&self, free_bytes: u64) {
        self.inner().capacity = Some(Capacity { total_bytes: 100 << 30, free_bytes });
    }

    /// Returns the files as they would be after a power failure.
    pub(super) fn restart(&self, loss: Loss, seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let inner = self.inner();
        let mut files = inner.files.clone();
        for file in &mut files {
            file.lose(loss, &mut rng);
        }
        let kept = match loss {
            Loss::All => 0,
            Loss::Nothing => inner.renamed.len(),
            Loss::Torn | Loss::Holes => rng.index(inner.renamed.len() + 1),
        };
        let names = kept.checked_sub(1).map_or(&inner.durable_names, |last| &inner.renamed[last]).clone();
        let durable_names = names.clone();
        Self { inner: Arc::new(Mutex::new(Inner { files, names, durable_names, ..Inner::default() })) }
    }

    /// Corrupts a file, both in the cache and on disk.
    pub(super) fn damage(&self, name: &str, damage: impl FnOnce(&mut Vec<u8>)) {
        let mut inner = self.inner();
        let file = inner.names[name];
        damage(&mut inner.files[file].seen);
        inner.files[file].durable = inner.files[file].seen.clone();
    }

    /// Keeps all unsynced writes in the cache but never stores them, as Linux does after a failed sync.
    pub(super) fn mark_clean(&self) {
        for file in &mut self.inner().files {
            file.pending.retain(|change| matches!(change, Change::Len(_)));
        }
    }

    /// Returns the contents of a file.
    pub(super) fn bytes(&self, name: &str) -> Vec<u8> {
        let inner = self.inner();
        inner.files[inner.names[name]].seen.clone()
    }

    /// Returns the number of bytes written to a file since the last call.
    pub(super) fn take_written_bytes(&self, name: &str) -> usize {
        let mut inner = self.inner();
        let file = inner.names[name];
        std::mem::take(&mut inner.files[file].written_bytes)
    }

    /// Returns an independent copy of the folder.
    pub(super) fn copy(&self) -> Self {
        self.restart(Loss::Nothing, 0)
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no test panics while holding the lock")
    }

    /// Counts a mutating call, and fails it if a failure is due.
    fn changing(&self) -> io::Result<MutexGuard<'_, Inner>> {
        let mut inner = self.inner();
        inner.calls += 1;
        match inner.fails_at {
            Some(at) if inner.calls == at || inner.power_fails && inner.calls > at => {
                Err(io::Error::from(ErrorKind::StorageFull))
            }
            _ => Ok(inner),
        }
    }

    fn syncing(&self) -> io::Result<MutexGuard<'_, Inner>> {
        self.changing().inspect_err(|_| self.inner().has_failed_sync = true)
    }

    fn rename_all(inner: &mut Inner, change: impl FnOnce(&mut BTreeMap<String, usize>)) {
        change(&mut inner.names);
        let names = inner.names.clone();
        inner.renamed.push(names);
    }
}

fn to_usize(at: u64) -> usize {
    usize::try_from(at).expect("tests are small")
}

impl Files for Memory {
    type File = usize;

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.inner().names.keys().cloned().collect())
    }

    fn create(&self, name: &str) -> io::Result<usize> {
        let mut inner = self.changing()?;
        inner.files.push(Disk::default());
        let file = inner.files.len() - 1;
        Self::rename_all(&mut inner, |names| {
            names.insert(name.to_owned(), file);
        });
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<usize> {
        self.inner().names.get(name).copied().ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn len(&self, file: &usize) -> io::Result<u64> {
        Ok(self.inner().files[*file].seen.len() as u64)
    }

    fn read_at(&self, file: &usize, into: &mut [u8], at: u64) -> io::Result<usize> {
        let inner = self.inner();
        let bytes = &inner.files[*file].seen;
        let from = to_usize(at).min(bytes.len());
        let upto = (from + into.len()).min(bytes.len());
        into[..upto - from].copy_from_slice(&bytes[from..upto]);
        Ok(upto - from)
    }

    fn write_at(&self, file: &usize, bytes: &[u8], at: u64) -> io::Result<()> {
        let change = Change::Write(to_usize(at), bytes.to_vec());
        let failed = self.changing().map(drop);
        // A failed write may still have partly reached the disk.
        let mut inner = self.inner();
        let disk = &mut inner.files[*file];
        if failed.is_ok() {
            disk.written_bytes += bytes.len();
            Disk::change(&mut disk.seen, &change);
        }
        disk.pending.push(change);
        failed
    }

    fn set_len(&self, file: &usize, len: u64) -> io::Result<()> {
        let mut inner = self.changing()?;
        let disk = &mut inner.files[*file];
        let change = Change::Len(to_usize(len));
        Disk::change(&mut disk.seen, &change);
        disk.pending.push(change);
        Ok(())
    }

    fn preallocate(&self, file: &usize, len: u64) -> io::Result<()> {
        let len = len.max(self.len(file)?);
        self.set_len(file, len)
    }

    fn sync(&self, file: &usize) -> io::Result<()> {
        let stall = self.inner().stall.take_if(|(stalled, _)| stalled == file);
        if let Some((_, messages)) = stall {
            // The timeout prevents a deadlock if the test's own thread is waiting for this sync.
            let next = || messages.recv_timeout(Duration::from_secs(60)).map_err(io::Error::other)?;
            next().and_then(|()| next())?;
        }
        let mut inner = self.syncing()?;
        let disk = &mut inner.files[*file];
        for change in std::mem::take(&mut disk.pending) {
            Disk::change(&mut disk.durable, &change);
        }
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut inner = self.changing()?;
        Self::rename_all(&mut inner, |names| {
            let file = names.remove(from).expect("it is there");
            names.insert(to.to_owned(), file);
        });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut inner = self.changing()?;
        Self::rename_all(&mut inner, |names| {
            names.remove(name);
        });
        Ok(())
    }

    fn capacity(&self) -> Option<Capacity> {
        self.inner().capacity
    }

    fn sync_folder(&self) -> io::Result<()> {
        let mut inner = self.syncing()?;
        inner.durable_names = inner.names.clone();
        inner.renamed.clear();
        Ok(())
    }
}

/// The unit that the disk writes atomically.
const BLOCK_BYTES: usize = 64;
