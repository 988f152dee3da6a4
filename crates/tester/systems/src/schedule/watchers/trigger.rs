//! Recognises the steps that a saved fault has followed, in a program that may have changed since.
//!
//! Each host's steps are aligned with the saved ones, as in approximate string matching. That gives each
//! moment a score from 0 to 1, in which rare and late steps weigh most. An edit lowers the best possible
//! score by an unknown amount. So a trigger fires at a high score, or when the best score so far recurs.

use std::time::Duration;

use ovid_agent::sorted::SortedMap;

use super::label::Label;

#[derive(Clone)]
pub(crate) struct Trigger {
    pub(crate) host: u32,
    /// Oldest first, each with its [rarity](super::trail::Trail::rarity). There is at least one.
    pub(crate) steps: Vec<(Label, u64)>,
    /// That of the last step.
    pub(crate) ordinal: u64,
    /// From the last step to the fault.
    pub(crate) delay: Duration,
}

/// How closely an attempt follows its triggers.
#[derive(Clone, Copy)]
pub(crate) struct Tolerance {
    /// A score that fires the first time that it is seen.
    pub(crate) sufficient: f64,
    /// Whether that also takes a step like the trigger's last.
    pub(crate) needs_last_step: bool,
    /// Whether only the last step itself fires, as long as the program still takes any of the saved steps.
    /// Otherwise a similar step that an edit has inserted before it would always fire first.
    pub(crate) is_literal: bool,
    /// How much each near miss lowers the required score, since the best one may have been a coincidence.
    pub(crate) relaxation: f64,
    /// The number of last steps to leave out, so that the fault comes earlier.
    pub(crate) omitted: usize,
    /// Whether rare steps matter. They may have nothing to do with the failure.
    pub(crate) weighs_rarity: bool,
}

/// The state of one trigger in a run.
pub(crate) struct Watch {
    steps: Vec<Wanted>,
    tolerance: Tolerance,
    /// For each host that can take the role.
    alignments: SortedMap<u32, Alignment>,
    has_seen_known_step: bool,
    best: f64,
    slack: f64,
    /// The hosts on which it may fire now, and the least ordinal of its last step.
    armed: (Vec<u32>, u64),
    found: Option<Match>,
}

pub(crate) struct Match {
    pub(crate) host: u32,
    /// Whether the host has just taken one of the trigger's rarest steps. Otherwise it may not have reached
    /// the work that the fault is meant to interrupt.
    pub(crate) has_key: bool,
}

struct Wanted {
    step: Label,
    rarity: u64,
    weight: f64,
    is_key: bool,
}

#[derive(Clone)]
struct Alignment {
    /// The score of each prefix of the trigger, from the empty one on.
    scores: Vec<f64>,
    /// For how many more steps the latest key counts.
    key_life: usize,
}

impl Trigger {
    /// The last of its rarest steps.
    pub(crate) fn key(&self) -> &(Label, u64) {
        self.steps.iter().max_by_key(|(_, rarity)| rarity).expect("a trigger has a step")
    }
}

impl Watch {
    pub(crate) fn new(trigger: &Trigger, hosts: &[u32], tolerance: Tolerance) -> Self {
        let kept = &trigger.steps[..trigger.steps.len().saturating_sub(tolerance.omitted).max(1)];
        let mut recency = 1.0;
        let wanted = |(step, rarity): &(Label, u64)| {
            recency /= AGING;
            let weight = recency * if tolerance.weighs_rarity { real(*rarity).sqrt() } else { 1.0 };
            Wanted {
                step: step.clone(),
                rarity: *rarity,
                weight,
                is_key: *rarity >= trigger.key().1 / KEY_RANGE,
            }
        };
        let mut steps: Vec<_> = kept.iter().map(wanted).collect();
        let total: f64 = steps.iter().map(|it| it.weight).sum();
        for step in &mut steps {
            step.weight /= total;
        }
        let empty = Alignment { scores: vec![0.0; steps.len() + 1], key_life: 0 };
        let alignments = hosts.iter().map(|&host| (host, empty.clone())).collect();
        Self {
            steps,
            tolerance,
            alignments,
            has_seen_known_step: false,
            best: 0.0,
            slack: 0.0,
            armed: (Vec::new(), 0),
            found: None,
        }
    }

    pub(crate) fn arm(&mut self, hosts: Vec<u32>, ordinal: u64) {
        self.armed = (hosts, ordinal);
        self.slack = NOISE;
    }

    pub(crate) fn has_match(&self) -> bool {
        self.found.is_some()
    }

    pub(crate) fn disarm(&mut self) -> Option<Match> {
        self.armed.0.clear();
        self.found.take()
    }

    pub(crate) fn observe(&mut self, host: u32, step: &Label, ordinal: u64, rarity: u64) {
        let Some(Alignment { scores, key_life }) = self.alignments.get_mut(&host) else { return };
        let is_known = self.steps.iter().any(|it| it.step.text == step.text);
        self.has_seen_known_step |= is_known;
        *key_life = key_life.saturating_sub(1);
        let (mut diagonal, mut similarity) = (0.0, 0.0);
        for (place, wanted) in self.steps.iter().enumerate() {
            similarity = wanted.similarity(step, rarity, is_known);
            if wanted.is_key && similarity >= SUBSTITUTE_MIN {
                *key_life = KEY_LIFE;
            }
            let matched = diagonal * (GAP + (1.0 - GAP) * similarity) + wanted.weight * similarity;
            diagonal = scores[place + 1];
            scores[place + 1] = matched.max(GAP * diagonal.max(scores[place]));
        }
        let (score, has_key) = (scores[self.steps.len()], *key_life > 0);
        let needs_key = self.tolerance.weighs_rarity && self.steps.iter().any(|it| it.is_key);
        let is_last = self.steps.last().is_some_and(|it| it.step.text == step.text);
        // The saved occurrence has the saved data, however many steps an edit has put before it.
        if self.tolerance.is_literal && is_last && ordinal == self.armed.1 && self.armed.0.contains(&host) {
            self.found.get_or_insert(Match { host, has_key });
        }
        if score < SCORE_MIN || needs_key && !has_key {
            return;
        }
        if self.tolerance.is_literal && self.has_seen_known_step && !is_last {
            return;
        }
        // The score may still be rising.
        let is_record = score > self.best + NOISE;
        self.best = self.best.max(score);
        if self.found.is_some() || !self.armed.0.contains(&host) || ordinal < self.armed.1 {
            return;
        }
        let is_sufficient = score >= self.tolerance.sufficient
            && (similarity >= SUBSTITUTE_MIN || !self.tolerance.needs_last_step);
        if score >= self.best - self.slack && (!is_record || is_sufficient) {
            self.found = Some(Match { host, has_key });
        }
        self.slack += self.tolerance.relaxation;
    }
}

impl Wanted {
    /// A step with other words may be this one under a new name, if it is about as rare and the trigger does
    /// not know it as another.
    fn similarity(&self, step: &Label, rarity: u64, is_known: bool) -> f64 {
        let size = if step.bytes == self.step.bytes { 1.0 } else { 0.7 };
        if step.text == self.step.text {
            return size;
        } else if step.verb() != self.step.verb() {
            return 0.0;
        }
        let [own, other] = [&self.step, step].map(|it| it.text.split(' ').skip(1));
        let shared = own.clone().filter(|&word| other.clone().any(|it| it == word)).count();
        let overlap = ratio(shared as u64, own.count().max(other.count()) as u64);
        let closeness = if is_known { 0.0 } else { (2.0 * ratio(rarity, self.rarity)).min(1.0) };
        0.1 * size + 0.3 * overlap + 0.5 * closeness
    }
}

pub(crate) fn real(count: u64) -> f64 {
    u32::try_from(count).unwrap_or(u32::MAX).into()
}

/// The smaller number divided by the larger.
fn ratio(one: u64, other: u64) -> f64 {
    real(one.min(other)) / real(one.max(other).max(1))
}

/// The factor for the weight of the step before, and for the score at an extra or a missing step.
const AGING: f64 = 0.8;
const GAP: f64 = 0.88;
const SCORE_MIN: f64 = 0.2;
/// Scores that are this close count as equal.
const NOISE: f64 = 0.015;
/// A *key* is a step that is at most so many times as common as the rarest.
const KEY_RANGE: u64 = 3;
const KEY_LIFE: usize = 24;
/// The similarity from which a step can replace a key.
const SUBSTITUTE_MIN: f64 = 0.5;

#[cfg(test)]
mod tests {
    use super::*;

    fn step(text: &str) -> Label {
        Label::rounded(text.to_owned(), 32)
    }

    fn watch(is_literal: bool, sufficient: f64) -> Watch {
        let saved = ["receive cancel order", "send update stock"].map(|text| (step(text), 100));
        let trigger = Trigger { host: 1, steps: saved.into(), ordinal: 1, delay: Duration::ZERO };
        let tolerance = Tolerance {
            sufficient,
            needs_last_step: true,
            is_literal,
            relaxation: 0.0,
            omitted: 0,
            weighs_rarity: true,
        };
        Watch::new(&trigger, &[1], tolerance)
    }

    fn firing_step<'a>(is_literal: bool, steps: &[&'a str]) -> Option<&'a str> {
        let mut watch = watch(is_literal, 0.55);
        watch.arm(vec![1], 0);
        steps.iter().copied().find(|text| {
            watch.observe(1, &step(text), 1, 100);
            watch.has_match()
        })
    }

    #[test]
    fn a_literal_trigger_waits_past_an_inserted_request() {
        let steps = ["receive cancel order", "send read stock", "receive count", "send update stock"];
        assert_eq!(firing_step(false, &steps), Some("send read stock"));
        assert_eq!(firing_step(true, &steps), Some("send update stock"));
    }

    #[test]
    fn the_saved_occurrence_fires_whatever_precedes_it() {
        let mut watch = watch(true, 0.9);
        watch.arm(vec![1], 2);
        watch.observe(1, &step("receive cancel order"), 1, 100);
        for ordinal in [1, 2] {
            watch.observe(1, &step("send update stock"), ordinal, 100);
            assert_eq!(watch.has_match(), ordinal == 2);
        }
    }

    #[test]
    fn a_literal_trigger_still_fires_if_all_steps_have_new_names() {
        assert_eq!(firing_step(true, &["receive undo order", "send set stock"]), Some("send set stock"));
    }
}
