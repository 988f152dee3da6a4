//! Decides when a log has lost acknowledged data that it cannot recover by itself. Its replicas then answer
//! no request, and name the remedy.
//!
//! - **All folders are gone.** A member's host says so, and the [handshake](super::bootstrap) tells the
//!   others. This ends when a peer has the log after all, or when the operator tells the host.
//! - **So many voters need a [repair](super::repair) that the rest is no quorum.** They report it once they
//!   have had no leader for a while. This ends when the operator lets one member continue alone.
//! - **Committed entries are lost after a rollback.** The servers that still have them report a
//!   [fork](super::forks). This ends when only one history is left.
//!
//! The protocol itself keeps running, because most remedies need a leader.

use std::collections::BTreeMap;

use ovid_agent::time::Time;

use super::Raft;
use crate::replicated::MemberId;

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// What the host has said about this member's folder. It matters only until the member joins a log.
    pub(super) folder: Option<String>,
    /// When each member last reported that it waits for a repair.
    pub(super) damaged: BTreeMap<MemberId, Time>,
    leaderless_since: Option<Time>,
    /// What the operator types in place of `log alone`.
    command: Option<&'static str>,
    /// The loss as of the last input, with its remedy.
    pub(super) current: Option<String>,
}

impl Raft {
    /// Names the command with which the operator lets this member continue alone.
    #[doc(hidden)]
    #[must_use]
    pub fn with_recovery_command(mut self, command: &'static str) -> Self {
        self.losses.command = Some(command);
        self
    }

    pub(super) fn update_loss(&mut self) {
        self.losses.current = if self.identity.is_waiting() {
            self.lost_folder()
        } else if !self.forked().is_empty() {
            Some(FORKED.to_owned())
        } else {
            self.is_beyond_repair().then(|| self.describe_damage())
        };
    }

    /// Whether this member or a peer has lost its folder, so that no new log may be bootstrapped.
    pub(super) fn lost_folder(&self) -> Option<String> {
        self.losses.folder.clone().or_else(|| {
            let names = self.peers_without_folder()?;
            Some(format!(
                "it has lost the folder of {names}, and has found no other copy: start a server that has \
                 one, restore a backup, or delete the file `lost` in that folder to accept the loss"
            ))
        })
    }

    /// Whether this member should tell the others that it needs a repair. A leader would know already.
    pub(super) fn is_repair_overdue(&mut self) -> bool {
        let is_waiting = self.repair.is_some() && self.current_leader().is_none();
        let since = is_waiting.then(|| self.losses.leaderless_since.unwrap_or(self.now));
        self.losses.leaderless_since = since;
        since.is_some_and(|since| self.now.since(since) > self.patience())
    }

    /// Whether a repair keeps this member from continuing alone. If nobody can repair it, its operator may
    /// accept the loss, provided that what remains is a prefix of the history and no voter is known to have
    /// all of it.
    pub(super) fn needs_others_for_repair(&self) -> bool {
        let voters = self.members.latest().all_voters();
        let has_intact_peer = voters.iter().any(|id| self.up.contains(id) && !self.is_damaged(*id));
        self.repair
            .as_ref()
            .is_some_and(|repair| repair.has_gap || has_intact_peer || !self.is_beyond_repair())
    }

    fn is_beyond_repair(&self) -> bool {
        let members = self.members.latest();
        self.current_leader().is_none()
            && !members.voters.is_empty()
            && !members.has_quorum(|id| !self.is_damaged(id))
    }

    fn is_damaged(&self, member: MemberId) -> bool {
        if member == self.id {
            return self.repair.is_some();
        }
        self.losses.damaged.get(&member).is_some_and(|at| self.is_fresh(*at))
    }

    fn describe_damage(&self) -> String {
        let command = self.losses.command.unwrap_or("log alone ID");
        if self.members.latest().all_voters().len() > 1 {
            format!(
                "too many of its voters have lost data to recover it from each other: restore a backup, or \
                 accept the loss by running `{command}` on the voter with the most complete log"
            )
        } else if self.repair.as_ref().is_some_and(|repair| repair.has_gap) {
            "the only voter has lost its rows or the start of its log: restore its folder from a backup, or \
             move the folder away and then accept the loss"
                .to_owned()
        } else {
            format!(
                "the only voter has lost a part of its log: restore its folder from a backup, or run \
                 `{command}` there to accept the loss of all entries from the damage on"
            )
        }
    }
}

const FORKED: &str = "it has lost committed entries, which the servers named in its health report still \
                      have: choose the history to continue, and start the servers of the other one with \
                      empty data folders";
