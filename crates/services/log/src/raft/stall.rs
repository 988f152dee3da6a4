//! A leader steps down if it cannot commit, so that clients do not wait for it and another member can try.
//!
//! The thesis (section 6.2) checks only that a majority answers heartbeats. Here heartbeats are answered
//! without the disk, so the leader also checks that entries become durable.

use std::time::Duration;

use ovid_agent::Index;
use ovid_agent::time::Time;

use super::Raft;
use super::progress::Progress;
use crate::replicated::MemberId;

#[derive(Debug, Default)]
pub(super) struct Stall {
    /// While entries wait to be committed: the progress so far, and the time at which it was made.
    last_progress: Option<((Index, u64), Time)>,
    /// How often this member has stepped down at this commit index. The timeout doubles each time, so that a
    /// very slow disk commits eventually.
    step_downs: (Index, u32),
}

impl Stall {
    pub(super) fn restart(&mut self) {
        self.last_progress = None;
    }
}

impl Raft {
    /// On the leader, returns why it must step down now, if it must.
    pub(super) fn reason_to_step_down(&mut self) -> Option<String> {
        let (leadership, members) = (self.leadership.as_ref()?, self.members.latest());
        if self.differs() {
            return Some("its data differs from its predecessor's".to_owned());
        }
        let names = |is_fine: &dyn Fn(MemberId) -> bool| {
            let voters = members.named(members.all_voters().iter().filter(|id| !is_fine(**id)));
            let mut names: Vec<String> = voters.into_iter().map(|(_, name)| name).collect();
            names.sort();
            names.join(", ")
        };
        let is_recent = |it: &Progress| self.now.since(it.last_contact) < self.options.election * 2;
        let answers = |id| id == self.id || leadership.progress.get(&id).is_some_and(is_recent);
        if !members.has_quorum(answers) {
            return Some(format!("these voters do not answer or are under repair: {}", names(&answers)));
        }
        let committed = self.committed;
        if committed == self.log.last() {
            self.stall.restart();
            return None;
        }
        // Entries of earlier terms cannot be committed by themselves.
        let awaited = Index(committed.0 + 1).max(leadership.first);
        // A voter that catches up counts as progress, because a new leader would restart its snapshot.
        let lagging =
            leadership.progress.iter().filter(|(id, it)| members.is_voter(**id) && it.counted < awaited);
        let progress = (committed, lagging.map(|(_, it)| it.catch_up_progress()).sum());
        let since =
            self.stall.last_progress.filter(|(last, _)| *last == progress).map_or(self.now, |(_, at)| at);
        self.stall.last_progress = Some((progress, since));
        let step_downs = if self.stall.step_downs.0 == committed { self.stall.step_downs.1 } else { 0 };
        let timeout = COMMIT_TIMEOUT.max(self.options.election * 10) * (1 << step_downs.min(DOUBLINGS_MAX));
        if self.now.since(since) < timeout {
            return None;
        }
        self.stall.step_downs = (committed, step_downs.saturating_add(1));
        let stored = |id| leadership.progress.get(&id).map_or(self.disk.stored_index(), |it| it.counted);
        let late = names(&|id| stored(id) >= awaited);
        Some(format!(
            "it has committed nothing for {timeout:?}: these voters have not stored entry {awaited}: {late}"
        ))
    }
}

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
const DOUBLINGS_MAX: u32 = 6;
