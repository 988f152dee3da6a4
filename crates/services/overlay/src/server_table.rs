//! Each server's table of live servers.
//!
//! **Problem.** On an overlay, a server has links to only a few others, but must know which of the
//! servers in the whole system are alive.
//!
//! **State.** One entry per server, holding its number, its *incarnation* (a number that increases with each
//! restart), its state, and when that state was last confirmed. The table also maps each neighbour to its
//! server number.
//!
//! **Messages.**
//! - Neighbours exchange table *entries*, always with the sender's own entry first. A new link starts with
//!   the whole table. After that, a server forwards each entry that is new to it to all its other neighbours.
//! - A *refresh* is a periodic heartbeat broadcast, which also says when the next one is due. The interval
//!   grows with the number of servers, so that the servers send at most 50 refreshes per second in total.
//!
//! **Invariants.**
//! - An entry with a later incarnation overrides an entry with an earlier one. Within an incarnation, "dead"
//!   and "left" override "alive". The order in which entries arrive therefore does not matter (SWIM: Das,
//!   Gupta and Motivala, DSN 2002, Section 4.2).
//! - A server that loses a neighbour without a graceful disconnect reports that neighbour's incarnation as
//!   dead. A server that hears of its own death refutes it by announcing a later incarnation.
//! - *Bounded staleness.* A crashed server is considered dead everywhere once a neighbour has detected the
//!   crash and the entry has spread. Detection is immediate if the link is reset, and takes three keep-alive
//!   periods otherwise.
//! - A server may have no neighbour left to report its death, because all its neighbours crashed with it or
//!   the network is partitioned. It is then considered dead after three of its refresh intervals without a
//!   message, plus at most a quarter of the minimum refresh interval. Entries carry their age, so forwarding
//!   does not make them look newer.
//! - Each server's timeout is based on the interval that it announced itself, so it is harmless if servers
//!   disagree on how many servers there are.
//!
//! Entries are small, so they are flooded instead of being sent along the broadcast tree. A crash report is
//! therefore not delayed when the crash itself has broken the tree, or when an earlier broadcast is missing.

mod entry;

#[cfg(test)]
mod tests;

use std::time::Duration;

use ovid_agent::Why;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

pub(crate) use self::entry::{ServerEntry, ServerState};
use super::{Id, Reason};

/// One server's view of which servers are alive.
#[derive(Debug)]
pub struct ServerTable<I> {
    number: u16,
    /// The minimum refresh interval, used while there are few servers.
    refresh: Duration,
    servers: SortedMap<u16, Server>,
    /// Each neighbour's server number and incarnation, once it has sent them.
    neighbours: SortedMap<I, Option<(u16, u64)>>,
    /// `None` until the first link comes up.
    timers: Option<Timers>,
    /// How many reports of its own death this server has refuted.
    pub(super) refuted: u64,
}

#[derive(Clone, Copy, Debug)]
struct Timers {
    refresh_at: Time,
    sweep_at: Time,
}

#[derive(Clone, Copy, Debug)]
struct Server {
    incarnation: u64,
    state: ServerState,
    confirmed_at: Time,
    /// The refresh interval that the server announced.
    refresh: Duration,
    /// Whether the server's refreshes have timed out although its state is still `Alive`.
    silent: bool,
    /// When the server's `Dead` entry was last resent to the neighbours.
    death_repeated_at: Time,
}

impl<I: Id> ServerTable<I> {
    /// Creates the table for server `number`. `incarnation` must increase with each restart. `refresh` is the
    /// minimum refresh interval.
    pub fn new(number: u16, incarnation: u64, refresh: Duration) -> Self {
        let own = Server::new(incarnation, ServerState::Alive, Time::ZERO, refresh);
        let (servers, neighbours) = (SortedMap::from([(number, own)]), SortedMap::new());
        Self { number, refresh, servers, neighbours, timers: None, refuted: 0 }
    }

    /// The current refresh interval, chosen so that all servers together send at most 50 refreshes per
    /// second.
    pub fn refresh(&self) -> Duration {
        let servers = u32::try_from(self.alive().count()).unwrap_or(u32::MAX);
        self.refresh.max(REFRESH_PER_SERVER.saturating_mul(servers))
    }

    /// The numbers of all servers considered alive, in ascending order. Includes this server unless it has
    /// left.
    pub fn alive(&self) -> impl Iterator<Item = u16> {
        let alive = self.servers.iter().filter(|(_, server)| server.is_alive());
        alive.map(|(number, _)| *number)
    }

    /// A server's entry, or `None` if the server is unknown or its entry has expired.
    #[cfg(test)]
    fn entry(&self, now: Time, number: u16) -> Option<ServerEntry> {
        let own = Some(self.own(now)).filter(|own| own.number == number);
        own.or_else(|| self.servers.get(&number).map(|server| server.entry(number, now)))
    }

    /// Adds a neighbour. Returns the entries to send to it. The caller must send this server's own entry
    /// first.
    pub(super) fn link_up(&mut self, now: Time, peer: I) -> Vec<ServerEntry> {
        self.neighbours.insert(peer, None);
        let own = self.own(now);
        if own.state == ServerState::Left {
            // This server is rejoining after it left.
            self.set_own(now, ServerState::Alive, own.incarnation.saturating_add(1));
        }
        let sweep = self.sweep_period();
        // Stagger the refreshes of servers that start at the same time.
        let refresh_at = now + self.refresh * self.spread() / SPREAD;
        self.timers.get_or_insert(Timers { refresh_at, sweep_at: now + sweep });
        // Omit servers that have timed out. The neighbour detects their silence itself, and if it has heard
        // from them more recently, it sends that news in its own table.
        let others = self.servers.iter().filter(|(number, server)| **number != self.number && !server.silent);
        others.map(|(number, server)| server.entry(*number, now)).collect()
    }

    /// Removes a neighbour. If the neighbour has failed, returns a `Dead` entry about it, to be sent to the
    /// other neighbours.
    pub(super) fn link_down(&mut self, now: Time, peer: I, reason: Reason) -> Option<ServerEntry> {
        let (number, incarnation) = self.neighbours.remove(&peer)??;
        let lost = match reason {
            // These reasons do not indicate a failure. `Removed` results from a change to this server's own
            // configuration, and a full queue only means that the peer is slow.
            Reason::Lost(Why::Removed | Why::QueueFull) | Reason::Demoted | Reason::Left => false,
            Reason::Lost(Why::Closed | Why::Broken | Why::Unreachable) | Reason::Silent => true,
        };
        let still = self.neighbours.values().flatten().any(|known| *known == (number, incarnation));
        let refresh = self.servers.get(&number).map_or(self.refresh, |server| server.refresh);
        let entry =
            ServerEntry { number, incarnation, state: ServerState::Dead, age: Duration::ZERO, refresh };
        (lost && !still && number != self.number && self.update(now, entry)).then_some(entry)
    }

    /// Merges entries from a neighbour, whose own entry comes first. Returns the entries to forward to the
    /// other neighbours, and whether this server refuted its own death and must announce its new incarnation.
    pub(super) fn received(
        &mut self,
        now: Time,
        from: I,
        entries: &[ServerEntry],
    ) -> (Vec<ServerEntry>, bool) {
        if let (Some(own), Some(neighbour)) = (entries.first(), self.neighbours.get_mut(&from)) {
            *neighbour = Some((own.number, own.incarnation));
        }
        let mut refuted = false;
        let mut changed = Vec::new();
        for entry in entries {
            if entry.number == self.number {
                refuted |= self.refute(now, entry);
            } else if self.update(now, *entry) {
                changed.push(*entry);
            }
        }
        (changed, refuted)
    }

    /// Handles a refresh from server `number`, whose next refresh is due after the interval `refresh`. If the
    /// table lists that server as dead, returns its `Dead` entry to be sent to the neighbours, so that the
    /// server can refute it.
    pub(super) fn refreshed(
        &mut self,
        now: Time,
        number: u16,
        incarnation: u64,
        refresh: Duration,
    ) -> Option<ServerEntry> {
        if number == self.number {
            return None;
        }
        self.update(
            now,
            ServerEntry { number, incarnation, state: ServerState::Alive, age: Duration::ZERO, refresh },
        );
        let server = self.servers.get_mut(&number)?;
        let contradicts = server.incarnation == incarnation && server.state == ServerState::Dead;
        if !contradicts || now.since(server.death_repeated_at) < refresh {
            return None;
        }
        server.death_repeated_at = now;
        Some(server.entry(number, now))
    }

    /// Marks this server as `Left` until the next link comes up. The caller must notify all neighbours.
    pub(super) fn leave(&mut self, now: Time) {
        self.set_own(now, ServerState::Left, 0);
    }

    /// Expires old entries. Returns this server's own entry if a refresh is due.
    pub(super) fn timeout(&mut self, now: Time) -> Option<ServerEntry> {
        let Timers { refresh_at, sweep_at } = self.timers?;
        if sweep_at <= now {
            self.sweep(now);
            self.timers = Some(Timers { refresh_at, sweep_at: now + self.sweep_period() });
        }
        if refresh_at > now {
            return None;
        }
        let (before, refresh) = (self.own(now).refresh, self.refresh());
        // When the interval at least doubles, stagger the next refresh. The tables of many servers grow at
        // the same time, so those servers would otherwise refresh in lockstep.
        let next = if refresh < before * 2 { refresh } else { refresh * self.spread() / SPREAD };
        self.timers.as_mut()?.refresh_at = now + next;
        self.servers.get_mut(&self.number)?.refresh = refresh;
        let own = self.own(now);
        (own.state == ServerState::Alive && !self.neighbours.is_empty()).then_some(own)
    }

    /// When to call [`ServerTable::timeout`] next.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.timers.map(|timers| timers.refresh_at.min(timers.sweep_at))
    }

    /// This server's own entry.
    pub(super) fn own(&self, now: Time) -> ServerEntry {
        let own = self.servers.get(&self.number).expect("the own entry never expires");
        ServerEntry { age: Duration::ZERO, ..own.entry(self.number, now) }
    }

    /// Merges an entry for another server. Returns whether to forward it to the neighbours.
    fn update(&mut self, now: Time, entry: ServerEntry) -> bool {
        let confirmed_at = now - entry.age;
        let refresh =
            entry.refresh.clamp(self.refresh, self.refresh.max(REFRESH_PER_SERVER * u32::from(u16::MAX)));
        let too_old = now.since(confirmed_at) > silence_max(refresh);
        let Some(known) = self.servers.get_mut(&entry.number) else {
            if !too_old {
                let server = Server::new(entry.incarnation, entry.state, confirmed_at, refresh);
                self.servers.insert(entry.number, server);
            }
            return !too_old;
        };
        if entry.incarnation.saturating_sub(known.incarnation) > INCARNATION_STEP_MAX {
            return false;
        }
        let later = entry.incarnation > known.incarnation;
        let worse = entry.incarnation == known.incarnation && entry.state > known.state;
        if later || worse {
            // A `Dead` entry is forwarded regardless of its age, so that the affected server can refute it.
            let silent = entry.state == ServerState::Alive && too_old;
            let death_repeated_at = known.death_repeated_at;
            *known = Server {
                silent,
                death_repeated_at,
                ..Server::new(entry.incarnation, entry.state, confirmed_at, refresh)
            };
            return !silent;
        }
        if entry.incarnation == known.incarnation
            && entry.state == known.state
            && confirmed_at > known.confirmed_at
        {
            (known.confirmed_at, known.refresh) = (confirmed_at, refresh);
            let back = known.silent && !too_old;
            known.silent &= too_old;
            return back;
        }
        false
    }

    /// Refutes a report that this server is dead by moving to a later incarnation. Returns whether it did so.
    fn refute(&mut self, now: Time, entry: &ServerEntry) -> bool {
        let own = self.own(now);
        let mine = (own.incarnation..=own.incarnation.saturating_add(INCARNATION_STEP_MAX))
            .contains(&entry.incarnation);
        let wrong = mine && entry.state != ServerState::Alive && own.state == ServerState::Alive;
        if wrong {
            self.refuted += 1;
            self.set_own(now, ServerState::Alive, entry.incarnation.saturating_add(1));
        }
        wrong
    }

    fn set_own(&mut self, now: Time, state: ServerState, incarnation_min: u64) {
        let ServerEntry { incarnation, refresh, .. } = self.own(now);
        let incarnation = incarnation.max(incarnation_min);
        self.servers.insert(self.number, Server::new(incarnation, state, now, refresh));
    }

    fn sweep(&mut self, now: Time) {
        let own = self.number;
        self.servers.retain(|number, server| {
            let (silence, silence_max) = (now.since(server.confirmed_at), silence_max(server.refresh));
            server.silent = *number != own && server.state == ServerState::Alive && silence > silence_max;
            *number == own || silence <= silence_max * 2
        });
    }

    /// This server's offset within the refresh interval, in units of 1/[`SPREAD`].
    fn spread(&self) -> u32 {
        u32::from(self.number) % SPREAD + 1
    }

    fn sweep_period(&self) -> Duration {
        (self.refresh / 4).max(Duration::from_millis(1))
    }
}

/// How long a server with this refresh interval may be silent before it is considered dead.
fn silence_max(refresh: Duration) -> Duration {
    refresh * 3
}

/// The refresh interval grows by this much per server. Every server receives every refresh, so this caps the
/// rate at 50 per second.
const REFRESH_PER_SERVER: Duration = Duration::from_millis(20);

/// The number of distinct offsets within the refresh interval.
const SPREAD: u32 = 16;

/// An incarnation more than this far ahead of the known one is ignored. Otherwise a forged entry could carry
/// the highest possible incarnation, which nothing could override.
const INCARNATION_STEP_MAX: u64 = 1 << 40;

impl Server {
    fn new(incarnation: u64, state: ServerState, confirmed_at: Time, refresh: Duration) -> Self {
        Self { incarnation, state, confirmed_at, refresh, silent: false, death_repeated_at: Time::ZERO }
    }

    fn is_alive(&self) -> bool {
        self.state == ServerState::Alive && !self.silent
    }

    fn entry(&self, number: u16, now: Time) -> ServerEntry {
        let Self { incarnation, state, confirmed_at, refresh, .. } = *self;
        ServerEntry { number, incarnation, state, age: now.since(confirmed_at), refresh }
    }
}
