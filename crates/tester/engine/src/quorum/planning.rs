//! Decides how each round will go.
//!
//! The rounds up to an answer form a *series*. One fault can hide the effects of another, so a series has
//! only some kinds, as in swarm testing (Groce et al., ISSTA 2012). The percentages were chosen on Raft and
//! Paxos servers with about forty mistakes. None is critical.

use std::ops::RangeInclusive;

use ovid_agent::rng::Rng;

use super::casting::{Driver, Ending};
use super::steps::{Counted, Senders, Trigger};
use super::{Permissions, chance};

#[derive(Clone, Copy, Default)]
pub(super) struct Round {
    /// Whether all servers catch up before it.
    pub(super) is_fresh: bool,
    pub(super) driver: Driver,
    pub(super) has_request: bool,
    /// After this step, the driver gets what the absent servers have sent it in earlier rounds.
    pub(super) echo: Option<Trigger>,
    pub(super) cut: Option<Cut>,
    pub(super) reset_percent: u64,
    pub(super) restart_percent: u64,
}

/// How a round is interrupted.
#[derive(Clone, Copy)]
pub(super) struct Cut {
    pub(super) trigger: Trigger,
    /// How many members do not get the messages of that step.
    pub(super) missed: usize,
    /// Whether old messages arrive in place of the missing replies.
    pub(super) has_old_messages: bool,
    /// Whether the sender crashes before it can do anything else, such as a write that its messages promise.
    pub(super) is_crash: bool,
}

impl Cut {
    /// Nobody in a majority of this size gets the messages that follow this write.
    pub(super) fn full(size: usize, senders: Senders, steps: u64) -> Self {
        let trigger = Trigger::new(Counted::Writes, senders, steps);
        Self { trigger, missed: size - 1, has_old_messages: false, is_crash: false }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Series {
    /// It goes on with whatever the earlier ones have left unfinished.
    Chain,
    /// It is fresh. Otherwise, servers that decide one thing at a time would always be interrupted while they
    /// repeat an old decision.
    Contest,
    /// It shows what the others know of a contest's result.
    Witness,
    /// A contest in which the first driver misses its replies, and the server that has sent one takes over.
    Desertion,
    /// That driver returns, and gets the replies in the middle of its next attempt.
    Comeback,
}

/// Whether the last driver of a series changes its majority between two broadcasts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Handover {
    None,
    Due,
    Begun,
}

#[derive(Clone)]
pub(super) struct Planner {
    permissions: Permissions,
    /// The size of a majority.
    size: usize,
    series: Option<Series>,
    cuts_left: u64,
    /// The cut of all rounds in this series, if they have the same.
    usual_cut: Option<Cut>,
    handover: Handover,
    reset_percent: u64,
    restart_percent: u64,
}

impl Planner {
    pub(super) fn new(permissions: Permissions, size: usize) -> Self {
        let (reset_percent, restart_percent) = (0, 0);
        Self {
            permissions,
            size,
            series: None,
            cuts_left: 0,
            usual_cut: None,
            handover: Handover::None,
            reset_percent,
            restart_percent,
        }
    }

    pub(super) fn next_round(&mut self, last: Ending, rng: &mut Rng) -> Round {
        let (is_first, begins) = (self.series.is_none(), last == Ending::Answered);
        let series = self.series.filter(|_| !begins).unwrap_or_else(|| self.begin_series(rng));
        let mut round = Round {
            is_fresh: begins && !is_first && matches!(series, Series::Contest | Series::Desertion),
            has_request: true,
            reset_percent: self.reset_percent,
            restart_percent: self.restart_percent,
            ..Round::default()
        };
        let continue_percent = match series {
            Series::Chain if begins && !is_first => 12,
            Series::Chain | Series::Contest | Series::Witness if !begins => 15,
            _ => 0,
        };
        if self.handover == Handover::Begun {
            self.handover = Handover::None;
            round.driver = Driver::Same;
        } else if chance(continue_percent, rng) {
            // The driver has been elected, so its next step matters.
            let cut = (begins || chance(30, rng)).then(|| self.draw_cut(rng));
            round.cut = cut.map(|cut| Cut { trigger: Trigger { steps: 1, ..cut.trigger }, ..cut });
            (round.driver, round.has_request) = (Driver::Same, begins || chance(40, rng));
        } else if self.cuts_left > 0 {
            self.cuts_left -= 1;
            round.cut = Some(self.usual_cut.unwrap_or_else(|| self.draw_cut(rng)));
            // Without a request, a new leader works only on what earlier rounds have left.
            round.has_request = begins || !chance(8, rng);
        } else if self.handover == Handover::Due {
            self.handover = Handover::Begun;
            round.cut = Some(Cut::full(self.size, Senders::Leader, 1));
        } else if series == Series::Desertion || (series == Series::Contest && chance(45, rng)) {
            round.driver = Driver::Partner;
        } else if series == Series::Comeback {
            round.driver = Driver::Rival;
            round.echo = Some(draw_echo(Counted::Writes, 0..=2, rng));
        } else if series == Series::Witness && chance(40, rng) {
            round.driver = Driver::Rival;
        } else if chance(20, rng) {
            round.echo = Some(draw_echo(Counted::Messages, 0..=3, rng));
        }
        round
    }

    fn begin_series(&mut self, rng: &mut Rng) -> Series {
        let series = match (self.series, rng.below(100)) {
            (Some(Series::Contest), _) => Series::Witness,
            (Some(Series::Desertion), _) => Series::Comeback,
            (_, 0..30) => Series::Chain,
            (_, 30..45) => Series::Desertion,
            _ => Series::Contest,
        };
        self.series = Some(series);
        if !matches!(series, Series::Witness | Series::Comeback) {
            self.reset_percent = if self.permissions.resets && chance(30, rng) { 70 } else { 0 };
            self.restart_percent = if self.permissions.restarts && chance(30, rng) { 45 } else { 0 };
        }
        (self.cuts_left, self.usual_cut) = match series {
            Series::Chain => (rng.between(1..=7), None),
            Series::Contest => {
                ([1, 1, 2, 2, 2, 3][rng.index(6)], chance(70, rng).then(|| self.draw_cut(rng)))
            }
            Series::Witness => (u64::from(chance(25, rng)), None),
            Series::Desertion => (1, Some(Cut::full(self.size, Senders::Followers, rng.between(1..=2)))),
            Series::Comeback => (0, None),
        };
        let has_handover = series == Series::Contest && chance(if self.size == 2 { 25 } else { 50 }, rng);
        self.handover = if has_handover { Handover::Due } else { Handover::None };
        if has_handover {
            // In a larger cluster, both of the driver's majorities can leave out an earlier leader.
            self.cuts_left = u64::from(chance(if self.size == 2 { 30 } else { 85 }, rng));
            self.usual_cut = Some(Cut::full(self.size, Senders::Leader, rng.below(2)));
        }
        series
    }

    /// No way of counting steps suits every design, so it is drawn too.
    fn draw_cut(&self, rng: &mut Rng) -> Cut {
        if self.restart_percent > 0 && chance(40, rng) {
            let senders = if chance(60, rng) { Senders::Followers } else { Senders::Leader };
            let trigger = Trigger::new(Counted::Messages, senders, rng.between(1..=3));
            return Cut { trigger, missed: 0, has_old_messages: false, is_crash: true };
        }
        let is_pair = self.size == 2;
        let (counted, senders, steps) = match (rng.below(100), is_pair) {
            (0..18, _) => (Counted::Writes, Senders::Leader, 0..=0),
            (18..50, _) => (Counted::Writes, Senders::Leader, 1..=1),
            (50..60, _) => (Counted::Writes, Senders::Leader, 2..=2),
            (60..72, _) => (Counted::Writes, Senders::All, 1..=3),
            (72..88, false) => (Counted::Broadcasts, Senders::All, 1..=2),
            (72..80, true) => (Counted::Messages, Senders::All, 1..=5),
            _ => (Counted::Messages, Senders::Leader, 1..=2),
        };
        let missed = match rng.below(100) {
            roll if is_pair => usize::from(roll < 70),
            0..30 => self.size - 1,
            30..82 => 1,
            _ => 0,
        };
        let has_old_messages = chance(if self.series == Some(Series::Chain) { 35 } else { 15 }, rng);
        // A leader whose first attempt is refused sends the same classes again.
        let counts_repeats = matches!(counted, Counted::Writes) && chance(25, rng);
        Cut {
            trigger: Trigger { counts_repeats, ..Trigger::new(counted, senders, rng.between(steps)) },
            missed,
            has_old_messages,
            is_crash: false,
        }
    }
}

fn draw_echo(counted: Counted, steps: RangeInclusive<u64>, rng: &mut Rng) -> Trigger {
    Trigger { counts_repeats: true, ..Trigger::new(counted, Senders::Leader, rng.between(steps)) }
}
