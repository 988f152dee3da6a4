//! The rules of the scenario `bayou`.

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::{Peer, Request};
use ovid_sim::{Checker, World};

use super::{Node, server, servers};
use crate::bayou::writes::{Change, Progress, Stamp, Write, Writes};

/// All servers commit the same writes in the same order, which never changes.
#[derive(Default)]
pub(super) struct CommittedOrder {
    order: Vec<Write>,
    /// How many writes of each server were compared.
    compared: BTreeMap<Peer, usize>,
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
            for (place, write) in committed.iter().enumerate().skip(*compared) {
                match self.order.get(place) {
                    Some(first) if first != write => {
                        return Err(format!(
                            "server {peer} has committed {write:?} as number {place}, another one {first:?}"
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

/// A client never goes back in time. URLs are unique here, so they identify writes.
#[derive(Default)]
pub(super) struct Sessions {
    /// The client that adds each URL.
    clients: BTreeMap<String, Peer>,
    /// The writes of each client that it does not know to be accepted: their stamps, songs and URLs.
    unsure: BTreeMap<Peer, Vec<(Stamp, String, String)>>,
    /// The URLs that each client has written or read, with their songs.
    seen: BTreeMap<Peer, BTreeSet<(String, String)>>,
    /// For each URL all that have to come before it: those that its client had seen, and those before them.
    before: BTreeMap<String, BTreeSet<String>>,
    /// The time of the last write that each server has accepted.
    accepted: BTreeMap<Peer, u64>,
    /// The songs that someone has deleted.
    deleted: BTreeSet<String>,
    /// What each server had when its order was checked.
    checked: BTreeMap<Peer, Progress>,
}

impl Checker<Node> for Sessions {
    fn name(&self) -> &'static str {
        "sessions"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        let happened = world.happened();
        for peer in &happened.crashed {
            self.seen.remove(peer);
            self.unsure.remove(peer);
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
                let sure =
                    self.unsure.entry(peer).or_default().extract_if(.., |(stamp, ..)| known.has(*stamp));
                self.seen.entry(peer).or_default().extend(sure.map(|(_, song, url)| (song, url)));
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
    /// Notes what the client had seen of each write that a server has just accepted.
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
            let mut before: BTreeSet<String> = seen.iter().map(|(_, url)| url.clone()).collect();
            before.extend(seen.iter().filter_map(|(_, url)| self.before.get(url)).flatten().cloned());
            self.before.insert(url.clone(), before);
            self.unsure.entry(*client).or_default().push((write.stamp, song.clone(), url.clone()));
        }
        *last = latest;
    }

    /// Monotonic writes, and writes follow reads: no server has a write before one that its client had seen.
    fn check_order(&self, peer: Peer, writes: &Writes) -> Result<(), String> {
        let mut later: BTreeSet<&String> = BTreeSet::new();
        for write in writes.committed().iter().chain(writes.tentative()).collect::<Vec<_>>().into_iter().rev()
        {
            let Change::Set { url: Some(url), .. } = &write.change else { continue };
            let before = self.before.get(url).into_iter().flatten();
            if let Some(wrong) = before.into_iter().find(|url| later.contains(url)) {
                return Err(format!("server {peer} has {url} before {wrong}, which its client had seen"));
            }
            later.insert(url);
        }
        Ok(())
    }

    /// Read your writes, and monotonic reads: nothing is read that was replaced before.
    fn read(&mut self, client: Peer, song: &str, url: &str) -> Result<(), String> {
        let seen = self.seen.entry(client).or_default();
        let mut of_song = seen.iter().filter(|(other, _)| other == song).map(|(_, url)| url);
        let wrong = match url {
            "ERR_DEP" => return Ok(()),
            "ERR_KEY" => of_song.next().filter(|_| !self.deleted.contains(song)),
            _ => of_song.find(|&later| self.before.get(later).is_some_and(|before| before.contains(url))),
        };
        if let Some(later) = wrong {
            return Err(format!("client {client} reads {url} for {song}, but has already seen {later}"));
        }
        if url != "ERR_KEY" {
            seen.insert((song.to_owned(), url.to_owned()));
        }
        Ok(())
    }
}

/// In the end each `get` has an answer, unless its client has crashed.
#[derive(Default)]
pub(super) struct Answered {
    waiting: BTreeSet<(Peer, u64)>,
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

/// In the end all servers have committed all writes that any server ever had, and show the same songs.
#[derive(Default)]
pub(super) struct Agreement {
    all: BTreeSet<Stamp>,
}

impl Checker<Node> for Agreement {
    fn name(&self) -> &'static str {
        "agreement"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        for &peer in &world.happened().touched {
            // A server that has just stopped counts as well: it must have passed on what it had.
            if let Some(Node::Server(server)) = world.agent(peer) {
                self.all.extend(server.writes().tentative().map(|write| write.stamp));
            }
        }
        Ok(())
    }

    fn settled(&mut self, world: &World<Node>) -> Result<(), String> {
        let Some((first, model)) = servers(world).next() else { return Ok(()) };
        for (peer, server) in servers(world) {
            let committed: BTreeSet<Stamp> =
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
