//! Stories: planned series of rounds, for mistakes that need two things at once.
//!
//! The [planner](super::planning) draws each round by itself, so it seldom puts a second rare event right
//! beside the first. A story fixes that pair, and draws the rest. Before it, all servers work on a request,
//! which shows their leader. They play their parts in any protocol in which a server writes to its disk and
//! then asks a majority. Otherwise a story is merely a valid schedule.

use ovid_agent::rng::Rng;

use super::acts::Act;
use super::casting::Driver;
use super::planning::{Cut, Round};
use super::steps::Senders;
use super::{Move, Permissions, REACTION_MS, chance, duels};

/// `number` counts the earlier stories. Their kinds take turns, so that each schedule has all of them.
pub(super) fn draw(
    number: usize,
    leader: u32,
    servers: &[u32],
    permissions: Permissions,
    rng: &mut Rng,
) -> Vec<Act> {
    let mut cast = servers.to_vec();
    rng.shuffle(&mut cast);
    cast.sort_by_key(|&it| it != leader);
    let story = Story { size: cast.len() / 2 + 1, cast, permissions, acts: vec![Act::Move(Move::Park)] };
    // Only among three servers does a single one decide between two rivals.
    let turns: &[Kind] = if servers.len() == 3 { &TURNS_OF_THREE } else { &TURNS };
    match turns[number % turns.len()] {
        Kind::Duel => duels::draw(story.cast, permissions, rng),
        Kind::Backlog => story.backlog(rng),
        Kind::Relapse if permissions.restarts => story.relapse(rng),
        Kind::Relapse | Kind::Overtaking => story.overtaking(rng),
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Duel,
    Backlog,
    Relapse,
    Overtaking,
}

struct Story {
    /// The first majority and then the others. Each group begins with its driver, at first the leader.
    cast: Vec<u32>,
    size: usize,
    permissions: Permissions,
    acts: Vec<Act>,
}

impl Story {
    /// The leader is stranded with more work than fits into one message. It returns after a rival has been
    /// stranded too, and gives way to that rival at its first answer.
    fn backlog(mut self, rng: &mut Rng) -> Vec<Act> {
        self.strand(BACKLOGS[rng.index(BACKLOGS.len())]);
        self.play(self.cut(Senders::Leader), self.second(self.size - 1));
        let rival = Act::Round(Round { driver: Driver::Rival, ..answered() }, None);
        self.acts.extend([rival.clone(), rival]);
        self.acts
    }

    /// A server keeps a proposal that has lost, joins a new attempt, and restarts in the middle of it.
    fn relapse(mut self, rng: &mut Rng) -> Vec<Act> {
        let with_resets =
            Round { reset_percent: if self.permissions.resets { 100 } else { 0 }, ..answered() };
        self.propose(rng);
        self.play(with_resets, self.second(self.size - 1));
        self.play(self.cut(Senders::Followers), self.first());
        let victim = self.cast[if chance(70, rng) { 0 } else { self.size - 1 }];
        self.acts.push(Act::Move(Move::Restart(victim)));
        self.play(with_resets, self.first());
        self.acts
    }

    /// A server misses the beginning of the second attempt and takes part in its end. Only then does it get
    /// the end of the first.
    fn overtaking(mut self, rng: &mut Rng) -> Vec<Act> {
        let shared = if self.size == 2 {
            // The second majority needs the first driver, which therefore must not get its replies yet.
            self.cast.rotate_left(1);
            self.play(self.cut(Senders::Followers), self.first());
            0
        } else {
            self.propose(rng);
            self.size - 1
        };
        self.play(self.cut(Senders::Leader), self.second(shared));
        self.play(Round { driver: Driver::Same, ..Round::default() }, self.second(1));
        self.play(answered(), self.first());
        self.acts
    }

    /// Leaves the first driver with a proposal that is still in flight. In some designs, it must have led
    /// before, and in others, it needs a majority's replies for each proposal.
    fn propose(&mut self, rng: &mut Rng) {
        if chance(40, rng) {
            self.strand(1);
        } else {
            self.cast.rotate_left(1);
            self.play(self.cut(Senders::Leader), self.first());
        }
    }

    /// The leader gets requests while all links are parked.
    fn strand(&mut self, requests: usize) {
        self.acts.extend(std::iter::repeat_n(Act::Move(Move::Request(self.cast[0])), requests));
        self.acts.push(Act::Move(Move::Sleep(2 * REACTION_MS)));
    }

    fn play(&mut self, round: Round, members: Vec<u32>) {
        self.acts.push(Act::Round(round, Some(members)));
    }

    fn first(&self) -> Vec<u32> {
        self.cast[..self.size].to_vec()
    }

    /// The other servers, and the member of the first majority at this place.
    fn second(&self, shared: usize) -> Vec<u32> {
        let mut members = [&self.cast[self.size..], &[self.cast[shared]]].concat();
        // With an even number of servers, two majorities share two.
        let spare = self.cast[..self.size].iter().rev().find(|it| !members.contains(it));
        members.extend(spare.filter(|_| members.len() < self.size));
        members
    }

    /// A round that ends at the next write of these senders after the leader's first.
    fn cut(&self, senders: Senders) -> Round {
        Round { cut: Some(Cut::full(self.size, senders, 1)), ..answered() }
    }
}

fn answered() -> Round {
    Round { has_request: true, ..Round::default() }
}

const TURNS: [Kind; 5] = [Kind::Overtaking, Kind::Relapse, Kind::Backlog, Kind::Overtaking, Kind::Duel];
#[rustfmt::skip]
const TURNS_OF_THREE: [Kind; 12] = [
    Kind::Duel, Kind::Duel, Kind::Duel, Kind::Relapse,
    Kind::Duel, Kind::Duel, Kind::Duel, Kind::Backlog,
    Kind::Duel, Kind::Duel, Kind::Duel, Kind::Overtaking,
];
/// Just above the usual sizes of batches.
const BACKLOGS: [usize; 3] = [11, 17, 34];
