//! Wraps a DHT node as an agent for the simulator. The agent repeatedly searches all keys.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Agent, Carries, Input, NetworkEvent, NetworkRequest, NoMessage, Outbox, Peer, PortId};
use ovid_sim::world::address_of;

use crate::dht::id::Id;
use crate::dht::keys::{NodeKey, PublicKey, Scheme};
use crate::dht::{Dht, DhtEvent, DhtInput, DhtSettings, Search};

/// The number of keys in the scenario.
pub(super) const KEYS: u64 = 4;
/// The lifetime of the published records.
pub(super) const LIFETIME: Duration = Duration::from_secs(20);
/// The delay between rounds of searches.
const PAUSE: Duration = Duration::from_secs(2);
const PORT: u16 = 7946;
const UNIX_MS: u64 = 1_700_000_000_000;

/// An injected bug, used to test the checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// Corrupts the values that it reports.
    Misreads,
    /// Reports each key's values as those of the next key.
    Confuses,
    /// Never forgets a value that it has found.
    Clings,
    /// Ignores `publish` commands.
    Keeps,
    /// Ignores `withdraw` commands.
    Insists,
    /// Ignores `list` commands.
    Secretive,
}

/// The values of a key, each with its publisher.
pub(super) type Values = SortedSet<(PublicKey, Bytes)>;

/// The newest value of each publisher and slot.
type Newest = SortedMap<(PublicKey, u8), Bytes>;

#[derive(Debug)]
pub(super) struct Node {
    peer: Peer,
    rng: Rng,
    key: NodeKey,
    flaw: Option<Flaw>,
    /// `None` until `Input::Start`, because creating the node needs the current time.
    dht: Option<Dht>,
    /// The searches in progress and their results so far.
    searches: SortedMap<Search, (u64, Newest)>,
    list: Option<(Search, SortedSet<String>)>,
    again_at: Time,
    /// The result of the last search for each key.
    pub(super) found: SortedMap<u64, Values>,
    pub(super) groups: SortedSet<String>,
}

/// A node's key, which stays the same across restarts.
pub(super) fn key_of(peer: Peer, scheme: Scheme) -> NodeKey {
    let mut secret = [9; 32];
    secret[..4].copy_from_slice(&peer.0.to_be_bytes());
    NodeKey::find(scheme, 0, secret)
}

fn id_of(key: u64) -> Id {
    Id::of("scenario", &key.to_be_bytes())
}

fn at(peer: Peer) -> SocketAddr {
    SocketAddr::new(address_of(peer), PORT)
}

impl Node {
    pub(super) fn new(peer: Peer, seed: u64, scheme: Scheme, flaw: Option<Flaw>) -> Self {
        Self {
            peer,
            rng: Rng::new(seed),
            key: key_of(peer, scheme),
            flaw,
            dht: None,
            searches: SortedMap::new(),
            list: None,
            again_at: Time::ZERO,
            found: SortedMap::new(),
            groups: SortedSet::new(),
        }
    }

    fn start(&mut self, now: Time, scheme: Scheme, out: &mut Outbox<NoMessage>) {
        out.outside(NetworkRequest::Listen {
            port: PortId(0),
            at: at(self.peer),
            carries: Carries::Datagrams,
        });
        let contacts = [Peer(0), Peer(1)].into_iter().filter(|other| *other != self.peer).map(at).collect();
        let mut settings = DhtSettings::new(contacts, Calendar::new(UNIX_MS));
        (settings.scheme, settings.puzzle_bits) = (scheme, 0);
        self.dht = Some(Dht::new(settings, self.key.clone(), self.rng.fork(), now));
        self.again_at = now + PAUSE;
    }

    fn command(&mut self, now: Time, command: &str) {
        let Some(dht) = &mut self.dht else { return };
        let words: Vec<&str> = command.split(' ').collect();
        let is_ignored = |flaw, name| self.flaw == Some(flaw) && words.first() == Some(&name);
        if is_ignored(Flaw::Keeps, "publish")
            || is_ignored(Flaw::Insists, "withdraw")
            || is_ignored(Flaw::Secretive, "list")
        {
            return;
        }
        match words.as_slice() {
            ["publish", key, value] => {
                let value = Bytes::copy_from_slice(value.as_bytes());
                dht.publish(now, id_of(key.parse().expect("a number")), 0, value, LIFETIME)
                    .expect("a valid value");
            }
            ["withdraw", key] => dht.withdraw(now, id_of(key.parse().expect("a number")), 0),
            ["list", name] => dht.list_group(now, name).expect("a valid name"),
            _ => unreachable!("unknown command {command:?}"),
        }
    }

    /// Starts the next round of searches once the previous round has finished.
    fn search_again(&mut self, now: Time) {
        let Some(dht) = &mut self.dht else { return };
        if now < self.again_at || !self.searches.is_empty() || self.list.is_some() {
            return;
        }
        for key in 0..KEYS {
            let search = dht.find(now, id_of(key)).expect("few searches");
            self.searches.insert(search, (key, SortedMap::new()));
        }
        self.list = Some((dht.groups(now).expect("one list"), SortedSet::new()));
    }

    fn happened(&mut self, now: Time, event: DhtEvent) {
        match event {
            DhtEvent::Found { search, values } => {
                if let Some((_, found)) = self.searches.get_mut(&search) {
                    found
                        .extend(values.into_iter().map(|value| ((value.publisher, value.slot), value.value)));
                }
            }
            DhtEvent::Groups { names, .. } => {
                if let Some((_, known)) = &mut self.list {
                    known.extend(names);
                }
            }
            DhtEvent::Done { search } => {
                if let Some((key, found)) = self.searches.remove(&search) {
                    self.report(key, found);
                } else if let Some((_, names)) = self.list.take() {
                    self.groups = names;
                }
                self.again_at = now + PAUSE;
            }
            _ => {}
        }
    }

    fn report(&mut self, key: u64, found: Newest) {
        let found = found.into_iter().filter(|(_, value)| !value.is_empty());
        let mut found: Values = found.map(|((publisher, _), value)| (publisher, value)).collect();
        let key = if self.flaw == Some(Flaw::Confuses) { (key + 1) % KEYS } else { key };
        if self.flaw == Some(Flaw::Misreads) {
            found = found
                .into_iter()
                .map(|(publisher, value)| (publisher, value.to_ascii_uppercase().into()))
                .collect();
        }
        if self.flaw == Some(Flaw::Clings) {
            found.extend(self.found.remove(&key).unwrap_or_default());
        }
        self.found.insert(key, found);
    }
}

impl Agent for Node {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match (input, &mut self.dht) {
            (Input::Start, _) => self.start(now, self.key.scheme(), out),
            (Input::Timeout, Some(dht)) => dht.handle(now, DhtInput::Timeout),
            (Input::Outside(NetworkEvent::Datagram { from, bytes, .. }), Some(dht)) => {
                dht.handle(now, DhtInput::Datagram { from, bytes });
            }
            (Input::Commands { mut commands }, _) => {
                while let Some(command) =
                    commands.peek().map(|command| String::from_utf8_lossy(command).into_owned())
                {
                    commands.take();
                    self.command(now, &command);
                }
            }
            _ => {}
        }
        self.search_again(now);
        while let Some(event) = self.dht.as_mut().and_then(Dht::next_event) {
            out.note(|| format!("{event:?}"));
            self.happened(now, event);
        }
        while let Some(sent) = self.dht.as_mut().and_then(Dht::next_transmission) {
            out.outside(NetworkRequest::Datagram { port: PortId(0), to: sent.to, bytes: sent.bytes });
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.dht.as_ref().map(Dht::deadline)
    }
}
