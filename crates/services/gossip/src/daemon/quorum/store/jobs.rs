//! The changes of a command that can touch any number of keys. The command decides its reply and its indexes
//! at once, and queues jobs. The replica shows the store to nobody until they are done.

use ovid_service::{Context, Slice, Table};

use super::backup::Staged;
use super::keys::{Stored, Writes};
use super::sessions::LockDelay;
use super::{Command, KEYS, Store, under};

#[derive(PartialEq)]
pub(super) enum Job {
    DeleteTree(String),
    /// Ends a write or a transaction.
    Commit(Writes),
    /// Releases or deletes the keys of a session that ended at the index `delay.since`.
    Release {
        prefix: String,
        deletes: bool,
        delay: LockDelay,
    },
    EndDelay(u64),
    /// Raises the indexes of all keys to the current one.
    RaiseIndexes,
    /// Inserts the keys of the latest part of a restore.
    Stage,
    /// Replaces all keys and nodes.
    Install(Box<Staged>),
    Discard(Box<Staged>),
}

impl Store {
    pub(super) fn run_jobs(&mut self, cx: &mut Context<Command>) {
        loop {
            self.rebuild_summary(&mut cx.slice);
            if cx.slice.is_spent() {
                return;
            }
            let Some(job) = self.jobs.pop_front() else { return };
            if let Some(rest) = self.step(job, cx) {
                self.jobs.push_front(rest);
            }
        }
    }

    /// Does a bounded part of a job, and returns the rest.
    fn step(&mut self, job: Job, cx: &mut Context<Command>) -> Option<Job> {
        match job {
            Job::DeleteTree(ref prefix) => {
                let key = self.first_key_under(prefix)?.clone();
                self.spend_on(&key, &mut cx.slice);
                self.replace(&key, None, self.index);
                return Some(job);
            }
            Job::Commit(writes) => self.commit(writes, cx),
            Job::Release { ref prefix, deletes, delay } => {
                if let Some((lock, ())) = under(&self.locks, prefix).next() {
                    let key = lock[prefix.len()..].to_owned();
                    self.release(key, deletes, delay, cx);
                    return Some(job);
                }
                self.trim_tombstones(delay.since);
            }
            Job::EndDelay(since) => {
                let next = self.summary.delayed.range((since, String::new())..).next();
                let next = next.filter(|(began, _)| *began == since)?.clone();
                self.summary.delayed.remove(&next);
                self.delays.remove(&next.1);
                cx.slice.spend(next.1.len());
                return Some(job);
            }
            Job::RaiseIndexes => {
                (self.floor, self.restored, self.tombstones) = (self.index, self.index, Table::default());
            }
            Job::Stage => {
                self.staged.as_mut().expect("a part was just staged").insert_pending(&mut cx.slice);
                return cx.slice.is_spent().then_some(job);
            }
            Job::Install(mut staged) => {
                self.swap_with(&mut staged);
                return Some(Job::Discard(staged));
            }
            Job::Discard(mut staged) => {
                staged.dismantle(&mut cx.slice);
                return cx.slice.is_spent().then_some(Job::Discard(staged));
            }
        }
        None
    }

    fn release(&mut self, key: String, deletes: bool, delay: LockDelay, cx: &mut Context<Command>) {
        self.spend_on(&key, &mut cx.slice);
        cx.changed(format!("{KEYS}{key}"));
        let held =
            self.keys.get(&key).filter(|it| it.session.is_some()).expect("a lock belongs to a locked key");
        let released = (!deletes).then(|| Stored { session: None, modified: delay.since, ..held.clone() });
        self.replace(&key, released, delay.since);
        if delay.ms > 0 {
            if let Some(former) = self.delays.insert(key.clone(), delay) {
                self.summary.delayed.remove(&(former.since, key.clone()));
            }
            self.summary.delayed.insert((delay.since, key));
        }
    }

    fn spend_on(&self, key: &str, slice: &mut Slice) {
        slice.spend(self.keys.get(key).map_or(0, |stored| stored.bytes(key)) * (1 + self.keys.views()));
    }
}
