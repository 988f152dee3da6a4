//! The checkers of the scenario `bayou`.

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::{Peer, Request};
use ovid_sim::{Checker, World};

use super::{Node, server, servers};
use crate::bayou::writes::{Change, Progress, Stamp, Write, Writes};

/// All servers commit the same writes in the same order, which never changes.
#[derive(Default)]
pub(super) struct CommittedOrder {
    order: Vec<Write>,
    /// How many of each server's committed writes have been checked.
    compared: SortedMap<Peer, usize>,
}

impl Checker<Node> for CommittedOrder {
    fn name(&self) -> &'static str {
        "committed-order"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        for peer in &world.happened().started {
            self.compared.remove(peer);
        }
        for &peer in &world.happened().touched {
            let Some(server) = server(world, peer) else { continue };
            let committed = server.writes().committed();
            let compared = self.compared.entry(peer).or_default();
            for (index, write) in committed.iter().enumerate().skip(*compared) {
                match self.order.get(index) {
                    Some(first) if first != write => {
                        return Err(format!(
                            "server {peer} committed {write:?} at index {index}, but another committed \
                             {first:?}"
                        ));
                    }
                    Some(_) => {}
                    None => self.order.push(write.clone()),
                }
            }
            *compared = committed.len();
        }
        Ok(())
    }
}

/// Checks the session guarantees. In this scenario every URL is unique, so a URL identifies a write.
#[derive(Default)]
pub(super) struct Sessions {
    /// The client that wrote each URL.
    clients: SortedMap<String, Peer>,
    /// For each client, its writes that a server has accepted but whose acknowledgement has not arrived yet.
    /// Each write is a stamp, a song and a URL.
    unacknowledged: SortedMap<Peer, Vec<(Stamp, String, String)>>,
    /// The URLs that each client has written or read, with their songs.
    seen: SortedMap<Peer, SortedSet<(String, String)>>,
    /// For each URL, the URLs that must be ordered before it: those that its writer had seen, and their
    /// transitive dependencies.
    before: SortedMap<String, SortedSet<String>>,
    /// The logical time of the last write that each server accepted.
    accepted: SortedMap<Peer, u64>,
    /// The songs that any client has deleted.
    deleted: SortedSet<String>,
    /// Each server's progress when its write order was last checked.
    checked: SortedMap<Peer, Progress>,
}

impl Checker<Node> for Sessions {
    fn name(&self) -> &'static str {
        "sessions"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        let happened = world.happened();
        for peer in &happened.crashed {
            self.seen.remove(peer);
            self.unacknowledged.remove(peer);
            self.clients.retain(|_, client| client != peer);
        }
        for told in &happened.told {
            match told.line.split(' ').collect::<Vec<_>>()[..] {
                ["add", _, url, _] => drop(self.clients.insert(url.to_owned(), told.to)),
                ["delete", song, _] => drop(self.deleted.insert(song.to_owned())),
                _ => {}
            }
        }
        for &peer in &happened.touched {
            if let Some(server) = server(world, peer) {
                let progress = server.writes().progress();
                if self.checked.get(&peer) != Some(&progress) {
                    self.accept(peer, server.writes());
                    self.check_order(peer, server.writes())?;
                    self.checked.insert(peer, progress);
                }
            } else if let Some(Node::Client(client)) = world.agent(peer) {
                let known = client.seen();
                let acknowledged = self
                    .unacknowledged
                    .entry(peer)
                    .or_default()
                    .extract_if(.., |(stamp, ..)| known.has(*stamp));
                self.seen.entry(peer).or_default().extend(acknowledged.map(|(_, song, url)| (song, url)));
            }
        }
        for answer in &happened.answers {
            if let Some((song, url)) = answer.line.strip_prefix("getResp ").and_then(|it| it.split_once(':'))
            {
                self.read(answer.from, song, url)?;
            }
        }
        Ok(())
    }
}

impl Sessions {
    /// Records the dependencies of each write that a server has just accepted.
    fn accept(&mut self, peer: Peer, writes: &Writes) {
        let last = self.accepted.entry(peer).or_default();
        let all = writes.committed().iter().chain(writes.tentative());
        let new = all.filter(|write| write.stamp.server == peer.0 && write.stamp.time > *last);
        let mut latest = *last;
        for write in new {
            latest = write.stamp.time.max(latest);
            let Change::Set { song, url: Some(url) } = &write.change else { continue };
            let Some(client) = self.clients.get(url) else { continue };
            let seen = self.seen.entry(*client).or_default();
            let mut before: SortedSet<String> = seen.iter().map(|(_, url)| url.clone()).collect();
            before.extend(seen.iter().filter_map(|(_, url)| self.before.get(url)).flatten().cloned());
            self.before.insert(url.clone(), before);
            self.unacknowledged.entry(*client).or_default().push((write.stamp, song.clone(), url.clone()));
        }
        *last = latest;
    }

    /// Checks the guarantees *monotonic writes* and *writes follow reads*: no server orders a write before
    /// one of its dependencies.
    fn check_order(&self, peer: Peer, writes: &Writes) -> Result<(), String> {
        let mut later: SortedSet<&String> = SortedSet::new();
        for write in writes.committed().iter().chain(writes.tentative()).collect::<Vec<_>>().into_iter().rev()
        {
            let Change::Set { url: Some(url), .. } = &write.change else { continue };
            let before = self.before.get(url).into_iter().flatten();
            if let Some(wrong) = before.into_iter().find(|url| later.contains(url)) {
                return Err(format!("server {peer} orders {url} before its dependency {wrong}"));
            }
            later.insert(url);
        }
        Ok(())
    }

    /// Checks the guarantees *read your writes* and *monotonic reads*: a read never returns a value that the
    /// client knows to be overwritten.
    fn read(&mut self, client: Peer, song: &str, url: &str) -> Result<(), String> {
        let seen = self.seen.entry(client).or_default();
        let mut of_song = seen.iter().filter(|(other, _)| other == song).map(|(_, url)| url);
        let wrong = match url {
            "ERR_DEP" => return Ok(()),
            "ERR_KEY" => of_song.next().filter(|_| !self.deleted.contains(song)),
            _ => of_song.find(|&later| self.before.get(later).is_some_and(|before| before.contains(url))),
        };
        if let Some(later) = wrong {
            return Err(format!("stale read: client {client} read {url} for {song} after seeing {later}"));
        }
        if url != "ERR_KEY" {
            seen.insert((song.to_owned(), url.to_owned()));
        }
        Ok(())
    }
}

/// Liveness: every `get` is eventually answered, unless its client crashes.
#[derive(Default)]
pub(super) struct Answered {
    waiting: SortedSet<(Peer, u64)>,
}

impl Checker<Node> for Answered {
    fn name(&self) -> &'static str {
        "answered"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        let happened = world.happened();
        self.waiting.retain(|(peer, _)| !happened.crashed.contains(peer));
        let told = happened.told.iter().filter_map(|told| Some((told.to, told.request?)));
        self.waiting.extend(told.map(|(peer, Request { number, .. })| (peer, number)));
        for answer in &happened.answers {
            self.waiting.remove(&(answer.from, answer.to.number));
        }
        Ok(())
    }

    fn settled(&mut self, _: &World<Node>) -> Result<(), String> {
        match self.waiting.first() {
            Some((peer, number)) => Err(format!("agent {peer} has not answered command {number}")),
            None => Ok(()),
        }
    }
}

/// Eventual consistency: every write that any server ever held is committed on all servers, and all servers
/// have the same playlist.
#[derive(Default)]
pub(super) struct Agreement {
    all: SortedSet<Stamp>,
}

impl Checker<Node> for Agreement {
    fn name(&self) -> &'static str {
        "agreement"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        for &peer in &world.happened().touched {
            // Also record the writes of a server that has just stopped, because they too must reach all other
            // servers.
            if let Some(Node::Server(server)) = world.agent(peer) {
                self.all.extend(server.writes().tentative().map(|write| write.stamp));
            }
        }
        Ok(())
    }

    fn settled(&mut self, world: &World<Node>) -> Result<(), String> {
        let Some((first, model)) = servers(world).next() else { return Ok(()) };
        for (peer, server) in servers(world) {
            let committed: SortedSet<Stamp> =
                server.writes().committed().iter().map(|write| write.stamp).collect();
            if let Some(missing) = self.all.difference(&committed).next() {
                return Err(format!("server {peer} has not committed {missing:?}"));
            }
            if server.writes().songs() != model.writes().songs() {
                return Err(format!("servers {first} and {peer} have different songs"));
            }
        }
        Ok(())
    }
}
