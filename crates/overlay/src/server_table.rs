//! The table of live servers that each server keeps.
//!
//! **Problem.** On an overlay a server has links to a few others only, but has to know of all servers whether they
//! are alive.
//!
//! **State.** A table with one entry for each server: its number, its *incarnation* (start), its state, and the time
//! when that was last confirmed. For each neighbour, the server that it is.
//!
//! **Messages.**
//! - *Entries* of the table travel between neighbours, the sender's own entry first. A new link begins with the whole
//!   table. After that a server passes on each entry that is new to it, to all other neighbours.
//! - A *refresh* is a broadcast by which a server regularly announces that it is alive, and when it will do so again.
//!   The interval grows with the number of servers, so that there are at most fifty such broadcasts a second in
//!   total.
//!
//! **Invariants.**
//! - Of two entries for a server, the one with the later incarnation wins. Within one incarnation, "dead" and "left"
//!   win over "alive". So the order in which entries arrive does not matter (SWIM: Das, Gupta and Motivala, DSN 2002,
//!   Section 4.2).
//! - A server that loses a neighbour without a goodbye reports this incarnation of it as dead. A server that receives
//!   a report of its own death begins a later incarnation and announces it.
//! - *The bound on staleness.* A crashed server counts as dead everywhere once a neighbour has noticed the crash and
//!   its entry has spread. The neighbour notices at once if the link is reset, and after three keep-alive periods
//!   otherwise.
//! - Some servers have no neighbour left that could report them: all neighbours crashed at the same time, or the
//!   network is partitioned. Such a server counts as dead after three of its refresh intervals without a message,
//!   plus at most a quarter of the shortest interval. Entries carry their age, so passing them on does not make them
//!   newer.
//! - The interval of each server is the one that it has announced itself. So it does no harm if servers disagree on
//!   how many there are.
//!
//! Entries are small, so they are flooded. A change thus need not wait for a tree that the same crash has just
//! broken, nor for a gap in the stream of another server.

mod entry;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::Why;
use ovid_agent::time::Time;

pub use self::entry::{ServerEntry, ServerState};
use super::{Id, Reason};

/// The table of one server.
#[derive(Debug)]
pub struct ServerTable<I> {
    number: u16,
    /// The refresh interval as long as there are few servers.
    refresh: Duration,
    servers: BTreeMap<u16, Server>,
    /// The number and the incarnation of each neighbour, once it has sent them.
    neighbours: BTreeMap<I, Option<(u16, u64)>>,
    /// `None` until the first link comes up.
    timers: Option<Timers>,
    /// The number of reports of its own death that this server has refuted.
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
    /// The time from one refresh of this server to the next.
    refresh: Duration,
    /// The state is `Alive`, but there was no message for too long.
    silent: bool,
    /// The time at which its death was last repeated to the neighbours.
    death_repeated_at: Time,
}

impl<I: Id> ServerTable<I> {
    /// The table of server `number`. `incarnation` has to be greater after each restart. `refresh` is the shortest
    /// interval between its refreshes.
    pub fn new(number: u16, incarnation: u64, refresh: Duration) -> Self {
        let own = Server::new(incarnation, ServerState::Alive, Time::ZERO, refresh);
        let (servers, neighbours) = (BTreeMap::from([(number, own)]), BTreeMap::new());
        Self { number, refresh, servers, neighbours, timers: None, refuted: 0 }
    }

    /// The current refresh interval: all servers together send at most fifty refreshes a second.
    pub fn refresh(&self) -> Duration {
        let servers = u32::try_from(self.alive().count()).unwrap_or(u32::MAX);
        self.refresh.max(REFRESH_OF_EACH.saturating_mul(servers))
    }

    /// The numbers of all servers that count as alive, ascending. They include this one unless it has left.
    pub fn alive(&self) -> impl Iterator<Item = u16> {
        let alive = self.servers.iter().filter(|(_, server)| server.is_alive());
        alive.map(|(number, _)| *number)
    }

    /// The entry of a server; `None` if it is unknown or forgotten.
    #[cfg(test)]
    fn entry(&self, now: Time, number: u16) -> Option<ServerEntry> {
        let own = Some(self.own(now)).filter(|own| own.number == number);
        own.or_else(|| self.servers.get(&number).map(|server| server.entry(number, now)))
    }

    /// There is a new neighbour. Returns the entries to send to it after this server's own.
    pub(super) fn link_up(&mut self, now: Time, peer: I) -> Vec<ServerEntry> {
        self.neighbours.insert(peer, None);
        let own = self.own(now);
        if own.state == ServerState::Left {
            // This server had left and comes back.
            self.set_own(now, ServerState::Alive, own.incarnation.saturating_add(1));
        }
        let sweep = self.sweep_period();
        // Servers that start at the same time should not all send a refresh at the same time.
        let refresh_at = now + self.refresh * self.spread() / SPREAD;
        self.timers.get_or_insert(Timers { refresh_at, sweep_at: now + sweep });
        // Silent servers are left out. The neighbour will notice their silence itself, and would answer if it had
        // later news.
        let others = self.servers.iter().filter(|(number, server)| **number != self.number && !server.silent);
        others.map(|(number, server)| server.entry(*number, now)).collect()
    }

    /// A node is no longer a neighbour. Returns the entry to send to the others.
    pub(super) fn link_down(&mut self, now: Time, peer: I, reason: Reason) -> Option<ServerEntry> {
        let (number, incarnation) = self.neighbours.remove(&peer)??;
        let lost = match reason {
            // `Removed` is a change of this server's own configuration, and a full queue only means that the peer is
            // slow.
            Reason::Lost(Why::Removed | Why::QueueFull) | Reason::Demoted | Reason::Left => false,
            Reason::Lost(Why::Closed | Why::Broken | Why::Unreachable) | Reason::Silent => true,
        };
        let still = self.neighbours.values().flatten().any(|known| *known == (number, incarnation));
        let refresh = self.servers.get(&number).map_or(self.refresh, |server| server.refresh);
        let entry =
            ServerEntry { number, incarnation, state: ServerState::Dead, age: Duration::ZERO, refresh };
        (lost && !still && number != self.number && self.update(now, entry)).then_some(entry)
    }

    /// Handles entries from a neighbour, its own first. Returns the entries to pass on to the other neighbours, and
    /// whether this server has begun a later incarnation, which all neighbours have to learn.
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

    /// Handles a refresh: a server is alive and will announce this again after `refresh`. If its entry here says that
    /// it is dead, returns that entry for the neighbours, so that the server learns of it.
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

    /// Marks this server as left until the next link comes up. All neighbours have to be notified.
    pub(super) fn leave(&mut self, now: Time) {
        self.set_own(now, ServerState::Left, 0);
    }

    /// Removes old entries. Returns this server's own entry if it is time for a refresh.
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
        // Servers that learn at the same time that there are many others should not all wait for the same time.
        let next = if refresh < before * 2 { refresh } else { refresh * self.spread() / SPREAD };
        self.timers.as_mut()?.refresh_at = now + next;
        self.servers.get_mut(&self.number)?.refresh = refresh;
        let own = self.own(now);
        (own.state == ServerState::Alive && !self.neighbours.is_empty()).then_some(own)
    }

    /// The time at which [`ServerTable::timeout`] has to be called.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.timers.map(|timers| timers.refresh_at.min(timers.sweep_at))
    }

    /// This server's own entry.
    pub(super) fn own(&self, now: Time) -> ServerEntry {
        let own = self.servers.get(&self.number).expect("it is never forgotten");
        ServerEntry { age: Duration::ZERO, ..own.entry(self.number, now) }
    }

    /// Updates the entry of another server. Returns whether the neighbours need to know.
    fn update(&mut self, now: Time, entry: ServerEntry) -> bool {
        let confirmed_at = now - entry.age;
        let refresh =
            entry.refresh.clamp(self.refresh, self.refresh.max(REFRESH_OF_EACH * u32::from(u16::MAX)));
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
            // A death is passed on however old it is, because the server in question has to learn of it.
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

    /// Begins a later incarnation if another server reports this one as dead. Returns whether it did.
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

    /// The fraction of an interval, in units of 1/[`SPREAD`], after which this server sends its first refresh.
    fn spread(&self) -> u32 {
        u32::from(self.number) % SPREAD + 1
    }

    fn sweep_period(&self) -> Duration {
        (self.refresh / 4).max(Duration::from_millis(1))
    }
}

/// A server with this refresh interval counts as dead if it is silent for longer than the result.
fn silence_max(refresh: Duration) -> Duration {
    refresh * 3
}

/// The average time between the refreshes of two servers, since every server receives all of them.
const REFRESH_OF_EACH: Duration = Duration::from_millis(20);

/// The number of different times within an interval at which servers begin.
const SPREAD: u32 = 16;

/// An incarnation that is later than the known one by more than this is ignored. Otherwise nothing could follow a
/// forged incarnation with the greatest number.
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
