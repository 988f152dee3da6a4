//! Full disks, for agents that run a log protocol such as Raft themselves.
//!
//! A full disk still accepts writes. This models a real log, which draws on its *reserve* (a preallocated
//! file) when the disk is full. The agent gets periodic disk space reports, which ask it to compact nearly
//! all of its log. To model an exhausted reserve, make the disk fail with [`World::fail_store`].

use std::time::Duration;

use ovid_agent::{DiskSpace, Index, Input, Peer};
use ovid_trace::What;

use super::{Agent, Event, World, mark};

/// The state of an agent's disk space. It persists across crashes.
#[derive(Debug, Default)]
pub(super) struct Space {
    is_full: bool,
    /// The number of disk space reports that remain to be sent. It counts down only while the disk is not
    /// full.
    reports_left: u32,
}

impl<A: Agent> World<A> {
    /// Fills or frees an agent's disk (see [`World::give_store`]). Returns whether the disk's state changed.
    pub fn set_disk_full(&mut self, peer: Peer, is_full: bool) -> bool {
        if self.written(peer).is_none() || self.node(peer).space.is_full == is_full {
            return false;
        }
        let before =
            std::mem::replace(&mut self.node_mut(peer).space, Space { is_full, reports_left: REPORTS });
        self.digest(mark::SPACE, peer, is_full.into());
        let text = if is_full { "its disk fills up" } else { "space is freed on its disk" };
        self.trace_event(peer, |_| What::Note { text: text.to_owned() });
        if before.reports_left == 0 {
            self.push(self.now, Event::Space { peer });
        }
        true
    }

    pub(super) fn report_space(&mut self, peer: Peer) {
        let node = self.node_mut(peer);
        let (is_full, is_running) = (node.space.is_full, node.started && !node.paused);
        // Do not count a report that the agent misses because it is paused.
        node.space.reports_left -= u32::from(!is_full && !node.paused);
        if node.space.reports_left > 0 {
            self.push(self.now + REPORT_INTERVAL, Event::Space { peer });
        }
        if is_running {
            let last = self.written(peer).filter(|_| is_full).map_or(0, |contents| contents.last().0);
            let free_bytes = if is_full { 0 } else { u64::MAX };
            let space = DiskSpace::new(is_full, free_bytes, Index(last.saturating_sub(ENTRIES_KEPT)));
            if let Some(agent) = &mut self.node_mut(peer).agent {
                agent.set_disk_space(space);
            }
            self.apply_input(peer, Input::Timeout);
        }
    }
}

const REPORT_INTERVAL: Duration = Duration::from_millis(50);
/// The number of reports sent after space has been freed. Reports then stop, so that the world can become
/// idle.
const REPORTS: u32 = 40;
/// The number of log entries that an agent may keep while its disk is full.
const ENTRIES_KEPT: u64 = 3;
