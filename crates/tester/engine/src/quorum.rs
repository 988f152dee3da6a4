//! Quorum schedules: faults that look for contradicting decisions, without knowing the protocol.
//!
//! Two decisions can contradict each other only if their majorities barely overlap, and the server that they
//! share is misled or forgets. Random faults seldom arrange that, so a [`Schedule`] plays *rounds*.
//!
//! In a round, one server, the *driver*, gets a request and talks to a bare majority. The other servers are
//! cut off and paused. The driver has a head start, so its timer is the first to fire. A round ends in one of
//! two ways:
//! - A server answers a client. It is silenced at once, and the next majority has to find the same result
//!   without it. All links have a short delay, so that the messages just before the answer are still in
//!   flight.
//! - It is *cut* at a [step](steps), whose messages reach none, some or all of the majority.
//!
//! If neither happens, the majority gets half a minute without further faults, and then the schedule is over.
//!
//! Messages that a round leaves undelivered stay parked until their link is used again, or a reset loses
//! them. Those of absent servers may also arrive in the middle of a round. [`planning`] decides how each
//! round goes, and [`casting`] chooses its majority. The last rounds can tell [`stories`] instead, among
//! them [`duels`], in which two things happen at once.
//!
//! The schedule does no I/O. Its host carries out the [`Move`]s, and shows it the servers' steps and answers.
//!
//! **Invariant.** The moves delay, lose and reorder only what TCP or UDP can. After the last one, all servers
//! run and all links work.

mod acts;
mod casting;
mod duels;
mod planning;
mod steps;
mod stories;
mod telling;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedSet;

use self::acts::Act;
use self::casting::{Casting, Driver, Ending};
use self::planning::{Cut, Planner, Round};
pub use self::steps::Step;
use self::steps::{Countdown, Counted, Senders, Trigger};

/// What the host of a schedule has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Move {
    /// Only these servers reach each other. Each of the others is alone.
    Partition(Vec<u32>),
    /// Delays all links between the servers by so many milliseconds.
    Delay(u64),
    /// Parks all links between the servers.
    Park,
    /// Unparks the links from these senders to these receivers.
    Unpark(Vec<u32>, Vec<u32>),
    /// Loses whatever is in flight between two servers.
    Reset(u32, u32),
    /// Ends the partition and the delay, and unparks all links.
    Heal,
    Pause(u32),
    Resume(u32),
    /// Kills a running server, and starts it again.
    Restart(u32),
    /// A client gives the server a new request, and does not wait for the answer.
    Request(u32),
    /// A client asks the server what it has decided.
    Read(u32),
    /// Lets so many milliseconds pass.
    Sleep(u64),
    /// The same, but it ends early when [`Schedule::observe`] or [`Schedule::note_answer`] says so.
    Await(u64),
}

/// The faults that a schedule may use besides partitions, delays and pauses.
#[derive(Clone, Copy, Debug)]
pub struct Permissions {
    resets: bool,
    restarts: bool,
}

impl Permissions {
    pub fn new(resets: bool, restarts: bool) -> Self {
        Self { resets, restarts }
    }
}

/// A series of rounds.
#[derive(Clone)]
pub struct Schedule {
    rng: Rng,
    servers: Vec<u32>,
    permissions: Permissions,
    rounds_left: u64,
    /// How many rounds the planner has left, how many stories have begun, and the rest of the latest.
    plain_rounds_left: u64,
    stories: usize,
    story: VecDeque<Act>,
    casting: Casting,
    planner: Planner,
    round: Round,
    phase: Phase,
    /// The majority of the current round, the driver first.
    members: Vec<u32>,
    paused: SortedSet<u32>,
    countdown: Countdown,
    outcome: Option<Outcome>,
    moves: Vec<Move>,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Between two rounds, or before the first.
    After(Ending),
    /// Only the driver runs.
    HeadStart,
    Majority,
    /// The driver reacts to old messages, and has no other links.
    Echo,
    /// The majority has not answered in the usual time.
    Stall,
    /// All servers work on a request before a story.
    Probe,
    Over,
}

#[derive(Clone, Copy)]
enum Outcome {
    Step(u32),
    Answer(u32),
}

impl Schedule {
    /// All servers must be running, and there must be at least three.
    pub fn new(seed: u64, servers: Vec<u32>, rounds: u64, permissions: Permissions) -> Self {
        assert!(servers.len() >= 3, "a majority of fewer servers leaves none out");
        Self {
            rng: Rng::new(seed),
            casting: Casting::new(servers.clone()),
            planner: Planner::new(permissions, servers.len() / 2 + 1),
            servers,
            permissions,
            rounds_left: rounds,
            plain_rounds_left: u64::MAX,
            stories: 0,
            story: VecDeque::new(),
            round: Round::default(),
            phase: Phase::After(Ending::Answered),
            members: Vec::new(),
            paused: SortedSet::new(),
            countdown: Countdown::default(),
            outcome: None,
            moves: vec![Move::Delay(DELAY_MS), Move::Park],
        }
    }

    /// After so many rounds, the schedule tells stories, in which messages, timers and crashes collide.
    #[must_use]
    pub fn colliding_after(mut self, rounds: u64) -> Self {
        self.plain_rounds_left = rounds;
        self
    }

    /// The moves up to the next [`Move::Await`] or the end of a round. Empty when the schedule is over.
    pub fn next_moves(&mut self) -> Vec<Move> {
        self.countdown.wait_for(None);
        match (self.phase, self.outcome.take()) {
            (Phase::Over, _) => {}
            (Phase::After(_), _) if self.rounds_left == 0 && self.story.is_empty() => return self.finish(),
            (Phase::After(ending), _) if self.plain_rounds_left == 0 => self.tell(ending),
            (Phase::After(ending), _) => {
                self.plain_rounds_left -= 1;
                let round = self.planner.next_round(ending, &mut self.rng);
                self.begin_round(ending, round, None);
            }
            (Phase::Probe, _) => self.begin_story(),
            (Phase::HeadStart, _) => self.end_head_start(),
            (_, Some(Outcome::Answer(server))) => {
                self.moves.push(Move::Park);
                self.casting.note_leader(server);
                self.end_round(Ending::Answered);
            }
            (Phase::Echo, _) => {
                self.moves.push(Move::Unpark(self.members.clone(), self.members.clone()));
                self.run_majority();
            }
            (Phase::Stall, _) => return self.finish(),
            (Phase::Majority, Some(Outcome::Step(server))) => self.act_on_step(server),
            (Phase::Majority, None) if self.round.has_request => self.stall(),
            (Phase::Majority, None) => {
                self.moves.push(Move::Park);
                self.end_round(Ending::Interrupted);
            }
        }
        std::mem::take(&mut self.moves)
    }

    /// Ends the schedule at once. Returns its last moves.
    pub fn finish(&mut self) -> Vec<Move> {
        self.phase = Phase::Over;
        self.countdown.wait_for(None);
        let paused = std::mem::take(&mut self.paused);
        std::iter::once(Move::Heal).chain(paused.into_iter().map(Move::Resume)).collect()
    }

    /// Call this for each step during a [`Move::Await`]. Returns whether the wait is over.
    pub fn observe(&mut self, step: Step) -> bool {
        let is_due = self.outcome.is_none() && self.countdown.observe(step);
        if is_due {
            self.outcome = Some(Outcome::Step(step.server));
        }
        is_due
    }

    /// Call this if a server answers a request during a [`Move::Await`]. Returns whether the wait is over.
    pub fn note_answer(&mut self, server: u32) -> bool {
        let is_member = self.members.contains(&server);
        if is_member {
            self.outcome = Some(Outcome::Answer(server));
        }
        is_member
    }

    fn begin_round(&mut self, last: Ending, round: Round, members: Option<Vec<u32>>) {
        self.rounds_left = self.rounds_left.saturating_sub(1);
        self.round = round;
        if self.round.is_fresh {
            self.catch_up();
        }
        let members = match members {
            Some(members) => self.casting.assign(members),
            None => self.casting.next_majority(last, self.round.driver, &mut self.rng),
        };
        let previous = std::mem::replace(&mut self.members, members.clone());
        let (driver, continues) = (members[0], self.round.driver == Driver::Same);
        self.countdown.begin_round(&members, continues);
        self.moves.push(Move::Partition(members.clone()));
        for server in self.servers.clone() {
            let rests = if continues { !members.contains(&server) } else { server != driver };
            self.set_paused(server, rests || self.paused.contains(&server));
        }
        self.reset_links(&previous);
        self.restart_members(&previous);
        self.moves.push(Move::Unpark(members.clone(), members));
        self.set_paused(driver, false);
        if self.round.has_request {
            self.request(driver);
        }
        if continues {
            return self.run_majority();
        }
        self.phase = Phase::HeadStart;
        self.countdown.wait_for(Some(Trigger::new(Counted::Writes, Senders::Leader, 0)));
        self.moves.push(Move::Await(HEAD_START_MS));
    }

    fn catch_up(&mut self) {
        self.moves.push(Move::Heal);
        self.resume(self.servers.clone());
        self.moves.extend([Move::Sleep(CATCH_UP_MS), Move::Delay(DELAY_MS), Move::Park]);
        self.members.clear();
        self.casting.forget();
    }

    fn reset_links(&mut self, previous: &[u32]) {
        // A newcomer that misses the driver's earlier messages has to follow it without them.
        let leaves_gaps = self.round.driver == Driver::Same && self.permissions.resets;
        for (place, &one) in self.members.iter().enumerate() {
            for &other in &self.members[..place] {
                let has_gap = leaves_gaps && other == self.members[0] && !previous.contains(&one);
                if chance(if has_gap { 80 } else { self.round.reset_percent }, &mut self.rng) {
                    self.moves.push(Move::Reset(other, one));
                }
            }
        }
    }

    /// What a server forgets matters most if it is the one that two majorities share.
    fn restart_members(&mut self, previous: &[u32]) {
        for server in self.members.clone().split_off(usize::from(self.round.driver == Driver::Same)) {
            let is_shared = previous.contains(&server);
            if chance(self.round.restart_percent / if is_shared { 1 } else { 6 }, &mut self.rng) {
                let was_paused = self.paused.contains(&server);
                self.set_paused(server, false);
                self.moves.push(Move::Restart(server));
                self.set_paused(server, was_paused);
            }
        }
    }

    fn trigger(&self) -> Option<Trigger> {
        self.round.echo.or(self.round.cut.map(|cut| cut.trigger))
    }

    fn end_head_start(&mut self) {
        if self.trigger().is_some_and(|trigger| trigger.steps == 0) && self.countdown.leader().is_some() {
            self.resume(self.members.clone());
            self.act_on_step(self.members[0]);
        } else {
            self.moves.push(Move::Sleep(WIRE_MS));
            self.run_majority();
        }
    }

    fn run_majority(&mut self) {
        self.resume(self.members.clone());
        self.phase = Phase::Majority;
        self.countdown.wait_for(self.trigger());
        self.moves.push(Move::Await(ROUND_MS));
    }

    fn act_on_step(&mut self, server: u32) {
        self.moves.push(Move::Park);
        if self.round.echo.take().is_some() {
            self.phase = Phase::Echo;
            self.moves.extend([
                Move::Unpark(self.absent(), vec![server]),
                Move::Park,
                Move::Await(REACTION_MS),
            ]);
        } else {
            self.cut(server, self.round.cut.expect("only a trigger ends a wait at a step"));
        }
    }

    /// Leaves only the partition, and waits for so long that a checker can tell whether the majority is
    /// stuck.
    fn stall(&mut self) {
        self.resume(self.servers.clone());
        self.phase = Phase::Stall;
        // The first request may have been answered between two waits.
        self.moves.push(Move::Request(self.members[0]));
        self.moves.extend([Move::Unpark(self.servers.clone(), self.servers.clone()), Move::Await(STALL_MS)]);
    }

    /// Decides the fate of the messages that a server has just sent.
    fn cut(&mut self, sender: u32, Cut { missed, has_old_messages, is_crash, .. }: Cut) {
        self.moves.extend(is_crash.then_some(Move::Restart(sender)));
        self.moves.push(Move::Sleep(WIRE_MS));
        let mut reached: Vec<_> = self.members.iter().copied().filter(|&it| it != sender).collect();
        self.rng.shuffle(&mut reached);
        reached.sort_by_key(|&it| it != self.members[0]);
        reached.truncate(reached.len() - missed);
        if !reached.is_empty() && missed > 0 && self.chance(65) {
            self.run_minority(sender, &reached);
        } else if !reached.is_empty() {
            self.deliver(vec![sender], reached.clone());
            if self.chance(if missed > 0 { 60 } else { 15 }) {
                self.deliver(reached.clone(), vec![sender]);
            }
        }
        if has_old_messages {
            let receivers = if self.chance(20) { self.members.clone() } else { vec![sender] };
            self.deliver(self.absent(), receivers);
        }
        reached.extend((!is_crash).then_some(sender));
        self.casting.note_informed(reached);
        self.casting.note_leader(self.countdown.leader().unwrap_or(self.members[0]));
        self.end_round(Ending::Interrupted);
    }

    /// Lets a group that is one server short of a majority go on for a while. It must decide nothing.
    fn run_minority(&mut self, sender: u32, others: &[u32]) {
        let group = [&[sender], others].concat();
        self.moves.push(Move::Unpark(group.clone(), group));
        if self.chance(50) {
            self.request(sender);
        }
        self.moves.extend([Move::Sleep(MINORITY_MS), Move::Park]);
        // Replies stay behind for a later round.
        if self.chance(50) {
            self.request(sender);
            self.moves.push(Move::Sleep(REACTION_MS));
            self.deliver(vec![sender], others.to_vec());
        }
    }

    /// Delivers what some links have parked, but not the reactions to it.
    fn deliver(&mut self, senders: Vec<u32>, receivers: Vec<u32>) {
        self.moves.extend([Move::Unpark(senders, receivers), Move::Park, Move::Sleep(REACTION_MS)]);
    }

    fn end_round(&mut self, ending: Ending) {
        self.moves.extend(self.members.iter().copied().map(Move::Read));
        self.moves.push(Move::Sleep(REACTION_MS));
        self.phase = Phase::After(ending);
    }

    fn request(&mut self, server: u32) {
        let count = if self.chance(30) { 2 + self.rng.index(3) } else { 1 };
        self.moves.extend(std::iter::repeat_n(Move::Request(server), count));
    }

    fn absent(&self) -> Vec<u32> {
        self.servers.iter().copied().filter(|it| !self.members.contains(it)).collect()
    }

    fn resume(&mut self, servers: Vec<u32>) {
        for server in servers {
            self.set_paused(server, false);
        }
    }

    fn set_paused(&mut self, server: u32, is_paused: bool) {
        if is_paused && self.paused.insert(server) {
            self.moves.push(Move::Pause(server));
        } else if !is_paused && self.paused.remove(&server) {
            self.moves.push(Move::Resume(server));
        }
    }

    fn chance(&mut self, percent: u64) -> bool {
        chance(percent, &mut self.rng)
    }
}

fn chance(percent: u64, rng: &mut Rng) -> bool {
    rng.below(100) < percent
}

const DELAY_MS: u64 = 10;
/// By then a message has left the wire.
const WIRE_MS: u64 = DELAY_MS + 5;
/// By then a server has reacted to a message, even if it polls.
const REACTION_MS: u64 = DELAY_MS + 25;
/// How long the others wait for the driver's first write.
const HEAD_START_MS: u64 = 600;
/// Enough for a few elections.
const ROUND_MS: u64 = 3000;
/// Longer than the usual deadlines for an answer.
const STALL_MS: u64 = 30_000;
/// Enough for a heartbeat and for catching up, but not for an election.
const MINORITY_MS: u64 = 140;
/// Enough for an election and a few decisions.
const CATCH_UP_MS: u64 = 600;
