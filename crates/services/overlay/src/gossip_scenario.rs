//! A simulation scenario with a gossip-replicated counter.
//!
//! The counter is the sum of one count per agent. Each agent appends the increments that it receives to its
//! log, adds them to its own count, and periodically gossips all the counts that it knows. The command `add`
//! adds 1, `add 3` adds 3, and `sum` returns the total. The counter tolerates every fault: message loss,
//! broken links, crashes and torn writes.
//!
//! Source: the state-based grow-only counter (G-Counter) of Shapiro, Preguiça, Baquero and Zawirski,
//! "Conflict-free Replicated Data Types", SSS 2011. Only the owner of a count increments it, so merging takes
//! the maximum.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Commands, Input, JsonMessage, Outbox, Peer, Port, Request, Session};
use ovid_sim::{Carrier, Checker, Outcome, Plan, Scenario, Service, Settings, World, run_service};
use ovid_trace::Event;
use serde::{Deserialize, Serialize};

/// The counts known to an agent, keyed by the agent that owns each count.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Counts(SortedMap<u32, u64>);

impl JsonMessage for Counts {
    fn kind(&self) -> &'static str {
        "counts"
    }
}

#[derive(Debug)]
pub struct Gossip {
    me: u32,
    /// All known counts, including this agent's own.
    known: SortedMap<u32, u64>,
    /// The client requests whose increments have not yet been committed to the log, oldest first.
    waiting: VecDeque<Request>,
    others: u32,
    next: Time,
    rng: Rng,
    flaw: Option<Flaw>,
}

/// An injected bug, used to test the checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// Replies before the record is committed.
    RepliesBeforeCommit,
    /// Counts every tenth increment twice.
    DoubleCounts,
    /// Adds one to the counts that other agents report.
    InflatesPeerCounts,
    /// Ignores gossip from other agents.
    Deaf,
}

/// The gossip interval. Each round goes to one random peer.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(20);

impl Gossip {
    fn new(me: Peer, others: u32, seed: u64, flaw: Option<Flaw>) -> Self {
        let (known, waiting) = (SortedMap::new(), VecDeque::new());
        Self { me: me.0, known, waiting, others, next: Time::ZERO, rng: Rng::new(seed), flaw }
    }

    /// This agent's latest known value of the count that `peer` owns.
    fn count(&self, peer: Peer) -> u64 {
        self.known.get(&peer.0).copied().unwrap_or(0)
    }

    fn own(&self) -> u64 {
        self.count(Peer(self.me))
    }

    fn committed(&mut self, record: &[u8], out: &mut Outbox<Counts>) {
        let own = self.known.entry(self.me).or_default();
        *own += added(record).unwrap_or(0);
        if self.flaw == Some(Flaw::DoubleCounts) && own.is_multiple_of(10) {
            *own += 1;
        }
        let own = *own;
        out.note(|| format!("counts {own}"));
        if let Some(request) = self.waiting.pop_front() {
            out.reply(request, own.to_string());
        }
    }

    fn on_command(&mut self, mut commands: Commands<'_>, out: &mut Outbox<Counts>) {
        let line = commands.peek().unwrap_or_default();
        if line == b"sum" {
            commands.take();
            out.reply(commands.will_answer(), self.known.values().sum::<u64>().to_string());
        } else if let Some(more) = added(line) {
            out.propose(line.to_vec());
            commands.take();
            let request = commands.will_answer();
            if self.flaw == Some(Flaw::RepliesBeforeCommit) {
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
            let wrong = u64::from(self.flaw == Some(Flaw::InflatesPeerCounts));
            let known = self.known.entry(peer).or_default();
            *known = count.saturating_add(wrong).max(*known);
        }
    }
}

/// Parses an `add` command, or its log record, and returns the increment.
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
                self.next = now + GOSSIP_INTERVAL;
                let to = self.rng.below(u64::from(self.others));
                out.send(to.to_string(), Counts(self.known.clone()));
            }
            Input::Message { message, .. } => self.merge(message),
            Input::Commands { commands } => self.on_command(commands, out),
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

/// The `gossip` scenario.
#[derive(Clone, Copy, Debug, Default)]
pub struct GossipScenario;

impl Scenario for GossipScenario {
    fn name(&self) -> &'static str {
        "gossip"
    }

    fn about(&self) -> &'static str {
        "a demo, not the gossip daemon: durable counters that gossip and eventually converge"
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
        // Routes can only be added once all agents exist.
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

/// Safety: an agent's own count never exceeds the increments that it received. Its copy of another agent's
/// count never exceeds the highest value that the other agent has reached.
#[derive(Default)]
struct Overcount {
    added: SortedMap<Peer, u64>,
    counted: SortedMap<Peer, u64>,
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

/// Safety: an agent never loses an increment that it has acknowledged.
#[derive(Default)]
struct Durability {
    answered: SortedMap<Peer, u64>,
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

/// Liveness: eventually every agent knows every count and has answered every request.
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

    /// Runs the first 20 seeds and returns the name of the first checker that fails.
    fn failing_checker(flaw: Option<Flaw>, forgetful_disks: bool) -> Option<&'static str> {
        (0..20).find_map(|seed| {
            let plan = Plan { seed, ..GossipScenario.default_plan() };
            let mut service = Counters { flaw, forgetful_disks, ..Counters::default() };
            run_service(&mut service, &plan, None).violation.map(|violation| violation.checker)
        })
    }

    #[test]
    fn each_checker_finds_an_agent_that_breaks_its_rule() {
        assert_eq!(failing_checker(None, false), None);
        assert_eq!(failing_checker(Some(Flaw::DoubleCounts), false), Some("overcount"));
        assert_eq!(failing_checker(Some(Flaw::InflatesPeerCounts), false), Some("overcount"));
        assert_eq!(failing_checker(Some(Flaw::RepliesBeforeCommit), false), Some("durability"));
        assert_eq!(failing_checker(Some(Flaw::Deaf), false), Some("agreement"));
    }

    #[test]
    fn a_disk_that_loses_synced_writes_is_detected() {
        assert_eq!(failing_checker(None, true), Some("durability"));
    }
}
