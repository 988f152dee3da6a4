//! The members of the grid: their ids, their names on the wire, their addresses, and which server of a pair
//! dials the other.
//!
//! The servers of a lab have fixed ids. Boxes are known by address, and each process assigns its own ids to
//! them. Boxes therefore need not agree on an order, and a reload can add or remove any box.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::grid::{BoxAddress, Grid, ServerId};
use ovid_agent::sorted::SortedMap;
use ovid_agent::wire::{PeerLine, box_of_first_line, box_ping_line, ping_line};

/// One server's view of all servers in the grid. In a lab, ids are the lab's server ids. For boxes, they are
/// local to this process.
#[derive(Clone, Debug)]
pub struct Roster {
    own: ServerId,
    members: Members,
    /// The resolved addresses of each host name. The key is the placeholder IP address that stands for the
    /// name.
    places: SortedMap<IpAddr, Vec<IpAddr>>,
}

#[derive(Clone, Debug)]
enum Members {
    /// Lab servers identify each other by id.
    Lab { grid: Grid, addresses: BTreeMap<ServerId, SocketAddr> },
    /// Boxes identify each other by canonical address. A removed box keeps its id.
    Boxes { names: Vec<BoxAddress>, numbers: SortedMap<BoxAddress, ServerId>, removed: Vec<bool> },
}

/// How long the passive side of a pair waits before it also dials. Applies only if either box has a host
/// name.
const DIAL_WAIT: Duration = Duration::from_secs(1);

impl Roster {
    /// The grid of a lab, with the addresses of the other servers.
    pub fn lab(grid: Grid, addresses: BTreeMap<ServerId, SocketAddr>) -> Self {
        let members = Members::Lab { grid, addresses };
        Self { own: grid.id(), members, places: SortedMap::new() }
    }

    /// Creates a roster with only this box. Add others with [`Roster::admit`].
    pub fn of_box(own: BoxAddress) -> Self {
        let own_number = ServerId(0);
        let numbers = SortedMap::from([(own, own_number)]);
        let members = Members::Boxes { names: vec![own], numbers, removed: vec![false] };
        Self { own: own_number, members, places: SortedMap::new() }
    }

    /// Adds a DNS result: a host name resolves to `at`. `host` is the placeholder IP address that stands for
    /// the name.
    #[must_use]
    pub fn with_place(mut self, host: IpAddr, at: &[IpAddr]) -> Self {
        self.locate(host, at);
        self
    }

    /// Notes that a host name now resolves to `at`. `host` is the placeholder IP address that stands for the
    /// name.
    pub(in crate::server) fn locate(&mut self, host: IpAddr, at: &[IpAddr]) {
        self.places.insert(host, at.to_vec());
    }

    /// The resolved address of a box, or `name` itself if there is no lookup result for it.
    pub(in crate::server) fn place_of(&self, name: BoxAddress) -> BoxAddress {
        let at = self.places.get(&name.ip()).and_then(|at| at.first());
        at.map_or(name, |ip| BoxAddress::new(SocketAddr::new(*ip, name.port())))
    }

    /// Adds a box and returns its id. A former member gets its old id back. Returns `None` if there are too
    /// many boxes.
    pub(in crate::server) fn admit(&mut self, address: BoxAddress) -> Option<ServerId> {
        let (boxes, boxes_by_name, removed) = match &mut self.members {
            Members::Lab { .. } => return None,
            Members::Boxes { names, numbers, removed } => (names, numbers, removed),
        };
        if let Some(&id) = boxes_by_name.get(&address) {
            removed[id.index()] = false;
            return Some(id);
        }
        let id = ServerId(u16::try_from(boxes.len()).ok()?);
        boxes.push(address);
        boxes_by_name.insert(address, id);
        removed.push(false);
        Some(id)
    }

    pub(in crate::server) fn remove(&mut self, id: ServerId) {
        if let Members::Boxes { removed, .. } = &mut self.members {
            removed[id.index()] = true;
        }
    }

    /// This server's own id.
    pub fn own(&self) -> ServerId {
        self.own
    }

    /// The number of ids allocated so far. Ids start at 0.
    pub fn len(&self) -> usize {
        match &self.members {
            Members::Lab { grid, .. } => usize::from(grid.n()),
            Members::Boxes { names, .. } => names.len(),
        }
    }

    /// Always `false`, because this server is a member.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether `id` is a current member.
    pub fn holds(&self, id: ServerId) -> bool {
        match &self.members {
            Members::Lab { grid, .. } => grid.holds(id),
            Members::Boxes { removed, .. } => removed.get(id.index()).is_some_and(|removed| !removed),
        }
    }

    /// The ids of all other servers, in ascending order.
    pub fn others(&self) -> impl Iterator<Item = ServerId> {
        let count = u16::try_from(self.len()).unwrap_or(u16::MAX);
        (0..count).map(ServerId).filter(|id| *id != self.own && self.holds(*id))
    }

    /// Whether this server is the one that dials `peer`. The server with the larger id or address dials.
    pub fn dials(&self, peer: ServerId) -> bool {
        match &self.members {
            Members::Lab { grid, .. } => grid.dials(peer),
            Members::Boxes { names, .. } => {
                self.place_of(names[self.own.index()]) > self.place_of(names[peer.index()])
            }
        }
    }

    /// How long to wait before dialling `peer` when there is no link, or `None` if only the peer dials.
    ///
    /// Two boxes may resolve the same host name to different addresses, and each may then expect the other to
    /// dial. So with host names, the passive side also dials, after a delay.
    pub(super) fn dial_wait(&self, peer: ServerId) -> Option<Duration> {
        if self.dials(peer) {
            return Some(Duration::ZERO);
        }
        let Members::Boxes { names, .. } = &self.members else { return None };
        let (own, peer) = (names[self.own.index()], names[peer.index()]);
        if peer.is_named() && !self.places.contains_key(&peer.ip()) {
            return Some(Duration::ZERO);
        }
        (own.is_named() || peer.is_named()).then_some(DIAL_WAIT)
    }

    /// Whether this server answers a peer's greeting (first line) in the form that the peer used: by address
    /// or by host name. Only a box with a host name does. When such a box dials, it identifies itself by
    /// address, for compatibility with released versions, and falls back to its name if the peer does not
    /// know the address.
    pub(super) fn mirrors_greeting(&self) -> bool {
        matches!(&self.members, Members::Boxes { names, .. } if names[self.own.index()].is_named())
    }

    /// Where `peer` listens.
    pub fn address(&self, peer: ServerId) -> Option<SocketAddr> {
        match &self.members {
            Members::Lab { addresses, .. } => addresses.get(&peer).copied(),
            Members::Boxes { names, .. } => names.get(peer.index()).map(|name| name.socket()),
        }
    }

    /// The name of a server, for log lines and traces.
    pub fn name(&self, id: ServerId) -> String {
        match &self.members {
            Members::Lab { .. } => id.to_string(),
            Members::Boxes { names, .. } => {
                names.get(id.index()).map_or_else(|| id.to_string(), BoxAddress::to_string)
            }
        }
    }

    /// Whether the links carry the lab's line protocol instead of frames.
    pub fn speaks_lines(&self) -> bool {
        matches!(self.members, Members::Lab { .. })
    }

    /// This server's heartbeat line, including the newline. It is also the first line on a link.
    pub(super) fn ping(&self) -> Bytes {
        match &self.members {
            Members::Lab { .. } => ping_line(self.own),
            Members::Boxes { names, .. } => box_ping_line(self.place_of(names[self.own.index()])),
        }
    }

    /// The heartbeat line with this server's host name instead of its address.
    pub(super) fn ping_by_name(&self) -> Bytes {
        match &self.members {
            Members::Boxes { names, .. } => box_ping_line(names[self.own.index()]),
            Members::Lab { .. } => self.ping(),
        }
    }

    /// Identifies the sender of a first line, given without its newline. Fails if the sender is not a member.
    pub(in crate::server) fn identify(&self, line: &[u8]) -> Result<ServerId, String> {
        match &self.members {
            Members::Lab { grid, .. } => {
                let sender = PeerLine::parse(line).map_err(|error| format!("first line: {error}"))?.sender();
                if grid.holds(sender) {
                    Ok(sender)
                } else {
                    Err(format!(
                        "the peer claims to be server {sender}, but the grid has {} servers",
                        grid.n()
                    ))
                }
            }
            Members::Boxes { names, numbers, removed } => {
                let said = box_of_first_line(line);
                let number = if let Ok(address) = &said {
                    let there = |name: &BoxAddress| {
                        let at = self.places.get(&name.ip());
                        name.port() == address.port() && at.is_some_and(|at| at.contains(&address.ip()))
                    };
                    numbers.get(address).copied().or_else(|| find_box_id(names, there))
                } else {
                    let name = String::from_utf8_lossy(line.strip_prefix(b"ping ").unwrap_or_default());
                    find_box_id(names, |known| known.is_named() && known.to_string() == name)
                };
                let address = match (&said, number) {
                    (Ok(address), _) => address.to_string(),
                    (Err(_), Some(number)) => names[number.index()].to_string(),
                    (Err(error), None) => return Err(format!("first line: {error}")),
                };
                number.filter(|number| !removed[number.index()]).ok_or_else(|| {
                    format!("the peer claims to be box {address}, which is not in the configuration")
                })
            }
        }
    }
}

/// The id of the first box that satisfies `predicate`.
fn find_box_id(names: &[BoxAddress], predicate: impl Fn(&BoxAddress) -> bool) -> Option<ServerId> {
    names.iter().position(predicate).and_then(|index| u16::try_from(index).ok()).map(ServerId)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> BoxAddress {
        text.parse().expect("valid")
    }

    #[test]
    fn boxes_keep_their_numbers() {
        let mut roster = Roster::of_box(address("127.0.0.1:4001"));
        let (first, second) = (address("127.0.0.1:4000"), address("127.0.0.1:4002"));
        assert_eq!(roster.admit(first), Some(ServerId(1)));
        assert_eq!(roster.admit(second), Some(ServerId(2)));
        assert!(roster.dials(ServerId(1)) && !roster.dials(ServerId(2)));
        roster.remove(ServerId(1));
        assert_eq!(roster.others().collect::<Vec<_>>(), [ServerId(2)]);
        assert!(roster.identify(b"ping 127.0.0.1:4000").is_err());
        assert_eq!(roster.admit(first), Some(ServerId(1)));
        assert_eq!(roster.identify(b"ping [::ffff:127.0.0.1]:4000"), Ok(ServerId(1)));
    }

    #[test]
    fn a_box_with_a_host_name_is_recognised_at_each_of_its_addresses() {
        let named = |text| BoxAddress::read(text).expect("valid");
        let (own, peer) = (named("b.example:4001"), named("a.example:4000"));
        let at = |last| vec![IpAddr::from([10, 0, 0, last])];
        let mut roster = Roster::of_box(own).with_place(own.ip(), &at(2));
        assert_eq!(roster.admit(peer), Some(ServerId(1)));
        assert_eq!(
            (&roster.ping()[..], &roster.ping_by_name()[..]),
            (&b"ping 10.0.0.2:4001\n"[..], &b"ping b.example:4001\n"[..])
        );
        let link = Ok(ServerId(1));
        assert_eq!(roster.identify(b"ping a.example:4000"), link);
        assert!(roster.identify(b"ping 10.0.0.1:4000").is_err(), "its name is not resolved yet");
        assert_eq!(roster.dial_wait(ServerId(1)), Some(Duration::ZERO), "it has to be looked up");
        roster.locate(peer.ip(), &at(1));
        assert_eq!(roster.identify(b"ping 10.0.0.1:4000"), link);
        assert!(
            roster.identify(b"ping 10.0.0.1:4001").is_err()
                && roster.identify(b"ping c.example:4000").is_err()
        );
        assert!(roster.dials(ServerId(1)), "the larger resolved address dials");
        roster.locate(peer.ip(), &at(3));
        assert_eq!((roster.dials(ServerId(1)), roster.dial_wait(ServerId(1))), (false, Some(DIAL_WAIT)));
        assert!(roster.identify(b"ping 10.0.0.1:4000").is_err(), "it has moved");
    }

    #[test]
    fn a_lab_knows_its_servers_by_number() {
        let roster = Roster::lab(Grid::new(1, 3, 3000).expect("valid"), BTreeMap::new());
        assert_eq!(roster.identify(b"ping 2"), Ok(ServerId(2)));
        assert!(roster.identify(b"ping 3").is_err());
        assert!(roster.identify(b"ping 127.0.0.1:4000").is_err());
    }
}
