//! Ends a guest's sessions and revokes their tokens after a ban, a deletion or a password change in the
//! guest's home cluster.
//!
//! Each server queries the home cluster whenever a guest logs in, and periodically while the guest is online.
//! The response includes the password's salt. Every password gets a new salt, so a different salt reveals a
//! password change. Polling needs no state in the home cluster, and also detects changes made during a
//! partition.

use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::proposals::Waiter;
use super::{Front, Turn};
use crate::service::state::HASH_UNKNOWN;
use crate::service::{AccountAnswer, AccountQuery, Command, UserId};

#[derive(Debug, Default)]
pub(super) struct GuestChecks {
    /// The time of the next polling round, if a guest is online.
    pub(super) due_at: Option<Time>,
    /// The user id at which the next round starts.
    next: u64,
    /// The queries of the last round, by token.
    pub(super) pending: SortedMap<u64, UserId>,
}

impl GuestChecks {
    pub(super) fn schedule(&mut self, now: Time) {
        self.due_at.get_or_insert(now + CHECK_INTERVAL);
    }
}

impl Front {
    /// Asks the home clusters about the next few guests who are online, if a round is due.
    pub(super) fn check_guests(&mut self, turn: &Turn<'_>) {
        if self.guest_checks.due_at.take_if(|at| *at <= turn.now).is_none() {
            return;
        }
        let first = UserId(self.guest_checks.next);
        let online = self.sessions.range(first..).chain(self.sessions.range(..first)).map(|(user, _)| *user);
        let guests = online.filter_map(|id| Some((id, turn.state.user(id)?, turn.state.home(id)?)));
        self.guest_checks.pending.clear();
        for (id, guest, home) in guests.take(CHECKS_MAX).collect::<Vec<_>>() {
            let (token, user, only) = (self.token(), guest.name.to_string(), Some(home.cluster.tag.clone()));
            let query = AccountQuery { token, user, only, proof: None, waits: false, must_be_unique: false };
            self.account_queries.push(query);
            self.guest_checks.pending.insert(token, id);
            self.guest_checks.next = id.0 + 1;
            self.guest_checks.schedule(turn.now);
        }
    }

    /// Returns whether the home cluster's answer shows that a guest's stored password is outdated. If so,
    /// proposes to erase the password hash, which ends the guest's sessions and revokes their tokens on all
    /// servers.
    pub(super) fn revoke_if_outdated(
        &mut self,
        turn: &mut Turn<'_>,
        user: UserId,
        answer: &AccountAnswer,
    ) -> bool {
        let (Some(guest), Some(known)) = (turn.state.user(user), turn.state.home(user)) else { return false };
        let is_outdated = match answer {
            AccountAnswer::Home(home, hashing) => {
                home.cluster == known.cluster
                    && (home.user != known.user || hashing != guest.hash_parameters())
            }
            AccountAnswer::NotFound { answered, .. } => answered.contains(&known.cluster),
            AccountAnswer::PasswordChecked(_) => false,
        };
        if is_outdated && guest.hash != HASH_UNKNOWN {
            let (was, hash) = (guest.hash.clone(), HASH_UNKNOWN.to_owned());
            self.propose(turn, Command::ChangePassword { user, was, hash }, Waiter::Nobody);
        }
        is_outdated
    }
}

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of queries per round. It is half the limit on pending account queries, which leaves
/// room for log-ins.
const CHECKS_MAX: usize = 512;
