//! inotify. The kernel sees none of the table's changes, so the table reports them itself.
//!
//! The program's descriptor for an instance is a pipe without a name, which has a byte while events wait.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::rc::Rc;

use libc::{IN_ALL_EVENTS, IN_IGNORED, IN_ISDIR, IN_MASK_ADD, IN_MASK_CREATE, IN_ONESHOT, IN_Q_OVERFLOW};
use ovid_sorted::{SortedMap, SortedSet};

use super::inode::{Attributes, Caller, Inode, Kind};
use super::{FileSystem, Ino};
use crate::errno::Errno;

#[derive(Clone, Default)]
pub(super) struct Watches {
    /// By the inode of the pipe.
    instances: SortedMap<Ino, Instance>,
    /// The files whose last `close` is yet to be reported, each with whether it is open for writing.
    open: SortedSet<(Ino, bool)>,
    /// The watched files that have lost their last name, but are still open.
    deleted: SortedSet<Ino>,
    renames: u32,
    /// Whether an event has been sent since the last step ended.
    has_news: bool,
}

#[derive(Clone)]
struct Instance {
    pipe: Rc<File>,
    user: u32,
    /// The number and the mask of the watch on each file.
    watches: SortedMap<Ino, (i32, u32)>,
    watches_added: i32,
    /// Each is a `struct inotify_event`.
    events: VecDeque<Vec<u8>>,
}

impl Watches {
    pub(super) fn forget(&mut self, inode: Ino) {
        self.instances.remove(&inode);
        self.deleted.remove(&inode);
        self.open.retain(|&(other, _)| other != inode);
    }

    fn of_user(&self, user: u32) -> impl Iterator<Item = &Instance> {
        self.instances.values().filter(move |it| it.user == user)
    }

    fn send(&mut self, target: Ino, mask: u32, cookie: u32, name: &[u8]) {
        for instance in self.instances.values_mut() {
            if let Some(&(number, wanted)) = instance.watches.get(&target)
                && wanted & mask & IN_ALL_EVENTS != 0
            {
                instance.push(number, mask, cookie, name);
                self.has_news = true;
                if wanted & IN_ONESHOT != 0 {
                    instance.remove(target);
                }
            }
        }
    }
}

impl Instance {
    fn push(&mut self, number: i32, mask: u32, cookie: u32, name: &[u8]) {
        let event = if self.events.len() < EVENTS_MAX {
            encode(number, mask, cookie, name)
        } else {
            encode(-1, IN_Q_OVERFLOW, 0, b"")
        };
        // Linux merges an event with the same one before it, and then wakes nobody.
        if self.events.back() == Some(&event) {
            return;
        }
        // Each event is an edge to epoll, and so is each write to an empty pipe.
        if !self.events.is_empty() {
            let _ = (&*self.pipe).read(&mut [0]);
        }
        // The pipe is empty and has a reader, so this cannot fail.
        let _ = (&*self.pipe).write(&[0]);
        self.events.push_back(event);
    }

    fn remove(&mut self, target: Ino) {
        if let Some((number, _)) = self.watches.remove(&target) {
            self.push(number, IN_IGNORED, 0, b"");
        }
    }
}

impl FileSystem {
    /// Returns the real pipe that the program must open for reading.
    pub(crate) fn create_watcher(&mut self, caller: &Caller) -> Result<PathBuf, Errno> {
        let is_full = |watches: &Watches| watches.of_user(caller.user).count() >= INSTANCES_MAX;
        if is_full(&self.watches) {
            // An instance that has been closed stays until its pipe is freed.
            self.free_orphans();
        }
        if is_full(&self.watches) {
            return Err(Errno(libc::EMFILE));
        }
        let inode = self.insert(Inode::new(Kind::Pipe, Attributes::new(0o600, caller)));
        self.orphans.insert(inode, 1);
        let path = self.own_path(inode)?;
        let pipe = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(&path);
        let pipe = Rc::new(self.or_trouble(pipe)?);
        let instance = Instance {
            pipe,
            user: caller.user,
            watches: SortedMap::new(),
            watches_added: 0,
            events: VecDeque::new(),
        };
        self.watches.instances.insert(inode, instance);
        Ok(path)
    }

    /// Gives the instances in a copy of the file system their own pipes.
    pub(super) fn reopen_watchers(&mut self) -> std::io::Result<()> {
        for (inode, mut instance) in std::mem::take(&mut self.watches.instances) {
            let path = self.own_path(inode)?;
            let mut pipe =
                File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(path)?;
            if !instance.events.is_empty() {
                pipe.write_all(&[0])?;
            }
            instance.pipe = Rc::new(pipe);
            self.watches.instances.insert(inode, instance);
        }
        Ok(())
    }

    /// Whether a watcher has got an event since the last call.
    pub(crate) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.watches.has_news)
    }

    pub(crate) fn has_watchers(&self) -> bool {
        !self.watches.instances.is_empty()
    }

    pub(crate) fn is_watcher(&self, inode: Ino) -> bool {
        self.watches.instances.contains_key(&inode)
    }

    /// The size of the events that wait, if the inode is an instance.
    pub(crate) fn unread_event_bytes(&self, watcher: Ino) -> Option<usize> {
        Some(self.watches.instances.get(&watcher)?.events.iter().map(Vec::len).sum())
    }

    /// `target` may be the number of a file outside the table, which never has events.
    pub(crate) fn add_watch(&mut self, watcher: Ino, target: Ino, mask: u32) -> Result<i32, Errno> {
        let user = self.watches.instances.get(&watcher).ok_or(Errno::INVAL)?.user;
        let is_full = self.watches.of_user(user).map(|it| it.watches.len()).sum::<usize>() >= WATCHES_MAX;
        let instance = self.watches.instances.get_mut(&watcher).expect("it has just been found");
        let watch = match instance.watches.get(&target) {
            Some(_) if mask & IN_MASK_CREATE != 0 => return Err(Errno::EXIST),
            Some(&(number, old)) if mask & IN_MASK_ADD != 0 => (number, old | mask),
            Some(&(number, _)) => (number, mask),
            None if is_full => return Err(Errno::NOSPC),
            None => {
                instance.watches_added += 1;
                (instance.watches_added, mask)
            }
        };
        instance.watches.insert(target, watch);
        if mask & libc::IN_CLOSE != 0 {
            self.watches.open = self.open_files();
        }
        Ok(watch.0)
    }

    pub(crate) fn remove_watch(&mut self, watcher: Ino, number: i32) -> Result<(), Errno> {
        let instance = self.watches.instances.get_mut(&watcher).ok_or(Errno::INVAL)?;
        let (&target, _) =
            instance.watches.iter().find(|(_, watch)| watch.0 == number).ok_or(Errno::INVAL)?;
        instance.remove(target);
        Ok(())
    }

    /// Takes as many whole events as fit.
    pub(crate) fn read_events(&mut self, watcher: Ino, capacity: usize) -> Result<Vec<u8>, Errno> {
        let instance = self.watches.instances.get_mut(&watcher).ok_or(Errno::INVAL)?;
        if instance.events.front().ok_or(Errno::AGAIN)?.len() > capacity {
            return Err(Errno::INVAL);
        }
        let mut bytes = Vec::new();
        while let Some(event) = instance.events.front().filter(|event| bytes.len() + event.len() <= capacity)
        {
            bytes.extend(event);
            instance.events.pop_front();
        }
        if instance.events.is_empty() {
            let _ = (&*instance.pipe).read(&mut [0]);
        }
        Ok(bytes)
    }

    /// Call this after a program has closed descriptors.
    pub(crate) fn notify_closed(&mut self) {
        if self.watches.open.is_empty() && self.watches.deleted.is_empty() {
            return;
        }
        let open = self.open_files();
        let closed: Vec<_> = self.watches.open.difference(&open).copied().collect();
        for (inode, writes) in closed {
            self.watches.open.remove(&(inode, writes));
            self.notify(inode, if writes { libc::IN_CLOSE_WRITE } else { libc::IN_CLOSE_NOWRITE });
        }
        self.notify_deleted(&open);
    }

    /// Linux ends the watches of a deleted file only with its last descriptor.
    fn notify_deleted(&mut self, open: &SortedSet<(Ino, bool)>) {
        let is_closed = |inode: &Ino| !open.contains(&(*inode, false)) && !open.contains(&(*inode, true));
        for inode in self.watches.deleted.iter().copied().filter(is_closed).collect::<Vec<_>>() {
            self.watches.deleted.remove(&inode);
            self.notify_itself(inode, libc::IN_DELETE_SELF);
            for instance in self.watches.instances.values_mut() {
                instance.remove(inode);
            }
        }
    }

    pub(super) fn notify_opened(&mut self, inode: Ino, writes: bool) {
        let target = [inode, self.parent(inode)];
        let wants_close = |instance: &Instance| {
            target
                .iter()
                .filter_map(|file| instance.watches.get(file))
                .any(|(_, mask)| mask & libc::IN_CLOSE != 0)
        };
        if self.watches.instances.values().any(wants_close) {
            self.watches.open.insert((inode, writes));
        }
        self.notify(inode, libc::IN_OPEN);
    }

    /// Tells the watchers of a file and those of its folder.
    pub(crate) fn notify(&mut self, inode: Ino, mask: u32) {
        if !self.has_watchers() {
            return;
        }
        if let Some((folder, name)) = self.inode(inode).place.clone() {
            self.notify_entry((folder, &name), inode, mask, 0);
        }
        self.notify_itself(inode, mask | self.folder_flag(inode));
    }

    pub(super) fn notify_itself(&mut self, inode: Ino, mask: u32) {
        self.watches.send(inode, mask, 0, b"");
    }

    pub(super) fn notify_entry(&mut self, (folder, name): (Ino, &[u8]), inode: Ino, mask: u32, cookie: u32) {
        self.watches.send(folder, mask | self.folder_flag(inode), cookie, name);
    }

    pub(super) fn notify_moved(&mut self, inode: Ino, from: (Ino, &[u8]), to: (Ino, &[u8])) {
        self.watches.renames = self.watches.renames.wrapping_add(1);
        self.notify_entry(from, inode, libc::IN_MOVED_FROM, self.watches.renames);
        self.notify_entry(to, inode, libc::IN_MOVED_TO, self.watches.renames);
        self.notify_itself(inode, libc::IN_MOVE_SELF);
    }

    pub(super) fn notify_unlinked(&mut self, inode: Ino) {
        if self.kind(inode) != Kind::Folder {
            self.notify_itself(inode, libc::IN_ATTRIB);
        }
        if self.is_deleted(inode) && self.watches.instances.values().any(|it| it.watches.contains_key(&inode))
        {
            self.watches.deleted.insert(inode);
            self.notify_deleted(&self.open_files());
        }
    }

    fn folder_flag(&self, inode: Ino) -> u32 {
        if self.kind(inode) == Kind::Folder { IN_ISDIR } else { 0 }
    }

    /// The mode of a descriptor's link in /proc tells whether it is open for writing.
    fn open_files(&self) -> SortedSet<(Ino, bool)> {
        let writes = |link: PathBuf| link.symlink_metadata().is_ok_and(|it| it.mode() & libc::S_IWUSR != 0);
        self.descriptors().map(|(inode, link)| (inode, writes(link))).collect()
    }
}

fn encode(number: i32, mask: u32, cookie: u32, name: &[u8]) -> Vec<u8> {
    let padded = if name.is_empty() { 0 } else { (name.len() + 1).next_multiple_of(HEADER_BYTES) };
    let mut event = [number.cast_unsigned(), mask, cookie, padded as u32].map(u32::to_ne_bytes).concat();
    event.extend(name);
    event.resize(HEADER_BYTES + padded, 0);
    event
}

const HEADER_BYTES: usize = size_of::<libc::inotify_event>();
/// The default of `fs.inotify.max_queued_events`.
pub(crate) const EVENTS_MAX: usize = 16_384;
/// The default of `fs.inotify.max_user_instances`.
pub(crate) const INSTANCES_MAX: usize = 128;
/// `fs.inotify.max_user_watches` grows with the machine's memory, by default up to this.
pub(crate) const WATCHES_MAX: usize = 1 << 20;
