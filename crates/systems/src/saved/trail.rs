//! What the hosts of a run have done lately, in terms that most edits of a program leave unchanged.

use std::collections::VecDeque;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_engine::DiskUse;

use super::trigger::{Match, Watch};
use crate::faults::Fault;
use crate::hosts;

/// A kind of message, of use of the disk, or of assertion.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Step {
    /// One of [`VERBS`], followed by the words of the message or of the file's name.
    pub(super) text: String,
    /// The length, rounded down to a power of two.
    pub(super) bytes: u64,
}

#[derive(Default)]
pub(crate) struct Trail {
    recent: SortedMap<u32, VecDeque<Sighting>>,
    counts: SortedMap<Step, u64>,
    /// The number of different steps in each [family](Step::family).
    kinds: SortedMap<String, u64>,
    total: u64,
    /// The latest faults that have begun.
    pub(super) faults: VecDeque<Onset>,
    /// The triggers of an attempt, by the numbers of their saved faults.
    watches: SortedMap<u64, Watch>,
    /// The numbers of the saved faults that have followed their triggers.
    pub(crate) fired: SortedSet<u64>,
}

#[derive(Clone)]
pub(super) struct Sighting {
    pub(super) at: Time,
    pub(super) step: Step,
    /// How many such steps all hosts have taken, with this one.
    pub(super) ordinal: u64,
}

/// The beginning of a fault.
pub(super) struct Onset {
    pub(super) at: Time,
    pub(super) fault: Fault,
    /// The latest steps of each host that it concerns.
    pub(super) steps: Vec<(u32, VecDeque<Sighting>)>,
}

impl Step {
    /// Numbers are left out, and so are words with digits inside, which are mostly identifiers.
    fn new(verb: &str, data: &[u8], bytes: u64) -> Self {
        // The letters in compressed or encrypted data are chance, as are short words in other binary data.
        let is_binary = data.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
        let is_noise = is_binary && 4 * data.iter().filter(|byte| !byte.is_ascii()).count() > data.len();
        let (data, mut words) = (if is_noise { &[] } else { data }, Vec::new());
        for (place, token) in data.split(|byte| !byte.is_ascii_alphanumeric()).enumerate() {
            let (word, rest) = token.split_at(token.iter().take_while(|it| it.is_ascii_alphabetic()).count());
            let shortest = match place {
                _ if is_binary => 3,
                // Many protocols begin with a letter for the message's type.
                0 => 1,
                _ => 2 + usize::from(!rest.is_empty()),
            };
            if (shortest..=WORD_BYTES_MAX).contains(&word.len())
                && rest.iter().all(u8::is_ascii_digit)
                && !words.contains(&word)
            {
                words.push(word);
            }
        }
        words.truncate(WORDS_MAX);
        words.insert(0, verb.as_bytes());
        Self::rounded(String::from_utf8_lossy(&words.join(&b' ')).into_owned(), bytes)
    }

    pub(super) fn rounded(text: String, bytes: u64) -> Self {
        Self { text, bytes: bytes.checked_ilog2().map_or(0, |log| 1 << log) }
    }

    pub(super) fn verb(&self) -> &str {
        self.text.split(' ').next().unwrap_or_default()
    }

    /// The verb and the first word.
    fn family(&self) -> &str {
        self.text.match_indices(' ').nth(1).map_or(&self.text, |(end, _)| &self.text[..end])
    }
}

impl Trail {
    pub(super) fn watching(watches: SortedMap<u64, Watch>) -> Self {
        Self { watches, ..Self::default() }
    }

    /// Returns whether a trigger has fired. A message counts for its receiver while it is still on the wire.
    pub(crate) fn note_activity(
        &mut self,
        at: Time,
        host: u32,
        messages: &[(u32, Vec<u8>)],
        disk_use: Option<&DiskUse>,
    ) -> bool {
        let mut sent = SortedSet::new();
        for (receiver, data) in messages {
            sent.insert(Step::new("send", data, data.len() as u64));
            self.note(at, *receiver, Step::new("receive", data, data.len() as u64));
        }
        for step in sent.into_iter().chain(disk_use.map(|it| Step::new(it.verb, &it.name, it.bytes))) {
            self.note(at, host, step);
        }
        self.has_match()
    }

    /// Returns whether a trigger has fired.
    pub(crate) fn note_assertion(&mut self, at: Time, host: u32, name: &str) -> bool {
        self.note(at, host, Step::new("assert", name.as_bytes(), 0));
        self.has_match()
    }

    pub(crate) fn note_fault(&mut self, at: Time, fault: &Fault) {
        let concerned: SortedSet<_> = if fault.kind.cuts_links() {
            fault.cuts.iter().flat_map(|&(from, to)| [from, to]).filter(|&it| hosts::is_server(it)).collect()
        } else {
            fault.victims.iter().copied().collect()
        };
        let steps = concerned.into_iter().filter_map(|host| Some((host, self.recent.get(&host)?.clone())));
        self.faults.push_back(Onset { at, fault: fault.clone(), steps: steps.collect() });
        self.faults.drain(..self.faults.len().saturating_sub(FAULTS_MAX));
    }

    /// Lets the trigger of a saved fault fire on these hosts, from a step with this ordinal on.
    pub(crate) fn arm(&mut self, number: u64, hosts: Vec<u32>, ordinal: u64) {
        self.watches.get_mut(&number).expect("each trigger is watched").arm(hosts, ordinal);
    }

    pub(crate) fn has_match(&self) -> bool {
        self.watches.values().any(Watch::has_match)
    }

    pub(crate) fn disarm(&mut self, number: u64) -> Option<Match> {
        self.watches.get_mut(&number)?.disarm()
    }

    /// One in so many steps of the run was such a step. Random words make every message unique, but not rare.
    pub(super) fn rarity(&self, step: &Step) -> u64 {
        let relatives = self.kinds.get(step.family()).map_or(0, |kinds| kinds / 2);
        (self.total / relatives.max(*self.counts.get(step).unwrap_or(&1))).max(1)
    }

    fn note(&mut self, at: Time, host: u32, step: Step) {
        self.total += 1;
        let ordinal = self.counts.get(&step).unwrap_or(&0) + 1;
        if ordinal > 1 || self.counts.len() < KINDS_MAX {
            self.counts.insert(step.clone(), ordinal);
            *self.kinds.entry(step.family().to_owned()).or_default() += u64::from(ordinal == 1);
        }
        let rarity = self.rarity(&step);
        for watch in self.watches.values_mut() {
            watch.observe(host, &step, ordinal, rarity);
        }
        let recent = self.recent.entry(host).or_default();
        recent.push_back(Sighting { at, step, ordinal });
        recent.drain(..recent.len().saturating_sub(STEPS_MAX));
    }
}

pub(super) const VERBS: [&str; 9] =
    ["send", "receive", "write", "truncate", "sync", "rename", "delete", "change", "assert"];
/// The most steps of a trigger, and the most faults of a saved failure beside skewed clocks.
pub(super) const STEPS_MAX: usize = 10;
pub(super) const FAULTS_MAX: usize = 24;
const WORDS_MAX: usize = 8;
const WORD_BYTES_MAX: usize = 24;
const KINDS_MAX: usize = 10_000;
