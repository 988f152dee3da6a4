//! Reads each server's status once per event on behalf of all checkers, and checks the single-server
//! invariants.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ovid_agent::{Peer, Write};
use ovid_sim::address_swaps::Addresses;
use ovid_sim::{Checker, Contents, World};

use super::Node;
use super::counter::{CounterEvent, Feed};
use crate::replicated::{MemberId, MemberRole, ReplicatedLog, Status};

/// The state that the checkers share.
pub(super) struct Views {
    /// The mapping between servers and addresses.
    addresses: Addresses,
    /// The status of each server; `None` while it is down.
    pub(super) now: Vec<Option<Status>>,
    /// The status that each server in `touched` had before the last event.
    pub(super) before: Vec<Option<Status>>,
    /// The servers that the last event touched, without duplicates.
    pub(super) touched: Vec<Peer>,
    /// The events that the servers' `Counter` services reported during the last simulation event.
    pub(super) events: Vec<CounterEvent>,
    /// The servers whose disk was damaged or has failed, and that have not been repaired yet.
    pub(super) broken: BTreeSet<Peer>,
}

pub(super) type SharedViews = Rc<RefCell<Views>>;

impl Views {
    pub(super) fn shared(addresses: Addresses) -> SharedViews {
        Rc::new(RefCell::new(Self {
            addresses,
            now: Vec::new(),
            before: Vec::new(),
            touched: Vec::new(),
            events: Vec::new(),
            broken: BTreeSet::new(),
        }))
    }

    /// Updates `broken` after two servers have swapped addresses and kept their disks.
    pub(super) fn exchange(&mut self, pair: [Peer; 2]) {
        let broken = pair.map(|peer| self.broken.remove(&peer));
        self.broken
            .extend(pair.into_iter().rev().zip(broken).filter_map(|(peer, broken)| broken.then_some(peer)));
    }

    /// Returns the leader with the highest term, if there is a leader.
    pub(super) fn leader(&self) -> Option<(Peer, &Status)> {
        let leaders =
            (0u32..).map(Peer).zip(&self.now).filter_map(|(peer, status)| Some((peer, status.as_ref()?)));
        leaders.filter(|(_, status)| status.role == MemberRole::Leader).max_by_key(|(_, status)| status.term)
    }

    fn server_at(&self, address: Peer) -> Peer {
        self.addresses.server_at(address)
    }

    /// Returns the addresses of the voters in `status`.
    pub(super) fn voters(&self, status: &Status) -> impl Iterator<Item = Peer> {
        let server = |name: &str| name.strip_prefix('s')?.parse().ok().map(Peer);
        status.voters.iter().filter_map(move |(_, name)| self.addresses.address_of(server(name)?))
    }
}

/// Reads the servers' status into `Views`. It must be the first checker.
pub(super) struct Watch {
    views: SharedViews,
    feed: Feed,
}

impl Watch {
    pub(super) fn new(views: SharedViews, feed: Feed) -> Self {
        Self { views, feed }
    }
}

impl Checker<Node> for Watch {
    fn name(&self) -> &'static str {
        "sane"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        let mut views = self.views.borrow_mut();
        let views = &mut *views;
        views.events = std::mem::take(&mut self.feed.borrow_mut());
        views.touched.clear();
        let servers = world.peers().count();
        views.now.resize_with(servers, || None);
        views.before.resize_with(servers, || None);
        let happened = world.happened();
        for &peer in &happened.touched {
            if !views.touched.contains(&peer) {
                views.touched.push(peer);
                let status = world.agent(peer).map(|node| node.log().status());
                views.before[peer.index()] = std::mem::replace(&mut views.now[peer.index()], status);
            }
        }
        for &peer in &happened.crashed {
            // A restarted server's status must not be compared with its status from before the crash.
            views.before[peer.index()] = None;
        }
        for position in 0..views.touched.len() {
            let peer = views.touched[position];
            let whole = world.durable(peer).is_some_and(Contents::is_whole) && !world.has_failed(peer);
            let role = views.now[peer.index()].as_ref().map(|status| status.role);
            if !whole {
                views.broken.insert(peer);
            } else if role.is_some_and(|role| !matches!(role, MemberRole::Repairing | MemberRole::Waiting))
                && world.is_synced(peer)
            {
                // The repair is complete and durable, so a crash cannot undo it.
                views.broken.remove(&peer);
            }
            let (Some(before), Some(now)) = (&views.before[peer.index()], &views.now[peer.index()]) else {
                continue;
            };
            check_invariants(before, now)
                .map_err(|what| format!("server {peer}: {what}: {now:?}, before: {before:?}"))?;
        }
        for (peer, write) in &happened.written {
            let committed = views.before[peer.index()].as_ref().map(|status| status.committed);
            if let (Write::Truncate { from }, Some(committed)) = (write, committed)
                && *from <= committed
                && world.is_alive(*peer)
                && !views.broken.contains(peer)
            {
                return Err(format!(
                    "server {peer} truncates its log at {from}, but {committed} is committed"
                ));
            }
        }
        Ok(())
    }
}

/// Checks the invariants of one server across an event in which it did not crash.
fn check_invariants(before: &Status, now: &Status) -> Result<(), &'static str> {
    if now.term < before.term {
        return Err("its term decreased");
    }
    if now.committed < before.committed {
        return Err("its commit index decreased");
    }
    if now.applied < before.applied || now.records < before.records {
        return Err("it has fewer applied records than before");
    }
    if now.applied > now.committed || now.kept > now.applied || now.stored > now.last {
        return Err("its indexes are out of order");
    }
    if now.role == MemberRole::Leader && before.role == MemberRole::Leader && now.term != before.term {
        return Err("it leads in two terms without an election");
    }
    Ok(())
}

/// Checks that each term has at most one leader (Election Safety; Raft, section 5.2).
pub(super) struct OneLeader {
    views: SharedViews,
    members: Rc<[MemberId]>,
    leaders: BTreeMap<u64, MemberId>,
}

impl OneLeader {
    pub(super) fn new(views: SharedViews, members: Rc<[MemberId]>) -> Self {
        Self { views, members, leaders: BTreeMap::new() }
    }
}

impl Checker<Node> for OneLeader {
    fn name(&self) -> &'static str {
        "one leader a term"
    }

    fn check(&mut self, _: &World<Node>) -> Result<(), String> {
        let views = self.views.borrow();
        for &peer in &views.touched {
            let Some(status) = &views.now[peer.index()] else { continue };
            let leads = status.role == MemberRole::Leader;
            let Some(leader) =
                (if leads { Some(self.members[views.server_at(peer).index()]) } else { status.leader })
            else {
                continue;
            };
            let first = *self.leaders.entry(status.term.0).or_insert(leader);
            if first != leader {
                return Err(format!("members {first} and {leader} both lead in term {}", status.term));
            }
        }
        Ok(())
    }
}
