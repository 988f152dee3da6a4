//! Safety and liveness checkers for the overlay scenario.

use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Epoch, Peer};
use ovid_sim::{Checker, LinkState, World};

use super::member::{Member, number, options};
use super::monitor::Delivery;
use crate::MessageId;

/// The live servers affected by the last event.
fn touched(world: &World<Member>) -> impl Iterator<Item = (Peer, &Member)> {
    world.happened().touched.iter().filter_map(|&peer| Some((peer, world.agent(peer)?)))
}

/// All live servers.
fn living(world: &World<Member>) -> impl Iterator<Item = (Peer, &Member)> {
    world.peers().filter_map(|peer| Some((peer, world.agent(peer)?)))
}

/// Whether two servers have each other in their active views.
fn are_neighbours(world: &World<Member>, one: Peer, other: Peer) -> bool {
    let sees = |one: Peer, other| world.agent(one).is_some_and(|member| member.active().contains(&other));
    sees(one, other) && sees(other, one)
}

/// Safety: the views are bounded, disjoint and free of duplicates, and never contain the server itself.
#[derive(Default)]
pub(super) struct Views {
    /// A scratch list of a server and the peers in its views. It is reused to avoid allocations, since this
    /// check runs after every event.
    known: Vec<Peer>,
}

impl Checker<Member> for Views {
    fn name(&self) -> &'static str {
        "views"
    }

    fn check(&mut self, world: &World<Member>) -> Result<(), String> {
        let options = options();
        for (peer, member) in touched(world) {
            let (active, passive) = (member.active(), member.passive());
            for (name, view, size) in
                [("active", &active, options.active_size), ("passive", &passive, options.passive_size)]
            {
                if view.len() > size {
                    return Err(format!("the {name} view of {peer} has {} entries", view.len()));
                }
            }
            self.known.clear();
            self.known.extend(active.iter().chain(&passive).chain([&peer]));
            self.known.sort_unstable();
            if let Some(twice) = self.known.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0]) {
                return Err(format!(
                    "{peer} has {twice} twice in its views: active {active:?}, passive {passive:?}"
                ));
            }
        }
        Ok(())
    }
}

/// Safety: the layer above the membership protocol is told about every neighbour, and receives messages from
/// a peer only between that peer's `LinkUp` and `LinkDown`.
pub(super) struct LayerContract;

impl Checker<Member> for LayerContract {
    fn name(&self) -> &'static str {
        "layer"
    }

    fn check(&mut self, world: &World<Member>) -> Result<(), String> {
        for (peer, member) in touched(world) {
            if let Some(violation) = member.layer().violation() {
                return Err(format!("the layer of {peer}: {violation}"));
            }
            if let Some(missing) = member.active().into_iter().find(|other| !member.layer().is_up(*other)) {
                return Err(format!("the layer of {peer} was not notified of its neighbour {missing}"));
            }
        }
        Ok(())
    }
}

/// Safety: each broadcast is delivered at most once, in FIFO order, and never to its source. In addition, no
/// server skips any of the periodic broadcasts that are sent after all faults have healed.
#[derive(Default)]
pub(super) struct Order {
    logs: SortedMap<Peer, DeliveryLog>,
}

/// One server's deliveries since its last restart.
#[derive(Default)]
struct DeliveryLog {
    /// How many times the server had crashed when this log was started.
    crashes: u32,
    /// The number of deliveries checked so far.
    seen: usize,
    /// For each source, the incarnation and sequence number of the last delivered broadcast.
    last: SortedMap<Peer, (u64, u64)>,
    /// For each source, the number of the last delivered periodic broadcast.
    spoken: SortedMap<Peer, u64>,
}

impl Checker<Member> for Order {
    fn name(&self) -> &'static str {
        "order"
    }

    fn check(&mut self, world: &World<Member>) -> Result<(), String> {
        for (peer, member) in touched(world) {
            let log = self.logs.entry(peer).or_default();
            let crashes = world.crashes_of(peer);
            if log.crashes != crashes {
                *log = DeliveryLog { crashes, ..DeliveryLog::default() };
            }
            let delivered = member.layer().delivered();
            for &Delivery { id: MessageId { source, incarnation, seq }, spoken } in &delivered[log.seen..] {
                if source == peer {
                    return Err(format!("{peer} delivers its own broadcast {seq}"));
                }
                let id = (incarnation, seq);
                let last = log.last.insert(source, id).unwrap_or_default();
                if id <= last {
                    return Err(format!("{peer} delivers broadcast {id:?} of {source} after {last:?}"));
                }
                let Some(spoken) = spoken else { continue };
                let before = log.spoken.insert(source, spoken).unwrap_or(spoken - 1);
                if spoken != before + 1 {
                    return Err(format!(
                        "{peer} delivers periodic broadcast {spoken} of {source} after {before}"
                    ));
                }
            }
            log.seen = delivered.len();
        }
        Ok(())
    }
}

/// Safety: every neighbour has a link that is up.
///
/// Liveness: eventually every link connects mutual neighbours, except for short-lived links that carry a
/// neighbour request. Such links keep appearing, because a server with a free slot keeps retrying.
#[derive(Default)]
pub(super) struct Links {
    /// The time of the first check after all faults have healed.
    first_check_at: Option<Time>,
    /// Links whose ends are not mutual neighbours, as seen from one end, with the time at which each was
    /// first seen.
    stray: SortedMap<(Peer, Peer, Epoch), Time>,
}

/// How long a link may exist between two servers that are not neighbours. It exceeds the maximum duration of
/// a neighbour request.
const STRAY_LINK_AGE_MAX: Duration = Duration::from_secs(3);

impl Checker<Member> for Links {
    fn name(&self) -> &'static str {
        "links"
    }

    fn check(&mut self, world: &World<Member>) -> Result<(), String> {
        for (peer, member) in touched(world) {
            let linked = |other| world.links_of(peer).any(|link| link.peer == other && link.up);
            if let Some(alone) = member.active().into_iter().find(|other| !linked(*other)) {
                return Err(format!("{peer} has no link to its neighbour {alone}"));
            }
        }
        Ok(())
    }

    fn settled(&mut self, world: &World<Member>) -> Result<(), String> {
        let now = world.now();
        let mut stray = SortedMap::new();
        for peer in world.peers() {
            for LinkState { peer: other, epoch, .. } in world.links_of(peer) {
                if !are_neighbours(world, peer, other) {
                    let since = self.stray.get(&(peer, other, epoch)).copied();
                    stray.insert((peer, other, epoch), since.unwrap_or(now));
                }
            }
        }
        self.stray = stray;
        let first_check_at = *self.first_check_at.get_or_insert(now);
        if now.since(first_check_at) < STRAY_LINK_AGE_MAX {
            return Err("it is too early to tell which links remain".to_owned());
        }
        let is_too_old = |since: &Time| now.since(*since) >= STRAY_LINK_AGE_MAX;
        match self.stray.iter().find(|(_, since)| is_too_old(since)) {
            Some(((peer, other, epoch), since)) => Err(format!(
                "{peer} and {other} are not neighbours, but have had a link (epoch {epoch}) since {since:?}"
            )),
            None => Ok(()),
        }
    }
}

/// Liveness: eventually the graph of the active views is connected.
pub(super) struct Connected;

impl Checker<Member> for Connected {
    fn name(&self) -> &'static str {
        "connected"
    }

    fn settled(&mut self, world: &World<Member>) -> Result<(), String> {
        let Some((first, _)) = living(world).next() else { return Ok(()) };
        let (mut reached, mut next) = (SortedSet::from([first]), vec![first]);
        while let Some(peer) = next.pop() {
            let neighbours = world.agent(peer).map_or_default(Member::active);
            next.extend(neighbours.into_iter().filter(|other| reached.insert(*other)));
        }
        match living(world).find(|(peer, _)| !reached.contains(peer)) {
            Some((other, _)) => {
                Err(format!("{other} cannot be reached from {first}, which reaches {reached:?}"))
            }
            None => Ok(()),
        }
    }
}

/// Liveness: eventually every server has a neighbour, and all servers with a free slot in their active view
/// are neighbours of each other. The checker cannot require full views, because a slot stays free if all
/// other servers' views are full.
pub(super) struct Degrees;

impl Checker<Member> for Degrees {
    fn name(&self) -> &'static str {
        "degrees"
    }

    fn settled(&mut self, world: &World<Member>) -> Result<(), String> {
        let active_size = options().active_size;
        let with_room: Vec<Peer> = living(world)
            .filter(|(_, member)| member.active().len() < active_size)
            .map(|(peer, _)| peer)
            .collect();
        if living(world).count() > 1
            && let Some((peer, _)) = living(world).find(|(_, member)| member.active().is_empty())
        {
            return Err(format!("{peer} has no neighbour"));
        }
        for (place, &one) in with_room.iter().enumerate() {
            if let Some(other) =
                with_room[place + 1..].iter().find(|&&other| !are_neighbours(world, one, other))
            {
                return Err(format!("{one} and {other} both have a free slot, but are not neighbours"));
            }
        }
        Ok(())
    }
}

/// Liveness: eventually the periodic broadcasts reach all servers.
pub(super) struct Reach {
    speakers: Vec<Peer>,
}

impl Reach {
    pub(super) fn new(speakers: &[Peer]) -> Self {
        Self { speakers: speakers.to_vec() }
    }
}

impl Checker<Member> for Reach {
    fn name(&self) -> &'static str {
        "reach"
    }

    fn settled(&mut self, world: &World<Member>) -> Result<(), String> {
        for &speaker in &self.speakers {
            // Check the second-to-last broadcast, because the last one may still be in flight.
            let spoke = world.agent(speaker).and_then(Member::previous_broadcast_at);
            let Some(spoke) = spoke else {
                return Err(format!("{speaker} has not sent two periodic broadcasts"));
            };
            for (peer, member) in living(world).filter(|(peer, _)| *peer != speaker) {
                if member.last_delivery_at(speaker).is_none_or(|delivery| delivery < spoke) {
                    return Err(format!("{peer} does not receive the broadcasts of {speaker}"));
                }
            }
        }
        Ok(())
    }
}

/// Liveness: eventually every server's list of live servers is exactly right.
pub(super) struct Alive;

impl Checker<Member> for Alive {
    fn name(&self) -> &'static str {
        "alive"
    }

    fn settled(&mut self, world: &World<Member>) -> Result<(), String> {
        let alive: Vec<u16> = living(world).map(|(peer, _)| number(peer)).collect();
        for (peer, member) in living(world) {
            let reported: Vec<u16> = member.layer().alive().collect();
            if reported != alive {
                return Err(format!(
                    "{peer} considers {reported:?} alive, but the live servers are {alive:?}"
                ));
            }
        }
        Ok(())
    }
}
