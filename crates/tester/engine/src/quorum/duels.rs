//! Duels: two rivals begin at the same moment, and their messages collide at the server between them.
//!
//! Random timeouts keep rivals apart, so a duel pauses the servers until their timers have expired. The
//! rivals mostly cannot hear each other. All links are parked, and messages move in *beats*: from the rivals
//! to the other servers, the *judges*, and back. Unless it is challenged, the leader is usually a judge,
//! because it has no timer that would make it a third rival.

use ovid_agent::rng::Rng;

use super::acts::Act;
use super::steps::Counted;
use super::{DELAY_MS, Move, Permissions, REACTION_MS, chance};

/// The cast begins with the leader. All servers must run, and they do so afterwards.
pub(super) fn draw(mut cast: Vec<u32>, permissions: Permissions, rng: &mut Rng) -> Vec<Act> {
    // A challenge has the leader as its first rival.
    let roll = rng.below(100);
    if roll < 78 {
        cast.reverse();
    }
    if chance(10, rng) {
        rng.shuffle(&mut cast);
    }
    let mut duel = Duel { first: cast[0], second: cast[1], judges: cast[2..].to_vec(), acts: Vec::new() };
    // The first rival is so many exchanges ahead, so that different phases meet too.
    let lead = [0, 0, 0, 1, 1, 2][rng.index(6)];
    match roll {
        0..22 if permissions.restarts => duel.across_restart(lead, chance(50, rng)),
        22..38 => duel.crossing(chance(25, rng)),
        38..48 => duel.tie(),
        78.. => duel.challenge(chance(50, rng)),
        _ => duel.abreast(lead, rng),
    }
    duel.add(cast.into_iter().map(Move::Read));
    duel.add([Move::Sleep(REACTION_MS)]);
    duel.acts
}

struct Duel {
    first: u32,
    second: u32,
    judges: Vec<u32>,
    acts: Vec<Act>,
}

impl Duel {
    /// The judges get both rivals' messages in one step.
    fn abreast(&mut self, lead: usize, rng: &mut Rng) {
        let rivals = [self.first, self.second];
        self.expire();
        self.wake(&rivals);
        self.add(self.judges.clone().into_iter().map(Move::Resume));
        for _ in 0..lead {
            self.beat(&rivals[..1]);
        }
        if chance(15, rng) {
            // The replies meet the rivals' next timeouts.
            self.deliver(&rivals, &self.judges.clone());
            self.expire();
            self.add([Move::Unpark(self.judges.clone(), rivals.to_vec()), Move::Park]);
            self.add(self.all().into_iter().map(Move::Resume));
            self.add([Move::Sleep(REACTION_MS)]);
        }
        self.finish_abreast();
    }

    /// The judges get the leader's work on a request in the same step as a rival's attempt to replace it.
    ///
    /// A leader that `is_ahead` has had one exchange, which the rival has heard and will outbid.
    fn challenge(&mut self, is_ahead: bool) {
        let Self { first, second, .. } = *self;
        self.add([Move::Park]);
        self.open(&[first]);
        self.add([Move::Pause(second), Move::Sleep(EXPIRY_MS), Move::Park]);
        self.add([Move::Request(first), Move::Sleep(REACTION_MS)]);
        if is_ahead {
            self.add([Move::Resume(second), Move::Unpark(vec![first], vec![second])]);
            self.beat(&[first]);
        }
        self.add([Move::Resume(second), Move::Request(second)]);
        self.acts.push(Act::AwaitStep(Counted::Writes, second, EXPIRY_MS));
        self.add([Move::Sleep(REACTION_MS)]);
        self.finish_abreast();
    }

    fn finish_abreast(&mut self) {
        let rivals = [self.first, self.second];
        for _ in 0..BEATS {
            self.beat(&rivals);
        }
        self.conclude();
    }

    /// If both rivals believe that they have won, each now decides its own request.
    fn conclude(&mut self) {
        self.open(&[self.first, self.second]);
        self.add([Move::Sleep(FINAL_MS), Move::Park]);
    }

    /// The second rival gets the first one's message in the step in which its timer expires, or else in which
    /// it gets a request.
    fn crossing(&mut self, has_request: bool) {
        let Self { first, second, .. } = *self;
        self.expire();
        self.wake(&[first]);
        self.add([Move::Unpark(vec![first], vec![second]), Move::Park]);
        if has_request {
            self.add([Move::Resume(second), Move::Request(second), Move::Sleep(REACTION_MS)]);
        } else {
            self.wake(&[second]);
        }
        self.add(self.judges.clone().into_iter().map(Move::Resume));
        self.deliver(&[second], &[first]);
        self.beat(&[second]);
        self.conclude();
    }

    /// The rivals' first messages pass each other, and so do their replies.
    fn tie(&mut self) {
        let rivals = [self.first, self.second];
        self.expire();
        self.wake(&rivals);
        self.deliver(&rivals, &rivals);
        self.deliver(&rivals, &rivals);
        self.add(self.judges.clone().into_iter().map(Move::Resume));
        self.conclude();
    }

    /// A judge answers the first rival, crashes at once, and then hears the second.
    ///
    /// If the second rival `keeps_running`, only the first one's timer has expired. A server that sends each
    /// message once, and only over a working connection, needs the rest of its timeout to reach the judge.
    fn across_restart(&mut self, lead: usize, keeps_running: bool) {
        let Self { first, second, .. } = *self;
        let (judges, victim) = (self.judges.clone(), self.judges[self.judges.len() - 1]);
        if keeps_running {
            self.add([Move::Park]);
            self.open(&[second]);
            self.add([Move::Pause(first), Move::Sleep(EXPIRY_MS), Move::Park]);
        } else {
            self.expire();
        }
        self.wake(&[first]);
        self.add(judges.iter().copied().map(Move::Resume));
        for _ in 0..lead {
            self.beat(&[first]);
        }
        self.add([Move::Unpark(vec![first], judges.clone()), Move::Park]);
        self.acts.push(Act::AwaitStep(Counted::Messages, victim, REACTION_MS));
        self.add([Move::Restart(victim), Move::Sleep(REACTION_MS)]);
        self.deliver(&judges, &[first]);
        self.open(&[second]);
        if keeps_running {
            self.acts.push(Act::AwaitStep(Counted::Writes, second, EXPIRY_MS));
        }
        self.wake(&[second]);
        self.add([Move::Await(EXPIRY_MS), Move::Park, Move::Read(second)]);
        self.open(&[first]);
        self.add([Move::Sleep(2 * FINAL_MS), Move::Park]);
    }

    fn expire(&mut self) {
        self.add([Move::Park]);
        self.add(self.all().into_iter().map(Move::Pause));
        self.add([Move::Sleep(EXPIRY_MS)]);
    }

    /// The requests come after the timers, because a server that still follows would pass them on.
    fn wake(&mut self, rivals: &[u32]) {
        self.add(rivals.iter().copied().map(Move::Resume));
        self.add([Move::Sleep(DELAY_MS)]);
        self.add(rivals.iter().copied().map(Move::Request));
        self.add([Move::Sleep(REACTION_MS)]);
    }

    fn beat(&mut self, rivals: &[u32]) {
        let judges = self.judges.clone();
        self.deliver(rivals, &judges);
        self.deliver(&judges, rivals);
    }

    fn deliver(&mut self, senders: &[u32], receivers: &[u32]) {
        self.add([Move::Unpark(senders.to_vec(), receivers.to_vec()), Move::Park, Move::Sleep(REACTION_MS)]);
    }

    /// Lets each of these rivals talk freely to the judges.
    fn open(&mut self, rivals: &[u32]) {
        for &rival in rivals {
            let group = [&[rival], &self.judges[..]].concat();
            self.add([Move::Unpark(group.clone(), group)]);
        }
    }

    fn all(&self) -> Vec<u32> {
        [&[self.first, self.second], &self.judges[..]].concat()
    }

    fn add(&mut self, moves: impl IntoIterator<Item = Move>) {
        self.acts.extend(moves.into_iter().map(Act::Move));
    }
}

/// Longer than the usual timeouts.
const EXPIRY_MS: u64 = 1600;
/// Enough for two phases, or for a greeting and one.
const BEATS: usize = 2;
/// Enough for a retry, and for a decision by each rival.
const FINAL_MS: u64 = 250;
