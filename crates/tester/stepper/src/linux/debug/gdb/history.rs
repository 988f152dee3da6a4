//! The past of one program: snapshots of its host, and all inputs since the oldest of them.
//!
//! Snapshots are dense near the moment that was last executed, and sparse far from it. When the inputs reach
//! their limit, the oldest part of the past is forgotten. An [`Effect`] makes it forget all of the past.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use ovid_sorted::SortedMap;

use super::answers::{Answers, Tape, hash};
use super::driver::{self, Outcome, real_now};
use super::file_uses::Effect;
use super::position::{Event, Position};
use super::stretch_number;
use crate::linux::Stepper;
use crate::net::Network;
use crate::{Error, Files, Purpose, Step};

pub(super) struct History {
    tape: Rc<Tape>,
    inputs: VecDeque<Input>,
    /// The number of the oldest input.
    first: usize,
    input_bytes: u64,
    has_overflowed: bool,
    /// By the number of the input that follows them.
    snapshots: SortedMap<usize, Snapshot>,
    /// How long a program runs between two snapshots.
    interval: Duration,
    /// Why the latest attempt at a snapshot has failed.
    refusal: Option<io::Error>,
    /// The latest one, or else the first that lasts.
    effect: Option<Effect>,
}

/// A copy of the program in its past.
pub(super) struct Replay {
    pub(super) stepper: Stepper,
    tape: Rc<Tape>,
    /// The number of the input that is next or in progress.
    input: usize,
    is_in_step: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Halted,
    BetweenSteps,
}

struct Input {
    action: Action,
    answers: Rc<Answers>,
}

enum Action {
    Change(Box<dyn Fn(&mut Stepper)>),
    /// The present step has no summary yet.
    Step {
        now_ns: u64,
        summary: Option<u64>,
    },
}

struct Snapshot {
    frozen: Stepper,
    bytes: u64,
}

impl History {
    /// Also gives the program its tap.
    pub(super) fn begin(live: &mut Stepper) -> Self {
        let tape = Rc::new(Tape::recording(live.kernel.net.network.clone()));
        live.kernel.net.intercept(Box::new(Rc::clone(&tape)));
        driver::add_tap(live, &tape);
        Self {
            tape,
            inputs: VecDeque::new(),
            first: 0,
            input_bytes: 0,
            has_overflowed: false,
            snapshots: SortedMap::new(),
            interval: Duration::ZERO,
            refusal: None,
            effect: None,
        }
    }

    pub(super) fn change<T>(
        &mut self,
        live: &mut Stepper,
        change: impl Fn(&mut Stepper) -> T + 'static,
    ) -> T {
        let answers = Rc::<Answers>::default();
        self.tape.load(Some(&answers));
        let queued_bytes = live.kernel.streams.queued_input_bytes();
        let result = change(live);
        self.note_effect(live);
        answers
            .bytes
            .update(|it| it + live.kernel.streams.queued_input_bytes().saturating_sub(queued_bytes) as u64);
        let action = Action::Change(Box::new(move |copy| drop(change(copy))));
        self.inputs.push_back(Input { action, answers });
        self.end_input();
        result
    }

    /// Call this between two steps.
    pub(super) fn consider_saving_present(&mut self, live: &mut Stepper) {
        if !self.has_lasting_effect() {
            self.consider_saving(live, self.first + self.inputs.len());
        }
    }

    /// Call this whenever the program has run.
    pub(super) fn note_effect(&mut self, live: &mut Stepper) {
        if let Some(effect) = live.tap_mut().effect.take().filter(|_| !self.has_lasting_effect()) {
            self.effect = Some(effect);
            self.snapshots.clear();
            self.refusal = None;
            self.interval = Duration::ZERO;
        }
    }

    /// Why a part of the past is missing, if one is.
    pub(super) fn why_forgotten(&self) -> Option<String> {
        let is_too_long = self.has_overflowed.then(|| "its inputs have exceeded 256 MiB".to_owned());
        self.effect.as_ref().map(Effect::describe).or(is_too_long)
    }

    pub(super) fn begin_step(&mut self, live: &mut Stepper, now_ns: u64) {
        let answers = Rc::default();
        self.tape.load(Some(&answers));
        self.inputs.push_back(Input { action: Action::Step { now_ns, summary: None }, answers });
        live.begin_step(now_ns);
    }

    pub(super) fn end_step(&mut self, live: &Stepper, result: &Result<Step, Error>) {
        let Some(Input { action: Action::Step { summary, .. }, .. }) = self.inputs.back_mut() else {
            unreachable!("a step has begun")
        };
        *summary = result.as_ref().ok().map(|step| summarize(live, step));
        self.end_input();
    }

    /// A copy from the latest snapshot that is not after a position, if the past reaches back that far.
    pub(super) fn replay_towards(&mut self, goal: &Position) -> io::Result<Option<Replay>> {
        if self.snapshots.is_empty()
            && let Some(why) = self.refusal.as_ref().map(ToString::to_string).or_else(|| self.why_forgotten())
        {
            return Err(io::Error::other(format!("the server cannot be copied, because {why}")));
        }
        let end = goal.stretch.saturating_add((goal.event() == Some(Event::TurnEnd)).into());
        let Some((&input, Snapshot { frozen, .. })) =
            self.snapshots.iter_mut().rfind(|(_, it)| stretch_number(&it.frozen.kernel) < end)
        else {
            return Ok(None);
        };
        let files = frozen.kernel.storage.files.restore()?;
        let (mut stepper, tape) = copy(frozen, Purpose::Restoring, files)?;
        driver::add_tap(&mut stepper, &tape);
        Ok(Some(Replay { stepper, tape, input, is_in_step: false }))
    }

    /// Runs a copy to its next halt or the end of an input. A cursor must keep it from passing the present.
    pub(super) fn advance(&mut self, replay: &mut Replay) -> io::Result<Progress> {
        let Replay { stepper, tape, input, is_in_step } = replay;
        if !*is_in_step {
            if driver::halts_between_turns(stepper) {
                return Ok(Progress::Halted);
            }
            self.consider_saving(stepper, *input);
        }
        let Input { action, answers } = self.inputs.get(*input - self.first).ok_or_else(divergence)?;
        if !*is_in_step {
            tape.load(Some(answers));
        }
        match action {
            Action::Change(change) => {
                change(stepper);
                check_replay(stepper)?;
            }
            &Action::Step { now_ns, summary } => {
                if !std::mem::replace(is_in_step, true) {
                    stepper.begin_step(now_ns);
                }
                let outcome = driver::proceed(stepper);
                check_replay(stepper)?;
                match outcome {
                    Outcome::Halted => return Ok(Progress::Halted),
                    Outcome::Finished(result) => {
                        if summary != Some(summarize(stepper, &result.map_err(io::Error::other)?)) {
                            return Err(divergence());
                        }
                    }
                }
            }
        }
        tape.load(None);
        *is_in_step = false;
        *input += 1;
        Ok(Progress::BetweenSteps)
    }

    fn has_lasting_effect(&self) -> bool {
        self.effect.as_ref().is_some_and(Effect::is_lasting)
    }

    fn end_input(&mut self) {
        self.tape.load(None);
        self.input_bytes += self.inputs.back().map_or(0, Input::bytes);
        self.has_overflowed |= self.input_bytes > INPUT_BYTES_MAX;
        while self.input_bytes > INPUT_BYTES_MAX || !self.snapshots.contains_key(&self.first) {
            let Some(oldest) = self.inputs.pop_front() else { break };
            self.snapshots.remove(&self.first);
            self.input_bytes -= oldest.bytes();
            self.first += 1;
        }
    }

    fn consider_saving(&mut self, stepper: &mut Stepper, input: usize) {
        if stepper.tap().work < self.interval {
            return;
        }
        stepper.tap_mut().work = Duration::ZERO;
        let began = real_now();
        match Snapshot::of(stepper) {
            Ok(snapshot) => drop(self.snapshots.insert(input, snapshot)),
            Err(error) => self.refusal = Some(error),
        }
        self.interval = INTERVAL_MIN.max(began.elapsed() * WORK_PER_SNAPSHOT);
        while self.snapshots.len() > SNAPSHOTS_MAX
            || self.snapshots.values().map(|it| it.bytes).sum::<u64>() > 2 * SNAPSHOT_BYTES_MAX
        {
            let inputs: Vec<_> = self.snapshots.keys().copied().collect();
            self.snapshots.remove(&least_useful(&inputs, input));
        }
    }
}

impl Input {
    fn bytes(&self) -> u64 {
        INPUT_BYTES + self.answers.bytes.get()
    }
}

impl Snapshot {
    fn of(stepper: &mut Stepper) -> io::Result<Self> {
        let mut room_bytes = Cell::new(SNAPSHOT_BYTES_MAX);
        let files = stepper.kernel.storage.files.save(room_bytes.get_mut());
        match files.and_then(|files| copy(stepper, Purpose::Saving(&room_bytes), files)) {
            Ok((frozen, _)) => Ok(Self { frozen, bytes: SNAPSHOT_BYTES_MAX - room_bytes.get() }),
            Err(error)
                if matches!(error.kind(), io::ErrorKind::QuotaExceeded | io::ErrorKind::OutOfMemory) =>
            {
                Err(io::Error::other("it has more than 1 GiB of memory and changed files"))
            }
            Err(error) => Err(error),
        }
    }
}

pub(super) fn divergence() -> io::Error {
    io::Error::other(
        "its replay differs from the run. Files that others change can cause that, and so can a long loop \
         without system calls",
    )
}

fn copy(original: &mut Stepper, purpose: Purpose<'_>, files: Files) -> io::Result<(Stepper, Rc<Tape>)> {
    let tape = Rc::<Tape>::default();
    let network =
        original.kernel.net.network.is_some().then(|| Box::new(Rc::clone(&tape)) as Box<dyn Network>);
    Ok((original.duplicate(purpose, files, network)?, tape))
}

fn check_replay(copy: &Stepper) -> io::Result<()> {
    let tape = &copy.tap().tape;
    // Such a thread's variables differ in each replay, even if nothing else does.
    if copy.kernel.tasks.values().any(|task| task.spin.is_some_and(|spin| spin.slices > 0)) {
        tape.diverge(|| "the real clock has preempted a long loop without system calls".to_owned());
    }
    match tape.difference.get() {
        Some(how) => Err(io::Error::other(format!("its replay differs from the run: {how}"))),
        None => Ok(()),
    }
}

/// What a step's replay must have in common with it.
fn summarize(stepper: &Stepper, step: &Step) -> u64 {
    let output: Vec<_> = step.output.iter().map(|it| &it.bytes).collect();
    hash((stretch_number(&stepper.kernel), step.now_ns, step.deadline_ns, step.digest, output))
}

/// The snapshot that leaves the smallest gap for its distance from `focus`. The outer two always stay.
fn least_useful(inputs: &[usize], focus: usize) -> usize {
    let gap = |three: &&[usize]| 1000 * (three[2] - three[0]) / (1 + three[1].abs_diff(focus));
    inputs.windows(3).min_by_key(gap).expect("any two snapshots fit")[1]
}

const INPUT_BYTES: u64 = 400;
const INPUT_BYTES_MAX: u64 = 256 << 20;
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;
const SNAPSHOTS_MAX: usize = 16;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
/// The program runs this many times longer than its snapshots take.
const WORK_PER_SNAPSHOT: u32 = 3;
