//! The safety properties of the chat room's message logs, which hold under all faults. The checker is
//! incremental: it receives all events in order, and examines only the new part of each log.
//!
//! **Terms.** A *master* is a client that sends commands to a server. An *instance* is one incarnation of a
//! server. Its broadcasts are numbered in the order in which it read the `broadcast` commands. An *epoch* is
//! the period during which a server uses one connection as its link to a peer. The broadcasts that the server
//! makes during this period belong to the epoch.
//!
//! **Properties.**
//! - *own*: after a server has handled the `broadcast` commands that it read, their messages are in its log,
//!   exactly once and in order.
//! - *grow*: a log is append-only.
//! - *forged*: every message in a log was broadcast, and is also in its sender's log.
//! - *once*: no log contains a message twice.
//! - *fifo*: every log contains each instance's broadcasts in the order in which they were sent.
//! - *gap*: a peer's log contains a gapless prefix of each epoch's broadcasts, so nothing is lost while the
//!   link is up. The log contains no broadcast that was made while the sender had no link to that peer.
//! - *answer*: a master receives its responses in the order of its commands. `get` returns the log as it was
//!   either when the server read the command or at some later time. `alive` returns ascending ids that
//!   include the server's own.
//!
//! Messages may be lost when a link breaks or a server restarts. A restarted server starts with an empty log.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;

/// One incarnation of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Instance {
    pub(super) server: u16,
    pub(super) incarnation: u32,
}

/// A violation: the name of the property, and a description.
pub(super) type Failure = (&'static str, String);

/// Identifies a broadcast by its sender and its sequence number at that instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Origin {
    instance: Instance,
    number: usize,
}

/// One instance's message log as of the last check.
#[derive(Debug, Default)]
struct Log {
    /// The response to `get`, without the leading `messages`.
    text: Vec<u8>,
    /// For each sender, which of its broadcasts are in this log, indexed by sequence number.
    seen: SortedMap<Instance, Vec<bool>>,
    /// The broadcasts that masters have told this server to send.
    received: Vec<Bytes>,
    /// How many of the `received` broadcasts are in the log.
    logged: usize,
    /// The number of messages from other servers in this log.
    delivered: u64,
}

/// One epoch of a link between two instances, as the sender sees it.
#[derive(Debug)]
struct LinkEpoch {
    connection: u64,
    /// The sequence number of the first broadcast in the epoch.
    from: usize,
    /// The sequence number of the first broadcast after the epoch, or `None` while the epoch lasts.
    to: Option<usize>,
    /// How many of the epoch's broadcasts have arrived.
    arrived: usize,
}

/// A command that a server has not answered yet.
#[derive(Clone, Copy, Debug)]
enum PendingAnswer {
    /// A `get` command. `bytes` is the size of the log when the server read the command.
    Get {
        bytes: usize,
    },
    Alive,
}

/// The checker's state.
#[derive(Debug, Default)]
pub(super) struct Checker {
    /// Whether the servers form a full mesh, so that each broadcast travels directly from sender to receiver.
    complete: bool,
    /// The latest instance of each server.
    instances: SortedMap<u16, Instance>,
    logs: SortedMap<Instance, Log>,
    broadcasts: SortedMap<Bytes, Origin>,
    /// The epochs of each pair of sender and receiver.
    epochs: BTreeMap<(Instance, Instance), Vec<LinkEpoch>>,
    pending: SortedMap<u64, VecDeque<PendingAnswer>>,
}

impl Checker {
    /// Creates a checker. `complete` is true for a full mesh and false for an overlay.
    pub(super) fn new(complete: bool) -> Self {
        Self { complete, ..Self::default() }
    }

    /// Records that a server has started with an empty log.
    pub(super) fn started(&mut self, instance: Instance) {
        self.instances.insert(instance.server, instance);
        self.logs.insert(instance, Log::default());
    }

    /// Records a crash. Between the last check and the crash, the server may have logged and sent more
    /// broadcasts, so all broadcasts that masters requested from it count as logged.
    pub(super) fn crashed(&mut self, server: u16) {
        if let Some(log) = self.instances.get(&server).and_then(|instance| self.logs.get_mut(instance)) {
            log.logged = log.received.len();
        }
    }

    /// Starts an epoch for a link that has come up.
    pub(super) fn up(&mut self, server: u16, peer: Instance, connection: u64) {
        let instance = self.instances[&server];
        let from = self.logs.get(&instance).map_or(0, |log| log.received.len());
        let epoch = LinkEpoch { connection, from, to: None, arrived: 0 };
        self.epochs.entry((instance, peer)).or_default().push(epoch);
    }

    /// Ends the epoch of a link that has gone down.
    pub(super) fn down(&mut self, server: u16, peer: u16, connection: u64) {
        let instance = self.instances[&server];
        let to = self.logs.get(&instance).map(|log| log.received.len());
        let (first, last) =
            (Instance { server: peer, incarnation: 0 }, Instance { server: peer, incarnation: u32::MAX });
        let epochs =
            self.epochs.range_mut((instance, first)..=(instance, last)).flat_map(|(_, epochs)| epochs);
        for epoch in epochs.filter(|epoch| epoch.connection == connection && epoch.to.is_none()) {
            epoch.to = to;
        }
    }

    /// Records that a server has read a master's command.
    pub(super) fn command(&mut self, server: u16, connection: u64, words: &Bytes) {
        let instance = self.instances[&server];
        let Some(log) = self.logs.get_mut(&instance) else { return };
        let mut expect = |pending| self.pending.entry(connection).or_default().push_back(pending);
        if words.starts_with(b"broadcast ") {
            let message = words.slice(b"broadcast ".len()..);
            self.broadcasts.insert(message.clone(), Origin { instance, number: log.received.len() });
            log.received.push(message);
        } else if words == &b"get"[..] {
            expect(PendingAnswer::Get { bytes: log.text.len() });
        } else if words == &b"alive"[..] {
            expect(PendingAnswer::Alive);
        }
    }

    /// Checks an instance's current log, given as the chunks of a response to `get`. If `settled` is true,
    /// the log must contain the message of every `broadcast` command that the server has read.
    pub(super) fn log(&mut self, instance: Instance, answer: &[Bytes], settled: bool) -> Result<(), Failure> {
        let log = self.logs.get_mut(&instance).expect("the instance has started");
        for message in log.grow(answer)? {
            self.appended(instance, &message)?;
        }
        let log = &self.logs[&instance];
        if settled && let Some(missing) = log.received.get(log.logged) {
            return Err(("own", format!("{instance} has read broadcast {missing:?} and has not logged it")));
        }
        Ok(())
    }

    /// Checks a response to a master.
    pub(super) fn answered(
        &mut self,
        instance: Instance,
        connection: u64,
        n: u16,
        words: &[u8],
    ) -> Result<(), Failure> {
        let shown = String::from_utf8_lossy(&words[..words.len().min(200)]);
        let wrong = |why: &str| Err(("answer", format!("{instance} answers {shown:?}: {why}")));
        let Some(pending) = self.pending.get_mut(&connection).and_then(VecDeque::pop_front) else {
            return wrong("there was no command");
        };
        match pending {
            PendingAnswer::Get { bytes } => {
                let (known, Some(told)) = (&self.logs[&instance].text, words.strip_prefix(b"messages "))
                else {
                    return wrong("this is not a response to get");
                };
                if !known.starts_with(told) || told.len() < bytes {
                    return wrong("this is not its log");
                }
            }
            PendingAnswer::Alive => {
                let Some(ids) = alive_ids(words) else { return wrong("this is not a response to alive") };
                if !ids.is_sorted_by(|one, next| one < next) || ids.iter().any(|id| *id >= n) {
                    return wrong("these are not ascending server ids");
                }
                if !ids.contains(&instance.server) {
                    return wrong("its own id is missing");
                }
            }
        }
        Ok(())
    }

    /// Whether `message` is in the log of an instance.
    pub(super) fn has(&self, instance: Instance, message: &[u8]) -> bool {
        let Some((origin, log)) = self.broadcasts.get(message).zip(self.logs.get(&instance)) else {
            return false;
        };
        let seen = log.seen.get(&origin.instance).and_then(|seen| seen.get(origin.number));
        seen.copied().unwrap_or(false)
    }

    /// The number of messages from other servers in all logs.
    pub(super) fn delivered(&self) -> u64 {
        self.logs.values().map(|log| log.delivered).sum()
    }

    /// The size of an instance's log in bytes.
    pub(super) fn log_bytes(&self, instance: Instance) -> usize {
        self.logs.get(&instance).map_or(0, |log| log.text.len())
    }

    fn appended(&mut self, instance: Instance, message: &[u8]) -> Result<(), Failure> {
        let shown = String::from_utf8_lossy(message);
        let Some(Origin { instance: sender, number }) = self.broadcasts.get(message).copied() else {
            return Err(("forged", format!("{instance} has {shown:?}, which no server broadcast")));
        };
        if sender != instance && self.logs[&sender].logged <= number {
            return Err((
                "forged",
                format!("{instance} has {shown:?}, which {sender} itself has not logged"),
            ));
        }
        let log = self.logs.get_mut(&instance).expect("the instance has started");
        let seen = log.seen.entry(sender).or_default();
        if seen.get(number).is_some_and(|seen| *seen) {
            return Err(("once", format!("{instance} has {shown:?} twice")));
        }
        if seen.len() > number {
            return Err((
                "fifo",
                format!("{instance} has {shown:?}, number {number} of {sender}, after later ones"),
            ));
        }
        if sender == instance {
            if log.logged != number {
                return Err((
                    "own",
                    format!("{instance} logs {shown:?} before broadcasts that it read earlier"),
                ));
            }
            log.logged += 1;
        } else {
            log.delivered += 1;
        }
        seen.resize(number + 1, false);
        seen[number] = true;
        if sender == instance || !self.complete {
            Ok(())
        } else {
            self.arrived(sender, instance, number, &shown)
        }
    }

    /// Checks the *gap* property for a broadcast that has reached another server.
    fn arrived(
        &mut self,
        sender: Instance,
        receiver: Instance,
        number: usize,
        shown: &str,
    ) -> Result<(), Failure> {
        let epochs = self.epochs.get_mut(&(sender, receiver)).map_or(&mut [][..], |epochs| &mut epochs[..]);
        let belongs = |epoch: &&mut LinkEpoch| epoch.from <= number && epoch.to.is_none_or(|to| number < to);
        let Some(epoch) = epochs.iter_mut().rev().find(belongs) else {
            let what = format!(
                "{receiver} has {shown:?}, but {sender} had no link to it at the time of the broadcast"
            );
            return Err(("gap", what));
        };
        let expected = epoch.from + epoch.arrived;
        if expected != number {
            let what = format!(
                "{receiver} has {shown:?}, number {number} of {sender}, but the next one on link c{} was \
                 {expected}",
                epoch.connection
            );
            return Err(("gap", what));
        }
        epoch.arrived += 1;
        Ok(())
    }
}

impl Log {
    /// Checks that the log has only grown, stores it, and returns its new messages.
    fn grow(&mut self, answer: &[Bytes]) -> Result<Vec<Vec<u8>>, Failure> {
        let mut known = &self.text[..];
        let mut more = Vec::new();
        let mut word = &b"messages "[..];
        for part in answer {
            let mut part = &part[..];
            for expected in [&mut word, &mut known] {
                let common = expected.len().min(part.len());
                if expected[..common] != part[..common] {
                    return Err(("grow", "a log has lost messages, or the answer is malformed".to_owned()));
                }
                *expected = &expected[common..];
                part = &part[common..];
            }
            more.extend_from_slice(part);
        }
        if !known.is_empty() || more.pop() != Some(b'\n') {
            return Err(("grow", "a log has lost messages, or the answer is malformed".to_owned()));
        }
        let separated = if self.text.is_empty() { Some(&more[..]) } else { more.strip_prefix(b",") };
        let new = match separated {
            Some(new) if !new.is_empty() => new.split(|byte| *byte == b',').map(<[u8]>::to_vec).collect(),
            _ if more.is_empty() => Vec::new(),
            _ => return Err(("grow", "the last message of a log has changed".to_owned())),
        };
        self.text.extend_from_slice(&more);
        Ok(new)
    }
}

/// Parses the ids in a response to `alive`. Returns `None` if it is malformed.
pub(super) fn alive_ids(answer: &[u8]) -> Option<Vec<u16>> {
    let ids = std::str::from_utf8(answer.strip_prefix(b"alive ")?).ok()?;
    ids.split(',').map(|id| id.parse().ok()).collect()
}

impl std::fmt::Display for Instance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "server {} (incarnation {})", self.server, self.incarnation)
    }
}
