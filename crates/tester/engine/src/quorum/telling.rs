//! Turns the acts of a [story](super::stories) into moves.

use super::acts::Act;
use super::casting::Ending;
use super::steps::{Counted, Senders, Trigger};
use super::stories;
use super::{CATCH_UP_MS, DELAY_MS, Move, Phase, ROUND_MS, Schedule};

impl Schedule {
    /// Continues up to the next wait or round.
    pub(super) fn tell(&mut self, last: Ending) {
        if self.story.is_empty() {
            return self.probe();
        }
        while let Some(act) = self.story.pop_front() {
            match act {
                Act::Round(round, members) => return self.begin_round(last, round, members),
                Act::AwaitStep(counted, server, ms) => {
                    self.countdown.begin_round(&[server], true);
                    self.countdown.wait_for(Some(Trigger::new(counted, Senders::Leader, 1)));
                    return self.moves.push(Move::Await(ms));
                }
                Act::Move(Move::Pause(server)) => self.set_paused(server, true),
                Act::Move(Move::Resume(server)) => self.set_paused(server, false),
                Act::Move(wait @ Move::Await(_)) => return self.moves.push(wait),
                Act::Move(other) => self.moves.push(other),
            }
        }
    }

    /// Call this when the probe is over.
    pub(super) fn begin_story(&mut self) {
        let leader = self.countdown.leader().unwrap_or(self.members[0]);
        self.casting.forget();
        self.casting.note_leader(leader);
        self.story =
            stories::draw(self.stories, leader, &self.servers, self.permissions, &mut self.rng).into();
        self.stories += 1;
        self.phase = Phase::After(Ending::Answered);
        self.moves.extend([Move::Sleep(SETTLE_MS), Move::Delay(DELAY_MS)]);
        self.tell(Ending::Answered);
    }

    /// All servers catch up and work on a request. The first that writes is their leader.
    fn probe(&mut self) {
        self.rounds_left = self.rounds_left.saturating_sub(STORY_ROUNDS);
        self.moves.push(Move::Heal);
        self.resume(self.servers.clone());
        self.members = self.servers.clone();
        self.rng.shuffle(&mut self.members);
        self.moves.extend([
            Move::Sleep(CATCH_UP_MS / 2),
            Move::Request(self.members[0]),
            Move::Await(ROUND_MS),
        ]);
        self.countdown.begin_round(&self.members, false);
        // No step ends the wait.
        self.countdown.wait_for(Some(Trigger::new(Counted::Writes, Senders::Leader, u64::MAX)));
        self.phase = Phase::Probe;
    }
}

/// What a story costs apart from its rounds.
const STORY_ROUNDS: u64 = 2;
/// By then all servers have the last decision.
const SETTLE_MS: u64 = 60;
