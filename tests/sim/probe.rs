//! An agent that carries out commands and records its inputs.

use std::time::Duration;

use ovid::agent::{Agent, Commands, Index, Input, Outbox, Peer, Port, Session, Why, Wire, WireError};
use ovid::sim::{Carrier, CommandOutcome, Delay, Settings, World};
use ovid::time::Time;

/// A number that one agent sends to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ball(pub(crate) u64);

/// The result if no ball was received.
pub(crate) const NOTHING: [u64; 0] = [];

/// A number that cannot be decoded.
pub(crate) const UNREADABLE: u64 = 666;

impl Wire for Ball {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.0.to_be_bytes());
    }

    fn decode(_: Port, bytes: &[u8]) -> Result<Self, WireError> {
        match bytes.try_into().map(u64::from_be_bytes) {
            Ok(UNREADABLE) | Err(_) => Err(WireError::new("no ball")),
            Ok(number) => Ok(Self(number)),
        }
    }
}

/// An input that a probe records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Start,
    Timeout,
    Rerouted(Vec<String>),
    Up(u32, u32),
    Down(u32, u32, Why),
    Ball(u32, u64),
    Committed(u64, String),
    NotCommitted(String),
}

#[derive(Debug, Default)]
pub(crate) struct Probe {
    /// Its inputs and their times, in order.
    pub(crate) log: Vec<(u64, Event)>,
    pub(crate) deadline: Option<Time>,
    /// Whether the probe reacts to a link going down by requesting it, closing it, and requesting it again.
    pub(crate) stubborn: bool,
    /// Whether the probe leaves an expired deadline in place.
    pub(crate) impatient: bool,
}

impl Probe {
    /// Its inputs, without the times.
    pub(crate) fn events(&self) -> Vec<Event> {
        self.log.iter().map(|(_, event)| event.clone()).collect()
    }

    /// The balls that it received from one agent.
    pub(crate) fn caught(&self, from: u32) -> Vec<u64> {
        let ball = |(_, event): &(u64, Event)| match event {
            Event::Ball(thrower, number) if *thrower == from => Some(*number),
            _ => None,
        };
        self.log.iter().filter_map(ball).collect()
    }

    /// Executes one command: `link <peer>`, `unlink <peer>`, `again <peer>` (both in one step),
    /// `post <peer> <number>`, `throw <peer> <first> <count>`, `multicast <number>`, `propose <text>`,
    /// `wake <ms>`, `say <text>` or `ask`.
    fn obey(&mut self, now: Time, mut commands: Commands<'_>, out: &mut Outbox<Ball>) {
        let Some(line) = commands.peek() else { return };
        let line = std::str::from_utf8(line).expect("commands of tests are text");
        let words: Vec<&str> = line.split(' ').collect();
        let number = |place: usize| words[place].parse::<u64>().expect("a number");
        let peer = || Peer(words[1].parse().expect("a peer"));
        match words[0] {
            "link" => out.link(peer()),
            "unlink" => out.unlink(peer()),
            "again" => {
                out.unlink(peer());
                out.link(peer());
            }
            "post" => out.post((peer(), Port(2)), Ball(number(2))),
            "throw" => {
                let to = peer();
                for ball in number(2)..number(2) + number(3) {
                    out.send((to, Port(1)), Ball(ball));
                }
            }
            "multicast" => out.send("all", Ball(number(1))),
            "propose" => out.propose(words[1].as_bytes().to_vec()),
            "wake" => self.deadline = Some(now + Duration::from_millis(number(1))),
            "say" => out.say(words[1].to_owned()),
            "ask" => {
                commands.take();
                return out.reply(commands.will_answer(), "told");
            }
            _ => return,
        }
        commands.take();
    }
}

impl Agent for Probe {
    type Msg = Ball;

    fn handle(&mut self, now: Time, input: Input<'_, Ball>, out: &mut Outbox<Ball>) {
        let event = match input {
            Input::Start => Event::Start,
            Input::Timeout => {
                if !self.impatient {
                    self.deadline = None;
                }
                Event::Timeout
            }
            Input::Rerouted { routes } => Event::Rerouted(routes.to_vec()),
            Input::LinkUp { peer, epoch } => Event::Up(peer.0, epoch.0),
            Input::LinkDown { peer, epoch, why } => {
                if self.stubborn {
                    out.link(peer);
                    out.unlink(peer);
                    out.link(peer);
                }
                Event::Down(peer.0, epoch.0, why)
            }
            Input::Message { from, message, .. } => Event::Ball(from.0, message.0),
            Input::Committed { index: Index(index), record } => {
                Event::Committed(index, String::from_utf8_lossy(record).into_owned())
            }
            Input::NotCommitted { why, .. } => Event::NotCommitted(why.to_string()),
            Input::Commands { commands } => return self.obey(now, commands, out),
            Input::Lines { .. }
            | Input::Barrier { .. }
            | Input::Leads { .. }
            | Input::Looked { .. }
            | Input::Outside(_)
            | Input::Computed { .. }
            | Input::Restore { .. }
            | Input::Recovered { .. }
            | Input::Stored { .. }
            | Input::StoreFailed { .. }
            | Input::Found { .. }
            | Input::Stopping => return,
        };
        self.log.push((now.as_nanos(), event));
    }

    fn deadline(&self) -> Option<Time> {
        self.deadline
    }
}

/// A world of `count` probes, all linked with each other. Every message takes 5 ms, connecting 10 ms and
/// syncing 2 ms.
pub(crate) fn world(count: u32, change: impl FnOnce(&mut Settings)) -> World<Probe> {
    let mut world = apart(count, change);
    let peers: Vec<Peer> = world.peers().collect();
    for (place, &one) in peers.iter().enumerate() {
        for &other in &peers[..place] {
            world.link(one, other);
        }
    }
    world
}

/// Like [`world`], but without links.
pub(crate) fn apart(count: u32, change: impl FnOnce(&mut Settings)) -> World<Probe> {
    let mut settings = Settings::new(1, Carrier::Stream);
    settings.delay = Delay::Fixed(ms(5));
    settings.connecting = Delay::Fixed(ms(10));
    settings.syncing = Delay::Fixed(ms(2));
    change(&mut settings);
    let mut world = World::new(settings);
    for _ in 0..count {
        world.add(Probe::default());
    }
    world
}

pub(crate) const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// Advances the time by `milliseconds`.
pub(crate) fn wait(world: &mut World<Probe>, milliseconds: u64) {
    world.run_until(world.now() + ms(milliseconds));
}

/// Sends a command to one probe, which must accept it.
pub(crate) fn command(world: &mut World<Probe>, peer: u32, line: &str) {
    let outcome = world.command(Peer(peer), Session(0), line);
    assert!(matches!(outcome, CommandOutcome::Taken(_) | CommandOutcome::Later), "{line}: {outcome:?}");
}

/// The inputs of one probe.
pub(crate) fn events(world: &World<Probe>, peer: u32) -> Vec<Event> {
    world.agent(Peer(peer)).expect("alive").events()
}

/// The balls that one probe received from another.
pub(crate) fn caught(world: &World<Probe>, peer: u32, from: u32) -> Vec<u64> {
    world.agent(Peer(peer)).expect("alive").caught(from)
}
