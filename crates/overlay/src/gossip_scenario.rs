//! A gossiping counter. Each agent stores the additions that it was asked to make in its log, and repeatedly
//! sends all counts that it knows to the others. `add` adds 1, `add 3` adds 3, and `sum` asks for the sum. It tolerates all faults: lost messages, broken links,
//! crashes and torn writes.
//!
//! Source: a state-based grow-only counter (Shapiro, Preguiça, Baquero and Zawirski, "Conflict-free
//! Replicated Data Types", SSS 2011). Only the owner of a count increases it, so of two reports about one
//! count the larger is the later one.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Commands, Input, JsonMessage, Outbox, Peer, Port, Request, Session};
use ovid_sim::{Carrier, Checker, Outcome, Plan, Scenario, Service, Settings, World, run_service};
use ovid_trace::Event;
use serde::{Deserialize, Serialize};

/// The counts that an agent knows, by their owner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Counts(BTreeMap<u32, u64>);

impl JsonMessage for Counts {
    fn kind(&self) -> &'static str {
        "counts"
    }
}

#[derive(Debug)]
pub struct Gossip {
    me: u32,
    /// All known counts, including its own.
    known: BTreeMap<u32, u64>,
    /// The requests whose proposals are not committed yet, in order.
    waiting: VecDeque<Request>,
    others: u32,
    next: Time,
    rng: Rng,
    flaw: Option<Flaw>,
}

/// A deliberate bug in an agent, for the tests of the checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// It answers before the record is committed.
    Hasty,
    /// It counts every tenth addition twice.
    Generous,
    /// It adds one to the counts that others report.
    Credulous,
    /// It ignores the others.
    Deaf,
}

/// The interval at which an agent sends its counts to another one.
const PERIOD: Duration = Duration::from_millis(20);

impl Gossip {
    fn new(me: Peer, others: u32, seed: u64, flaw: Option<Flaw>) -> Self {
        let (known, waiting) = (BTreeMap::new(), VecDeque::new());
        Self { me: me.0, known, waiting, others, next: Time::ZERO, rng: Rng::new(seed), flaw }
    }

    /// The count of `peer`, as far as this agent knows.
    fn count(&self, peer: Peer) -> u64 {
        self.known.get(&peer.0).copied().unwrap_or(0)
    }

    fn own(&self) -> u64 {
        self.count(Peer(self.me))
    }

    fn committed(&mut self, record: &[u8], out: &mut Outbox<Counts>) {
        let own = self.known.entry(self.me).or_default();
        *own += added(record).unwrap_or(0);
        if self.flaw == Some(Flaw::Generous) && own.is_multiple_of(10) {
            *own += 1;
        }
        let own = *own;
        out.note(|| format!("counts {own}"));
        if let Some(request) = self.waiting.pop_front() {
            out.reply(request, own.to_string());
        }
    }

    fn obey(&mut self, mut commands: Commands<'_>, out: &mut Outbox<Counts>) {
        let line = commands.peek().unwrap_or_default();
        if line == b"sum" {
            commands.take();
            out.reply(commands.will_answer(), self.known.values().sum::<u64>().to_string());
        } else if let Some(more) = added(line) {
            out.propose(line.to_vec());
            commands.take();
            let request = commands.will_answer();
            if self.flaw == Some(Flaw::Hasty) {
                out.reply(request, (self.own() + more).to_string());
            } else {
                self.waiting.push_back(request);
            }
        }
    }

    fn merge(&mut self, Counts(counts): Counts) {
        if self.flaw == Some(Flaw::Deaf) {
            return;
        }
        for (peer, count) in counts {
            let wrong = u64::from(self.flaw == Some(Flaw::Credulous));
            let known = self.known.entry(peer).or_default();
            *known = count.saturating_add(wrong).max(*known);
        }
    }
}

/// How much a command adds, and the record of it.
fn added(line: &[u8]) -> Option<u64> {
    let number = line.strip_prefix(b"add")?;
    if number.is_empty() {
        return Some(1);
    }
    std::str::from_utf8(number.strip_prefix(b" ")?).ok()?.parse::<u32>().ok().map(u64::from)
}

impl Agent for Gossip {
    type Msg = Counts;

    fn handle(&mut self, now: Time, input: Input<'_, Counts>, out: &mut Outbox<Counts>) {
        match input {
            Input::Timeout if now >= self.next => {
                self.next = now + PERIOD;
                let to = self.rng.below(u64::from(self.others));
                out.send(to.to_string(), Counts(self.known.clone()));
            }
            Input::Message { message, .. } => self.merge(message),
            Input::Commands { commands } => self.obey(commands, out),
            Input::Committed { record, .. } => self.committed(record, out),
            Input::NotCommitted { why, .. } => {
                if let Some(request) = self.waiting.pop_front() {
                    out.reply(request, format!("error {why}"));
                }
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        (self.others > 0).then_some(self.next)
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        let others = self.known.iter().filter(|(peer, _)| **peer != self.me);
        vec![
            ("own count", self.own().to_string()),
            ("known counts of others", listed(others.map(|(peer, count)| format!("{peer}: {count}")))),
        ]
    }
}

/// The scenario `gossip`.
#[derive(Clone, Copy, Debug, Default)]
pub struct GossipScenario;

impl Scenario for GossipScenario {
    fn name(&self) -> &'static str {
        "gossip"
    }

    fn about(&self) -> &'static str {
        "counters with a log each that exchange their counts and agree in the end"
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Datagram, Carrier::Stream]
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Counters::new(None), plan, trace)
    }
}

#[derive(Debug, Default)]
pub struct Counters {
    servers: u32,
    flaw: Option<Flaw>,
    forgetful_disks: bool,
}

impl Counters {
    pub fn new(flaw: Option<Flaw>) -> Self {
        Self { flaw, ..Self::default() }
    }
}

impl Service for Counters {
    type Agent = Gossip;

    fn settings(&self, plan: &Plan) -> Settings {
        Settings { forgetful_disks: self.forgetful_disks, ..Settings::of(plan) }
    }

    fn make(&mut self, peer: Peer, seed: u64) -> Gossip {
        Gossip::new(peer, self.servers - 1, seed, self.flaw)
    }

    fn build(&mut self, world: &mut World<Gossip>, plan: &Plan) {
        self.servers = plan.servers;
        for peer in (0..plan.servers).map(Peer) {
            let agent = self.make(peer, world.seed_for(peer));
            world.add(agent);
            world.give_log(peer);
            (0..peer.0).for_each(|other| world.link(peer, Peer(other)));
        }
        // Routes need all agents to exist.
        for peer in world.peers() {
            let others = world.peers().filter(|&other| other != peer);
            for (number, other) in others.enumerate() {
                world.route(peer, &number.to_string(), &[(other, Port(1))]);
            }
        }
    }

    fn act(&mut self, world: &mut World<Gossip>, _: u64, rng: &mut Rng) {
        let peers: Vec<Peer> = world.peers().collect();
        if let Some(&peer) = rng.pick(&peers) {
            world.command(peer, Session(0), "add");
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Gossip>>> {
        vec![Box::new(Overcount::default()), Box::new(Durability::default()), Box::new(Agreement)]
    }
}

/// No agent counts more than was added, or knows a higher count of another agent than that one has ever had.
#[derive(Default)]
struct Overcount {
    added: BTreeMap<Peer, u64>,
    counted: BTreeMap<Peer, u64>,
}

impl Checker<Gossip> for Overcount {
    fn name(&self) -> &'static str {
        "overcount"
    }

    fn check(&mut self, world: &World<Gossip>) -> Result<(), String> {
        let happened = world.happened();
        for told in &happened.told {
            *self.added.entry(told.to).or_default() += 1;
        }
        let touched = happened.touched.iter().filter_map(|&peer| Some((peer, world.agent(peer)?)));
        for (peer, agent) in touched {
            let counted = self.counted.entry(peer).or_default();
            *counted = agent.own().max(*counted);
            let added = self.added.get(&peer).copied().unwrap_or(0);
            if *counted > added {
                return Err(format!("agent {peer} counts {counted}, but received {added} additions"));
            }
            for other in agent.known.keys().copied().map(Peer) {
                let (known, counted) = (agent.count(other), self.counted.get(&other).copied().unwrap_or(0));
                if known > counted {
                    return Err(format!(
                        "agent {peer} believes that {other} counts {known}, but {other} counts {counted}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// An agent does not lose additions that it has acknowledged.
#[derive(Default)]
struct Durability {
    answered: BTreeMap<Peer, u64>,
}

impl Checker<Gossip> for Durability {
    fn name(&self) -> &'static str {
        "durability"
    }

    fn check(&mut self, world: &World<Gossip>) -> Result<(), String> {
        let happened = world.happened();
        for answer in &happened.answers {
            let count: u64 = answer
                .line
                .parse()
                .map_err(|_| format!("agent {} answered {:?}", answer.from, answer.line))?;
            let answered = self.answered.entry(answer.from).or_default();
            *answered = count.max(*answered);
        }
        for &peer in &happened.started {
            let answered = self.answered.get(&peer).copied().unwrap_or(0);
            let Some(own) = world.agent(peer).map(Gossip::own).filter(|&own| own < answered) else {
                continue;
            };
            return Err(format!(
                "agent {peer} starts with a count of {own}, but had acknowledged {answered}"
            ));
        }
        Ok(())
    }
}

/// In the end all agents know all counts and have answered all requests.
struct Agreement;

impl Checker<Gossip> for Agreement {
    fn name(&self) -> &'static str {
        "agreement"
    }

    fn settled(&mut self, world: &World<Gossip>) -> Result<(), String> {
        let agents = || world.peers().filter_map(|peer| Some((peer, world.agent(peer)?)));
        for (owner, right) in agents() {
            if !right.waiting.is_empty() {
                return Err(format!("agent {owner} has {} requests without an answer", right.waiting.len()));
            }
            let own = right.own();
            if let Some((peer, agent)) = agents().find(|(_, agent)| agent.count(owner) != own) {
                let known = agent.count(owner);
                return Err(format!("agent {owner} counts {own}, and agent {peer} believes {known}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first checker that fails in runs with the first seeds.
    fn found(flaw: Option<Flaw>, forgetful_disks: bool) -> Option<&'static str> {
        (0..20).find_map(|seed| {
            let plan = Plan { seed, ..GossipScenario.default_plan() };
            let mut service = Counters { flaw, forgetful_disks, ..Counters::default() };
            run_service(&mut service, &plan, None).violation.map(|violation| violation.checker)
        })
    }

    #[test]
    fn each_checker_finds_an_agent_that_breaks_its_rule() {
        assert_eq!(found(None, false), None);
        assert_eq!(found(Some(Flaw::Generous), false), Some("overcount"));
        assert_eq!(found(Some(Flaw::Credulous), false), Some("overcount"));
        assert_eq!(found(Some(Flaw::Hasty), false), Some("durability"));
        assert_eq!(found(Some(Flaw::Deaf), false), Some("agreement"));
    }

    #[test]
    fn a_disk_that_forgets_is_found() {
        assert_eq!(found(None, true), Some("durability"));
    }
}
