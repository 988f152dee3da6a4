//! Stores the addresses of other members, through which a daemon finds its clusters again after a restart or
//! a long partition.
//!
//! **Problem.** Any majority of the voters must be able to meet, whichever of them were down before. So being
//! down is no reason to be forgotten. Neither is having left, because most daemons leave whenever they stop.
//!
//! **State.** Two bounded lists for each cluster:
//! - `members/`: addresses, with the live members first, followed by the others from the most recently seen.
//!   An address goes when the list is full, or when a member that has left is removed from the table.
//! - `candidates/`: the voters and standbys by name ([`super::quorum`] decides which). Other members cannot
//!   displace them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::Outbox;
use ovid_agent::sorted::SortedSet;
use serde::de::DeserializeOwned;

use super::Gossip;
use super::quorum::packet::Local;
use super::settings::OverlaySettings;
use super::storage::Storage;

/// The addresses of voters and standbys, by name.
pub(crate) type Candidates = BTreeMap<String, SocketAddr>;

/// The addresses of the other members in a cluster's table.
#[derive(Default)]
pub(super) struct Sightings {
    pub(super) live: Vec<SocketAddr>,
    pub(super) dead: Vec<SocketAddr>,
    /// The members that had left, and have been removed from the table since the last sighting.
    pub(super) removed: Vec<SocketAddr>,
}

/// How many addresses the list of members holds.
pub(super) const MEMBERS_MAX: usize = 32;
/// How many of them absent members can keep when there are enough live ones to fill the list.
const ABSENT_MAX: usize = 16;

impl Gossip {
    /// Updates the stored addresses, and makes each cluster look for those that its table lacks.
    pub(super) fn persist_members(&mut self, out: &mut Outbox<Local>) {
        let mut values = Vec::new();
        for OverlaySettings { name, .. } in &self.settings.overlays {
            let former: (Vec<SocketAddr>, Candidates) =
                (read(&self.storage, &members_key(name)), read(&self.storage, &candidates_key(name)));
            let own = self.overlays.iter_mut().enumerate().find(|(_, overlay)| overlay.name() == name);
            let (members, candidates) = if let Some((index, overlay)) = own {
                let sightings = overlay.take_sightings();
                let members = updated(&former.0, &sightings);
                #[cfg(test)]
                if self.forgets_absent_members {
                    values.push((candidates_key(name), Some(json(&Candidates::new()))));
                    values.extend(
                        (!sightings.live.is_empty())
                            .then(|| (members_key(name), Some(json(&sightings.live)))),
                    );
                    continue;
                }
                // Only the first cluster has voters.
                let candidates = if index == 0 {
                    self.quorum.update_candidates(&former.1, overlay)
                } else {
                    Candidates::new()
                };
                overlay.cluster.remember(&addresses(&members, &candidates));
                (members, candidates)
            } else {
                let live = self.bridge.as_ref().map_or_default(|bridge| bridge.live_members(name));
                (updated(&former.0, &Sightings { live, ..Sightings::default() }), former.1.clone())
            };
            if (&members, &candidates) != (&former.0, &former.1) {
                // The order matters to `with_forgotten_members`.
                values.push((candidates_key(name), Some(json(&candidates))));
                values.push((members_key(name), Some(json(&members))));
            }
        }
        self.propose(0, values, out);
    }

    /// The stored addresses of a cluster's members.
    pub(super) fn known_members(&self, overlay: &str) -> Vec<SocketAddr> {
        let members: Vec<SocketAddr> = read(&self.storage, &members_key(overlay));
        addresses(&members, &read(&self.storage, &candidates_key(overlay)))
    }
}

/// The value to store for `key`. Versions up to 0.7.0, which wrote no list of candidates, dropped every
/// member that was down. Their earlier records still have those addresses, so a replay merges their lists.
pub(super) fn with_forgotten_members(storage: &Storage, key: &str, value: Bytes) -> Bytes {
    let is_old =
        key.strip_prefix("members/").is_some_and(|name| storage.get(&candidates_key(name)).is_none());
    if !is_old {
        return value;
    }
    let Ok(live) = serde_json::from_slice(&value) else { return value };
    let former: Vec<SocketAddr> = read(storage, key);
    json(&updated(&former, &Sightings { live, ..Sightings::default() }))
}

/// The next list of members. It equals `former` while the membership is stable, so that nothing is written.
fn updated(former: &[SocketAddr], Sightings { live, dead, removed }: &Sightings) -> Vec<SocketAddr> {
    let (mut next, mut absent): (Vec<SocketAddr>, Vec<SocketAddr>) =
        former.iter().partition(|at| live.contains(at));
    absent.retain(|at| !removed.contains(at) || dead.contains(at));
    let add = |list: &mut Vec<SocketAddr>, addresses: &[SocketAddr], len_max: usize| {
        for at in addresses {
            if list.len() < len_max && !list.contains(at) {
                list.push(*at);
            }
        }
    };
    add(&mut next, live, MEMBERS_MAX - absent.len().min(ABSENT_MAX));
    add(&mut next, &absent, MEMBERS_MAX);
    add(&mut next, dead, MEMBERS_MAX);
    next
}

fn addresses(members: &[SocketAddr], candidates: &Candidates) -> Vec<SocketAddr> {
    candidates.values().chain(members).copied().collect::<SortedSet<_>>().into_iter().collect()
}

fn read<T: DeserializeOwned + Default>(storage: &Storage, key: &str) -> T {
    storage.get(key).and_then(|value| serde_json::from_slice(value).ok()).unwrap_or_default()
}

fn json(addresses: &impl serde::Serialize) -> Bytes {
    serde_json::to_vec(addresses).expect("names and addresses").into()
}

fn members_key(overlay: &str) -> String {
    format!("members/{overlay}")
}

fn candidates_key(overlay: &str) -> String {
    format!("candidates/{overlay}")
}

#[cfg(test)]
mod tests {
    use ovid_log::values::Change;

    use super::*;

    fn at(ports: impl IntoIterator<Item = u16>) -> Vec<SocketAddr> {
        ports.into_iter().map(|port| SocketAddr::from(([10, 0, 0, 1], port))).collect()
    }

    #[test]
    fn the_list_is_bounded_and_stable_and_the_longest_absent_members_go_first() {
        let mut list = Vec::new();
        for port in 2..100 {
            list = updated(&list, &Sightings { live: at([1, port]), ..Sightings::default() });
        }
        assert_eq!(list, at([1].into_iter().chain((69..100).rev())));
        let crowd = Sightings { live: at(200..300), ..Sightings::default() };
        list = updated(&list, &crowd);
        assert_eq!(list, at((200..216).chain([1]).chain((85..100).rev())));
        assert_eq!(updated(&list, &crowd), list);
    }

    #[test]
    fn the_members_that_an_earlier_version_has_dropped_are_recovered_from_its_records() {
        let (mut storage, key) = (Storage::new(true), members_key("default"));
        let mut apply = |values: &[(&String, Bytes)]| {
            let values = values.iter().map(|(key, value)| ((*key).clone(), Some(value.clone()))).collect();
            storage.apply(&Change { token: 0, values }.to_record());
            read::<Vec<SocketAddr>>(&storage, &key)
        };
        apply(&[(&key, json(&at([1, 2])))]);
        assert_eq!(apply(&[(&key, json(&at([1])))]), at([1, 2]));
        assert_eq!(apply(&[(&candidates_key("default"), "{}".into()), (&key, json(&at([1])))]), at([1]));
    }
}
