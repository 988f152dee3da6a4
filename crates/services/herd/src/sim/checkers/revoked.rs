//! The checker for removals and closed invitations. The checker `members` trusts each author's view of who is
//! removed, so it cannot notice that a removal has been undone.

use ovid_agent::Peer;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_sim::{Checker, World};

use super::followers::followers;
use crate::groups::message::GroupId;
use crate::groups::node::NodeEvent;
use crate::groups::person::PersonId;
use crate::groups::policy::{GroupPolicy, PolicyChange, Role};
use crate::sim::HasHerd;
use crate::sim::journal::{Entry, Journal, Reader};

/// Checks that once the founder's node has seen a revocation, only a later readmission undoes it. Other nodes
/// are not checked, because they may briefly accept a revocation by a moderator whom the founder has already
/// dismissed.
pub(in crate::sim) struct Revoked {
    journal: Reader,
    /// The removed users and closed invitations that each founder has seen, with the time of the setting.
    seen: SortedMap<(Peer, GroupId), SortedMap<PersonId, u64>>,
    /// The founders whose node has lost a group's state. They are exempt, because they may receive a
    /// moderator's revocation before they relearn that they dismissed that moderator.
    forgetful: SortedSet<(Peer, GroupId)>,
}

impl Revoked {
    pub(in crate::sim) fn new(journal: Journal) -> Self {
        let (seen, forgetful) = Default::default();
        Self { journal: Reader::new(journal), seen, forgetful }
    }

    fn compare<A: HasHerd>(&mut self, world: &World<A>) -> Result<(), String> {
        for (id, followers) in followers(world) {
            for (peer, group) in followers {
                let policy = group.follower().policy();
                let me = world.agent(peer).expect("it has groups").herd().node().me().identity.id();
                if !policy.group().is_founder(me) || self.forgetful.contains(&(peer, id)) {
                    continue;
                }
                let (seen, now) = (self.seen.entry((peer, id)).or_default(), revoked(policy));
                let is_undone = |(key, time_ms): &(&PersonId, &u64)| {
                    let readmission = PolicyChange::Removed { person: **key, yes: false };
                    let is_readmitted =
                        policy.all_settings().any(|it| it.ruling == readmission && it.time_ms >= **time_ms);
                    !now.contains_key(key) && !is_readmitted && policy.listed_role(**key) != Role::Moderator
                };
                if let Some((key, _)) = seen.iter().find(is_undone) {
                    return Err(format!(
                        "node {peer} admits the user or invitation {key:?} to {:?} again",
                        group.label()
                    ));
                }
                *seen = now;
            }
        }
        Ok(())
    }
}

fn revoked(policy: &GroupPolicy) -> SortedMap<PersonId, u64> {
    let keys = policy.settings().filter_map(|setting| match setting.ruling {
        PolicyChange::Removed { person, yes: true } if policy.is_removed(person) => {
            Some((person, setting.time_ms))
        }
        PolicyChange::Invitation { key, is_open: false } if key != setting.author => {
            Some((key, setting.time_ms))
        }
        _ => None,
    });
    // Keep the latest time for each key.
    keys.collect::<SortedSet<_>>().into_iter().collect()
}

impl<A: HasHerd> Checker<A> for Revoked {
    fn name(&self) -> &'static str {
        "revoked"
    }

    fn check(&mut self, world: &World<A>) -> Result<(), String> {
        let mut is_due = false;
        for entry in self.journal.new_entries() {
            match entry {
                Entry::Command(_) => is_due = true,
                // A crash can lose the latest settings.
                Entry::Start(peer) => self.seen.retain(|(of, _), _| *of != peer),
                Entry::DiskLost(peer) => {
                    self.forgetful.extend(self.seen.keys().filter(|(of, _)| *of == peer));
                }
                Entry::Event(peer, NodeEvent::Unfollowed { group, .. }) => {
                    self.forgetful.insert((peer, group));
                }
                _ => {}
            }
        }
        if is_due { self.compare(world) } else { Ok(()) }
    }

    fn settled(&mut self, world: &World<A>) -> Result<(), String> {
        self.compare(world)
    }
}
