//! One server of the Raft lab, on the starter's event loop: `process <id> <n> <port>`.
//!
//! It follows Figure 2 of the Raft paper, with the same timeouts as the solution in Go. A new leader appends
//! an empty entry. A server forwards each of the master's messages until it sees that message committed.

#![allow(dead_code)] // The starter has more than this server needs.

mod connection;
mod journal;
mod net;
mod peers;

use std::collections::hash_map::RandomState;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, Hasher};
use std::time::Duration;
use std::{env, io};

use journal::Journal;
use net::{number, TimerId};
use peers::{Event, Id, Node};

const HEARTBEAT: Duration = Duration::from_millis(100);
/// The minimum. The maximum is twice as long.
const ELECTION_TIMEOUT_MS: u64 = 400;
const NOBODY: Id = Id::MAX;

enum Timer {
    Heartbeat,
    Election,
}

/// An entry without a word is never shown.
#[derive(Clone, Default)]
struct Entry {
    term: usize,
    mid: u64,
    word: String,
}

enum Role {
    Follower,
    Candidate(BTreeSet<Id>),
    Leader { next: Vec<usize>, matched: Vec<usize> },
}

struct Server {
    id: Id,
    n: usize,
    term: usize,
    voted_for: Id,
    /// The first is a placeholder, so indices start at 1.
    entries: Vec<Entry>,
    role: Role,
    leader: Id,
    election: Option<TimerId>,
    commit: usize,
    /// By mid, for the words in `chat_log`.
    index_of: BTreeMap<u64, usize>,
    chat_log: Vec<String>,
    /// The master's messages that are not acknowledged yet.
    pending: Vec<Entry>,
    journal: Journal,
    node: Node<Timer>,
}

fn main() -> io::Result<()> {
    let args: Vec<String> = env::args().collect();
    let id = number(&args[1]);
    let mut server = Server {
        id,
        n: number(&args[2]),
        term: 0,
        voted_for: NOBODY,
        entries: vec![Entry::default()],
        role: Role::Follower,
        leader: NOBODY,
        election: None,
        commit: 0,
        index_of: BTreeMap::new(),
        chat_log: Vec::new(),
        pending: Vec::new(),
        journal: Journal::open(id)?,
        node: Node::new(id, number(&args[3]))?,
    };
    for record in std::mem::take(&mut server.journal.recovered) {
        server.apply(&record);
    }
    server.reset_election_timer();
    server.node.after(HEARTBEAT, Timer::Heartbeat);
    loop {
        match server.node.next_event() {
            Event::Command(line) => server.on_command(&line),
            Event::Message(sender, line) => server.on_message(sender, &line),
            Event::PeerUp(_) | Event::PeerDown(_) => {}
            Event::Timer(Timer::Election) => server.start_election(),
            Event::Timer(Timer::Heartbeat) => {
                server.replicate_to_all();
                server.forward(&server.pending.clone());
                server.node.after(HEARTBEAT, Timer::Heartbeat);
            }
        }
    }
}

impl Server {
    fn on_command(&mut self, line: &str) {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["msg", mid, word] => {
                let entry = Entry { term: 0, mid: number(mid), word: word.to_owned() };
                self.pending.push(entry.clone());
                self.acknowledge();
                self.forward(&[entry]);
            }
            ["get", ..] => self.node.answer(&format!("chatLog {}", self.chat_log.join(","))),
            ["crash"] => self.node.crash(),
            _ => {}
        }
    }

    /// A message is its kind, the sender's term, three numbers, and entries.
    fn on_message(&mut self, sender: Id, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        let [term, first, second, third]: [usize; 4] = [1, 2, 3, 4].map(|place| number(words[place]));
        if term > self.term {
            if let Role::Leader { .. } = self.role {
                self.reset_election_timer();
            }
            self.role = Role::Follower;
            self.leader = NOBODY;
            self.store(term, NOBODY, self.entries.len(), &[]);
        }
        match words[0] {
            "vote" => self.on_request_vote(sender, term, (first, second)),
            "voted" if term == self.term && first == 1 => self.count_vote(sender),
            "append" if term < self.term => self.send(sender, "appended", [0; 3], &[]),
            "append" => self.on_append(sender, [first, second, third], &decode(&words[5..])),
            "appended" if term == self.term => self.on_appended(sender, first == 1, second),
            "forward" if self.leader == self.id => self.on_forward(decode(&words[5..])),
            _ => {}
        }
    }

    /// Sets the term and the vote, and replaces the log from an index on. Returns when that is on disk.
    fn store(&mut self, term: usize, voted_for: Id, from: usize, entries: &[Entry]) {
        let record = format!("{term} {voted_for} {from}{}", encode(entries));
        self.journal.append(&record);
        self.apply(&record);
    }

    fn apply(&mut self, record: &str) {
        let words: Vec<&str> = record.split(' ').collect();
        self.term = number(words[0]);
        self.voted_for = number(words[1]);
        self.entries.truncate(number(words[2]));
        self.entries.extend(decode(&words[3..]));
    }

    /// The term and the index of the last entry.
    fn last(&self) -> (usize, usize) {
        let index = self.entries.len() - 1;
        (self.entries[index].term, index)
    }

    fn stop_election_timer(&mut self) {
        if let Some(timer) = self.election.take() {
            self.node.cancel(timer);
        }
    }

    fn reset_election_timer(&mut self) {
        self.stop_election_timer();
        let random_ms = RandomState::new().build_hasher().finish() % ELECTION_TIMEOUT_MS;
        let timeout = Duration::from_millis(ELECTION_TIMEOUT_MS + random_ms);
        self.election = Some(self.node.after(timeout, Timer::Election));
    }

    fn start_election(&mut self) {
        self.store(self.term + 1, self.id, self.entries.len(), &[]);
        self.role = Role::Candidate(BTreeSet::new());
        self.leader = NOBODY;
        self.reset_election_timer();
        let (term, index) = self.last();
        for peer in self.node.up() {
            self.send(peer, "vote", [term, index, 0], &[]);
        }
        self.count_vote(self.id);
    }

    fn on_request_vote(&mut self, candidate: Id, term: usize, last: (usize, usize)) {
        let is_free = self.voted_for == NOBODY || self.voted_for == candidate;
        let grants = term == self.term && is_free && last >= self.last();
        if grants {
            self.store(term, candidate, self.entries.len(), &[]);
            self.reset_election_timer();
        }
        self.send(candidate, "voted", [grants.into(), 0, 0], &[]);
    }

    fn count_vote(&mut self, voter: Id) {
        if let Role::Candidate(votes) = &mut self.role {
            votes.insert(voter);
            if votes.len() > self.n / 2 {
                self.stop_election_timer();
                self.role = Role::Leader { next: vec![self.entries.len(); self.n], matched: vec![0; self.n] };
                self.leader = self.id;
                self.extend_log(&[Entry { term: self.term, ..Entry::default() }]);
            }
        }
    }

    fn forward(&mut self, entries: &[Entry]) {
        if self.leader != NOBODY && !entries.is_empty() {
            self.send(self.leader, "forward", [0; 3], entries);
        }
    }

    /// Appends the messages that are not in the leader's log yet.
    fn on_forward(&mut self, mut entries: Vec<Entry>) {
        let shown = self.entries.iter().filter(|entry| !entry.word.is_empty());
        let mut known: BTreeSet<u64> = shown.map(|entry| entry.mid).collect();
        entries.retain(|entry| known.insert(entry.mid));
        for entry in &mut entries {
            entry.term = self.term;
        }
        if !entries.is_empty() {
            self.extend_log(&entries);
        }
    }

    fn extend_log(&mut self, entries: &[Entry]) {
        self.store(self.term, self.voted_for, self.entries.len(), entries);
        self.replicate_to_all();
        self.on_appended(self.id, true, self.last().1);
    }

    fn replicate_to_all(&mut self) {
        for peer in self.node.up() {
            self.replicate(peer);
        }
    }

    /// Assumes that the entries arrive. If they are lost, the peer refuses the next heartbeat.
    fn replicate(&mut self, peer: Id) {
        if let Role::Leader { next, .. } = &mut self.role {
            let first = std::mem::replace(&mut next[usize::from(peer)], self.entries.len());
            let numbers = [first - 1, self.entries[first - 1].term, self.commit];
            self.send(peer, "append", numbers, &self.entries[first..].to_vec());
        }
    }

    fn on_append(&mut self, leader: Id, [previous, term, commit]: [usize; 3], entries: &[Entry]) {
        self.role = Role::Follower;
        self.leader = leader;
        let reply = match self.entries.get(previous).map(|entry| entry.term) {
            None => [0, self.entries.len(), 0],
            // Skip the whole conflicting term.
            Some(other) if other != term => [0, self.entries.partition_point(|it| it.term < other), 0],
            Some(_) => {
                // Cut the log only at a conflict: a late request may lack entries that were confirmed since.
                let pairs = entries.iter().zip(&self.entries[previous + 1..]);
                let known = pairs.take_while(|(new, old)| new.term == old.term).count();
                if known < entries.len() {
                    self.store(self.term, self.voted_for, previous + 1 + known, &entries[known..]);
                }
                self.commit_up_to(commit.min(previous + entries.len()));
                [1, previous + entries.len(), 0]
            }
        };
        self.reset_election_timer();
        self.send(leader, "appended", reply, &[]);
    }

    /// `index` is that of the last entry that matches, or else of the entry to send next.
    fn on_appended(&mut self, peer: Id, is_success: bool, index: usize) {
        let (next, matched) = match &mut self.role {
            Role::Leader { next, matched } if index > matched[usize::from(peer)] => (next, matched),
            _ => return,
        };
        if !is_success {
            next[usize::from(peer)] = index;
            return self.replicate(peer);
        }
        matched[usize::from(peer)] = index;
        let mut sorted = matched.clone();
        sorted.sort_unstable();
        let on_majority = sorted[(self.n - 1) / 2];
        if on_majority > self.commit && self.entries[on_majority].term == self.term {
            self.commit_up_to(on_majority);
            self.replicate_to_all();
        }
    }

    fn commit_up_to(&mut self, index: usize) {
        while self.commit < index {
            self.commit += 1;
            let entry = &self.entries[self.commit];
            if !entry.word.is_empty() && !self.index_of.contains_key(&entry.mid) {
                self.index_of.insert(entry.mid, self.commit);
                self.chat_log.push(entry.word.clone());
            }
        }
        self.acknowledge();
    }

    fn acknowledge(&mut self) {
        for entry in std::mem::take(&mut self.pending) {
            match self.index_of.get(&entry.mid) {
                Some(index) => self.node.answer(&format!("ack {} {index}", entry.mid)),
                None => self.pending.push(entry),
            }
        }
    }

    fn send(&mut self, to: Id, kind: &str, [first, second, third]: [usize; 3], entries: &[Entry]) {
        self.node.send(to, &format!("{kind} {} {first} {second} {third}{}", self.term, encode(entries)));
    }
}

/// Each entry begins with a space.
fn encode(entries: &[Entry]) -> String {
    entries.iter().map(|entry| format!(" {} {} {}", entry.term, entry.mid, entry.word)).collect()
}

fn decode(words: &[&str]) -> Vec<Entry> {
    words
        .chunks(3)
        .map(|it| Entry { term: number(it[0]), mid: number(it[1]), word: it[2].to_owned() })
        .collect()
}
