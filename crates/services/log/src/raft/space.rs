//! Handles the host's disk space reports: compacts the log on request, and decides whether the log as a whole
//! is out of space.
//!
//! A follower cannot refuse the leader's entries, so new data must be refused before it is proposed. Every
//! member therefore tells the others whether its disk is full. The log is out of space if the members with
//! free space do not form a quorum, so one full disk among three does not stop the service. The member with
//! the full disk keeps writing until its reserved space is used up. It then fails, and the others continue.
//!
//! The reports are used only for admission control. A lost or stale report never affects safety.

use std::collections::BTreeSet;

use ovid_agent::{DiskSpace, Index};

use super::message::Message;
use super::progress::Flow;
use super::{Phase, Raft};
use crate::replicated::MemberId;

/// The session number that marks a [`Message::ForwardReply`] as a report on the sender's disk. No session has
/// this number, so versions that predate these reports ignore them.
pub(super) const SPACE_REPORT: u64 = 0;

#[derive(Debug, Default)]
pub(super) struct Space {
    /// The host's latest disk space report.
    own: DiskSpace,
    /// Whether this member's disk has ever been full. Until then, there is nothing to tell the others.
    has_been_full: bool,
    /// The other members that are up and have a full disk.
    full: BTreeSet<MemberId>,
}

impl Space {
    pub(super) fn set_full(&mut self, member: MemberId, is_full: bool) {
        if is_full {
            self.full.insert(member);
        } else {
            self.full.remove(&member);
        }
    }
}

impl Raft {
    pub(super) fn on_space(&mut self, space: DiskSpace) {
        self.space.own = space;
        self.space.has_been_full |= space.is_full;
        // The host repeats its disk space reports, so a message that is lost here is sent again with the next
        // report.
        for member in self.up.clone() {
            self.report_space_to(member);
        }
        if self.phase == Phase::Running {
            self.compact_for_space();
            if space.compact_upto.min(self.applying.applied) > self.applying.rows.kept() {
                self.applying.rows.request_early(self.now);
            }
        }
    }

    pub(super) fn report_space_to(&mut self, member: MemberId) {
        if self.space.has_been_full {
            let next = self.space.own.is_full.into();
            self.send(member, Message::ForwardReply { session: SPACE_REPORT, next });
        }
    }

    pub(super) fn has_full_disk(&self, member: MemberId) -> bool {
        if member == self.id { self.space.own.is_full } else { self.space.full.contains(&member) }
    }

    pub(super) fn no_quorum_has_room(&self) -> bool {
        let Space { own, full, .. } = &self.space;
        let has_room =
            |id| if id == self.id { !own.is_full } else { self.up.contains(&id) && !full.contains(&id) };
        (own.is_full || !full.is_empty()) && !self.members.latest().has_quorum(has_room)
    }

    /// Compacts the log up to the index that the disk space report requests. Keeps the entries that the
    /// snapshot does not cover, and those that `slowest_follower` still needs.
    pub(super) fn compact_for_space(&mut self) {
        let upto = self.space.own.compact_upto.min(self.applying.rows.kept());
        self.compact(self.slowest_follower().map_or(upto, |matched| upto.min(matched)));
    }

    /// Returns the match index of the slowest responsive follower. Compacting beyond that index would force
    /// the follower to install a snapshot, which takes disk space for a second copy of the rows. If the
    /// leader's own disk is full, only followers in the state `Flow::Replicate` are considered.
    fn slowest_follower(&self) -> Option<Index> {
        let followers = self.leadership.iter().flat_map(|leadership| leadership.progress.values());
        let responsive = followers.filter(|it| self.now.since(it.last_contact) < self.options.election * 2);
        let awaited = responsive.filter(|it| !self.space.own.is_full || matches!(it.flow, Flow::Replicate));
        awaited.map(|it| it.matched).min()
    }
}
