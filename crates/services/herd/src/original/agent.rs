//! The `herd-manager` agent: a standalone manager with its own DHT node. In the protocol of the original Herd
//! (2012), a manager tracks which nodes follow each group.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use log::warn;
use ovid_agent::rng::Rng;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{
    Agent, Carries, Configure, Input, Mistake, NetworkEvent, NetworkRequest, NoMessage, Outbox, PortId, Setup,
};

use super::manager::Manager;
use crate::dht::keys::{NodeKey, PUZZLE_BITS, Scheme};
use crate::dht::{Dht, DhtInput, DhtSettings};

/// The `herd-manager` agent.
pub struct HerdManager {
    at: SocketAddr,
    table_at: SocketAddr,
    join: Vec<SocketAddr>,
    secret: [u8; 32],
    /// The signature scheme and puzzle difficulty of the DHT keys. Simulations choose values that are cheap
    /// to compute.
    pub(super) keys: (Scheme, u32),
    calendar: Calendar,
    rng: Rng,
    /// `None` until `Input::Start`, because creating the manager needs the current time.
    manager: Option<Manager>,
    /// The DHT node. `None` until the first input after `Input::Start`. Generating its key takes a while (a
    /// proof-of-work puzzle), so the client port is opened first and clients can connect in the meantime.
    table: Option<Dht>,
    /// When to retry opening the DHT port.
    listen_at: Option<Time>,
}

const CLIENTS: PortId = PortId(1);
const TABLE: PortId = PortId(2);
const LISTEN_RETRY: Duration = Duration::from_secs(1);

impl fmt::Debug for HerdManager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HerdManager").field("at", &self.at).finish_non_exhaustive()
    }
}

impl Configure for HerdManager {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let at = address(setup, "at")?.unwrap_or(SocketAddr::from(([127, 0, 0, 1], Manager::PORT)));
        let table_at = address(setup, "table")?.unwrap_or(SocketAddr::new(at.ip(), Manager::TABLE_PORT));
        let join: Vec<String> = setup.attr_or("join", Vec::new())?;
        let mut join: Vec<SocketAddr> =
            join.iter().map(|contact| parsed("join", contact)).collect::<Result<_, _>>()?;
        // Skip this manager's own address, so that all managers can be given the same list.
        join.retain(|contact| *contact != table_at);
        Ok(Self {
            at,
            table_at,
            join,
            secret: setup.secret(),
            keys: (Scheme::Ed25519, PUZZLE_BITS),
            calendar: setup.calendar(),
            rng: setup.rng(),
            manager: None,
            table: None,
            listen_at: None,
        })
    }
}

fn address(setup: &mut Setup<'_>, name: &str) -> Result<Option<SocketAddr>, Mistake> {
    setup.attr::<String>(name)?.map(|text| parsed(name, &text)).transpose()
}

fn parsed(name: &str, text: &str) -> Result<SocketAddr, Mistake> {
    let what = || format!("expected an address and a port, such as 127.0.0.1:8338, not {text:?}");
    text.parse().map_err(|_| Mistake::in_attr(name, what()))
}

impl Agent for HerdManager {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        if matches!(input, Input::Start) {
            let own = (CLIENTS, self.at);
            let mut manager =
                Manager::new(now, own, self.table_at, !self.join.is_empty(), self.calendar.clone());
            while let Some(request) = manager.next_request() {
                out.outside(request);
            }
            out.outside(listen(self.table_at));
            self.manager = Some(manager);
            return;
        }
        if self.table.is_none() {
            self.table = Some(self.new_table(now));
        }
        let (Some(manager), Some(table)) = (&mut self.manager, &mut self.table) else { return };
        match input {
            Input::Timeout => {
                if self.listen_at.is_some_and(|at| at <= now) {
                    self.listen_at = None;
                    out.outside(listen(self.table_at));
                }
                table.handle(now, DhtInput::Timeout);
                manager.timeout(now, table);
            }
            Input::Outside(NetworkEvent::Datagram { from, bytes, .. }) => {
                table.handle(now, DhtInput::Datagram { from, bytes });
            }
            Input::Outside(NetworkEvent::NotListening { port: TABLE, why }) => {
                warn!("herd: cannot listen on {}, will retry: {why}", self.table_at);
                self.listen_at = Some(now + LISTEN_RETRY);
            }
            Input::Outside(event) => {
                manager.network(now, &event, table);
            }
            _ => {}
        }
        while let Some(event) = table.next_event() {
            manager.table_event(now, &event, table);
        }
        while let Some(sent) = table.next_transmission() {
            out.outside(NetworkRequest::Datagram { port: TABLE, to: sent.to, bytes: sent.bytes });
        }
        while let Some(request) = manager.next_request() {
            out.outside(request);
        }
    }

    fn deadline(&self) -> Option<Time> {
        let manager = self.manager.as_ref()?;
        let table = self.table.as_ref().map_or(Time::ZERO, Dht::deadline);
        manager.deadline().into_iter().chain([table]).chain(self.listen_at).min()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let Some(table) = &self.table else { return Vec::new() };
        vec![("contacts", table.contacts() as u64), ("records", table.records() as u64)]
    }

    fn about(&self) -> Option<String> {
        Some(format!("Herd clients connect to {}", self.at))
    }
}

impl HerdManager {
    fn new_table(&mut self, now: Time) -> Dht {
        let mut settings = DhtSettings::new(self.join.clone(), self.calendar.clone());
        (settings.scheme, settings.puzzle_bits) = self.keys;
        let key = NodeKey::find(settings.scheme, settings.puzzle_bits, self.secret);
        Dht::new(settings, key, self.rng.fork(), now)
    }
}

fn listen(at: SocketAddr) -> NetworkRequest {
    NetworkRequest::Listen { port: TABLE, at, carries: Carries::Datagrams }
}
