//! The addresses of the candidates that a daemon stores. Raft knows its voters only by name, and gossip knows
//! only the members that some running daemon has seen. So candidates also tell their peers the stored
//! addresses of the voters, and a new voter can find one that has been down for as long as it has existed.

use super::Quorum;
use crate::daemon::known_members::Candidates;
use crate::daemon::model::MemberState;
use crate::daemon::overlay::Overlay;

/// Far more than the voters of any useful group.
const CANDIDATES_MAX: usize = 32;

impl Quorum {
    /// The candidates to store instead of `former`. A voter stays for as long as it has its seat. Without a
    /// leader it is unknown who has one, so nobody is dropped then.
    pub(in crate::daemon) fn update_candidates(
        &mut self,
        former: &Candidates,
        overlay: &Overlay,
    ) -> Candidates {
        let mut known = Candidates::new();
        known.extend(self.group.statuses().flat_map(|(.., status)| status.addresses.clone()));
        known.extend(former.clone());
        let member = |name: &str| overlay.directory.member(name);
        let is_listed = |name: &str| {
            overlay.adverts.contains_key(name) && member(name).is_some_and(|it| it.state != MemberState::Left)
        };
        let names = overlay.adverts.keys().chain(known.keys());
        let listed: Vec<_> = names.filter_map(|name| Some((name.clone(), member(name)?.address))).collect();
        known.extend(listed);
        known.remove(&self.group.own);
        let seats = self.group.seats();
        let has_seat = |name: &str| seats.iter().any(|seat| seat.name == name);
        if self.group.leader().is_some_and(|(.., leader)| leader.is_ready) {
            known.retain(|name, _| has_seat(name) || is_listed(name));
        }
        let mut ranked = Vec::from_iter(known);
        ranked.sort_by_key(|(name, _)| (!has_seat(name), !former.contains_key(name)));
        ranked.truncate(CANDIDATES_MAX);
        self.seat_addresses = ranked.iter().filter(|(name, _)| has_seat(name)).cloned().collect();
        ranked.into_iter().collect()
    }
}
