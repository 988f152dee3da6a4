//! The *masters*: simulated clients that send commands to the chat room servers. Each running server has one
//! permanent master. Additional masters, the *guests*, connect, send a command and leave.

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_server::server::PortKind;

use super::checker::Instance;
use crate::sim::servers::{ServerWorld, Visitor};

/// The fraction of steps in which a guest, rather than the permanent master, sends the command.
const BY_GUESTS: Probability = Probability::percent(8);
/// The maximum total number of guests. A new guest replaces the oldest.
const GUESTS_MAX: usize = 4;
/// The largest message log that a master requests with `get`. A master also has at most one `get`
/// outstanding. Without these limits, unread responses would pile up and the server would postpone the
/// master's later commands. The checker, however, assumes that a command is executed as soon as it is read.
const REQUESTED_LOG_BYTES_MAX: usize = 60 * 1024;

#[derive(Debug)]
struct MasterConnection {
    instance: Instance,
    unfinished: Vec<u8>,
    /// Whether a response to `get` is pending.
    awaits_log: bool,
}

#[derive(Debug, Default)]
pub(super) struct Masters {
    masters: SortedMap<Visitor, MasterConnection>,
    /// The permanent master of each server.
    permanent: SortedMap<u16, Visitor>,
    /// The connected guests, oldest first.
    guests: Vec<Visitor>,
    /// The number of `broadcast` commands sent to each instance (incarnation of a server).
    sent: SortedMap<Instance, u64>,
}

impl Masters {
    /// Connects the permanent master of a server that has just started.
    pub(super) fn started(&mut self, world: &mut ServerWorld, instance: Instance) {
        let visitor = self.connect(world, instance);
        self.permanent.insert(instance.server, visitor);
    }

    /// Removes the masters of a server that has crashed.
    pub(super) fn crashed(&mut self, id: u16) {
        self.permanent.remove(&id);
        self.masters.retain(|_, master| master.instance.server != id);
        self.guests.retain(|guest| self.masters.contains_key(guest));
    }

    /// Sends random commands to a random server. `log_bytes` returns the size of an instance's log.
    pub(super) fn act(
        &mut self,
        world: &mut ServerWorld,
        rng: &mut Rng,
        log_bytes: impl Fn(Instance) -> usize,
    ) {
        let permanent: Vec<Visitor> = self.permanent.values().copied().collect();
        let Some(mut visitor) = rng.pick(&permanent).copied() else { return };
        let instance = self.masters[&visitor].instance;
        if rng.chance(BY_GUESTS) {
            if self.guests.len() == GUESTS_MAX {
                let first = self.guests.remove(0);
                self.masters.remove(&first);
                world.hang_up(first);
            }
            visitor = self.connect(world, instance);
            self.guests.push(visitor);
        }
        match rng.below(100) {
            0..75 => {
                let lines: String = (0..rng.between(1..=4)).map(|_| self.broadcast(instance, rng)).collect();
                world.send(visitor, lines.as_bytes());
            }
            75..83 => {
                let master = self.masters.get_mut(&visitor).expect("connected");
                let too_long = log_bytes(instance) > REQUESTED_LOG_BYTES_MAX;
                if !too_long && !std::mem::replace(&mut master.awaits_log, true) {
                    world.send(visitor, b"get\n");
                }
            }
            83..91 => world.send(visitor, b"alive\n"),
            _ => {}
        }
    }

    /// Sends `crash` to server `id`.
    pub(super) fn crash(&mut self, world: &mut ServerWorld, id: u16) {
        if let Some(visitor) = self.permanent.get(&id) {
            world.send(*visitor, b"crash\n");
        }
    }

    /// Makes every server broadcast one message at the same time, and returns the messages.
    pub(super) fn broadcast_everywhere(&mut self, world: &mut ServerWorld, rng: &mut Rng) -> Vec<Vec<u8>> {
        let permanent: Vec<(u16, Visitor)> =
            self.permanent.iter().map(|(id, visitor)| (*id, *visitor)).collect();
        let mut messages = Vec::new();
        for (_, visitor) in permanent {
            let line = self.broadcast(self.masters[&visitor].instance, rng);
            world.send(visitor, line.as_bytes());
            messages.push(line.trim_end().as_bytes()[b"broadcast ".len()..].to_vec());
        }
        messages
    }

    /// Reads the complete responses that masters have received. Returns each with the instance that sent it
    /// and the connection number.
    pub(super) fn read(&mut self, world: &mut ServerWorld) -> Vec<(Instance, u64, Vec<u8>)> {
        let mut answers = Vec::new();
        for visitor in world.take_visited() {
            let Some(master) = self.masters.get_mut(&visitor) else { continue };
            master.unfinished.extend(world.take(visitor));
            let whole = master.unfinished.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            let lines: Vec<u8> = master.unfinished.drain(..whole).collect();
            master.awaits_log &=
                !lines.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"messages "));
            let lines = lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            answers.extend(lines.map(|line| (master.instance, visitor.connection(), line.to_vec())));
        }
        answers
    }

    /// Whether server `id` is currently reading from all of its masters.
    pub(super) fn are_read(&self, world: &ServerWorld, id: u16) -> bool {
        let of_server = self.masters.iter().filter(|(_, master)| master.instance.server == id);
        of_server.into_iter().all(|(visitor, _)| world.reads_master(id, *visitor))
    }

    fn connect(&mut self, world: &mut ServerWorld, instance: Instance) -> Visitor {
        let visitor = world.connect(instance.server, PortKind::Masters);
        self.masters
            .insert(visitor, MasterConnection { instance, unfinished: Vec::new(), awaits_log: false });
        visitor
    }

    /// Builds a `broadcast` command with a unique message. Most are short, but some exceed the stream
    /// buffers.
    fn broadcast(&mut self, instance: Instance, rng: &mut Rng) -> String {
        let sent = self.sent.entry(instance).or_default();
        *sent += 1;
        let filling = match rng.below(20) {
            0 => rng.index(700),
            _ => rng.index(8),
        };
        format!("broadcast {}.{}.{sent}{}\n", instance.server, instance.incarnation, "-".repeat(filling))
    }
}
