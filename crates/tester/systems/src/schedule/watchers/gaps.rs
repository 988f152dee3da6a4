//! Lists the gaps of a run, and recognises those at which it must inject a fault.
//!
//! A [gap](super::calls) is of one *kind* with those that have the same role of host, the same next call, and
//! the same previous call or request. These are [labels](Label), so a kind outlasts most edits elsewhere, and
//! all requests of one type have the same few kinds of gaps. While a fault is in effect, the gaps are of
//! other kinds.
//!
//! **Invariant.** Up to a wanted gap, a run makes the same calls of the journal as the run that has listed
//! it.

use std::collections::VecDeque;
use std::sync::Arc;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_cluster::{Action, Kind, Step, hosts};
use ovid_engine::hash;
use ovid_trace::redaction::Redaction;

use super::calls::{Call, What};
use super::label::Label;
use super::roles::{name_of, role_of};
use crate::file::System;

pub(crate) struct Survey {
    began: Time,
    seed: u64,
    redaction: Redaction,
    /// The [role](role_of) and the [name](name_of) of each host.
    hosts: SortedMap<u32, (u64, u64)>,
    /// An id must not depend on the order of the kinds in the source.
    fault_names: SortedMap<Kind, String>,
    may_crash: Vec<u32>,
    may_lose_power: bool,
    /// By a hash of their unredacted labels, since redacting each message would be slow.
    calls: SortedMap<u64, Arc<CallKind>>,
    histories: SortedMap<u32, History>,
    /// The links on which the first message was sent. Those in the other direction carry replies.
    requests: SortedSet<(u32, u32)>,
    /// Those after the last wanted one.
    pub(crate) gaps: Gaps,
    /// How many of them occur during a fault.
    overlapping: usize,
    wanted: VecDeque<WantedGap>,
    /// Until its fault has begun.
    pub(crate) reached: Option<(GapKind, Moment)>,
}

/// The first gap of one kind from some time on. Shrinking moves the gaps, so the time is not exact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WantedGap {
    /// From the start of the load.
    pub(crate) from_ns: u64,
    /// Without one, any gap of a server that may crash will do.
    pub(crate) id: Option<u32>,
}

pub(crate) type Gaps = SortedMap<u32, Occurrences>;

#[derive(Clone)]
pub(crate) struct GapKind {
    pub(crate) id: u32,
    pub(crate) role: u64,
    pub(crate) previous: Arc<CallKind>,
    pub(crate) next: Arc<CallKind>,
    /// Whether the host has writes from before a kill that are not synced yet. A program that finds data at
    /// its start tends to take it for durable.
    pub(crate) follows_kill: bool,
    /// The fault that is in effect, and the id that the gap would have without that.
    pub(crate) during: Option<(Kind, u32)>,
}

pub(crate) struct CallKind {
    pub(crate) label: Label,
    /// The first host with which such a message was exchanged.
    pub(crate) peer: Option<u32>,
    /// Hashes of the peer's role with the whole label, with its first word, and with its verb.
    id: u64,
    pub(crate) family: u64,
    pub(crate) class: u64,
}

#[derive(Clone)]
pub(crate) struct Occurrences {
    pub(crate) gap: GapKind,
    pub(crate) count: u64,
    /// For each context, a random one of the odd occurrences and of the even ones.
    samples: SortedMap<(u64, u64), (u64, Moment)>,
}

/// One occurrence of a gap.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    /// From the start of the load.
    pub(crate) at_ns: u64,
    pub(crate) host: u32,
    /// Set if the next call is a message.
    pub(crate) receiver: Option<u32>,
    /// How many messages of the host's step come after the gap.
    pub(crate) withheld: usize,
    /// A hash of what its name leaves out, such as earlier calls and replies. It may mean other code.
    pub(crate) context: u64,
    /// A hash of the next call and of how far the host's work on its disk has come. It is coarser than the
    /// gap, which also tells apart the orders in which threads take turns.
    pub(crate) stage: u64,
}

/// What a host has done since it started.
#[derive(Default)]
struct History {
    previous: Option<Arc<CallKind>>,
    earlier_family: u64,
    reply_family: u64,
    /// Its uses of the disk since its last message, and the length of the last.
    depth: u32,
    bytes: u64,
    last_call: Time,
    /// The names of the files that it has written and not synced, each with whether it was killed since.
    unsynced: SortedMap<u64, bool>,
    /// The file whose sync has begun with its last call.
    syncing: Option<u64>,
}

impl Survey {
    pub(crate) fn new(system: &System, seed: u64, began: Time, wanted: &[WantedGap]) -> Self {
        let crashing = system.servers.iter().filter(|it| it.crashes().next().is_some());
        Self {
            began,
            seed,
            redaction: system.redaction.clone(),
            hosts: (1..hosts::HELPERS.end)
                .map(|it| (it, (role_of(system, it), name_of(system, it))))
                .collect(),
            fault_names: system.faults().into_iter().map(|kind| (kind, system.fault_name(kind))).collect(),
            may_lose_power: system.faults().contains(&Kind::PowerLoss),
            may_crash: crashing.map(|it| it.id).collect(),
            calls: SortedMap::new(),
            histories: SortedMap::new(),
            requests: SortedSet::new(),
            gaps: Gaps::new(),
            overlapping: 0,
            wanted: wanted.iter().copied().collect(),
            reached: None,
        }
    }

    /// Returns whether the run has reached a wanted gap.
    pub(super) fn observe(&mut self, step: &Step<'_>, calls: &[Call]) -> bool {
        match step.action {
            Action::Activity(_) => calls.iter().for_each(|call| self.note(step, call)),
            Action::Fault(fault) if fault.kind.restarts() => {
                for host in &fault.victims {
                    let history = self.histories.entry(*host).or_default();
                    let files =
                        history.unsynced.keys().filter(|_| fault.kind == Kind::Kill && self.may_lose_power);
                    *history =
                        History { unsynced: files.map(|&file| (file, true)).collect(), ..History::default() };
                }
            }
            _ => {}
        }
        self.reached.is_some()
    }

    fn note(&mut self, step: &Step<'_>, call: &Call) {
        match call.what {
            What::Message { to, ref data, rest, .. } => {
                let (is_reply, (role, name)) = (self.requests.contains(&(to, step.host)), self.hosts[&to]);
                let sent = self.call("send", data, Some((to, if is_reply { role } else { name })));
                let family = sent.family;
                self.note_call(step, sent, (Some(to), rest), 0);
                if is_reply {
                    self.histories.entry(to).or_default().reply_family = family;
                } else {
                    self.requests.insert((step.host, to));
                    let received = self.call("receive", data, Some((step.host, self.hosts[&step.host].0)));
                    self.histories.entry(to).or_default().advance(received);
                }
            }
            What::Disk(ref disk_use) => {
                let kind = self.call(disk_use.verb, &disk_use.name, None);
                self.note_call(step, kind, (None, 0), disk_use.bytes);
                self.histories.entry(step.host).or_default().note_file(disk_use.verb, hash(&disk_use.name));
            }
        }
    }

    /// `peer` is a host, with the hash that stands for it in names.
    fn call(&mut self, verb: &str, data: &[u8], peer: Option<(u32, u64)>) -> Arc<CallKind> {
        let (peer, role) = peer.unzip();
        let key = hash(&(Label::new(verb, data, 0).text, role));
        if let Some(call) = self.calls.get(&key) {
            return Arc::clone(call);
        }
        let label = Label::new(verb, &self.redaction.masked(data), 0);
        let [id, family, class] = [&label.text, label.family(), verb].map(|text| hash(&(text, role)));
        let call = Arc::new(CallKind { label, peer, id, family, class });
        if self.calls.len() < GAPS_MAX {
            self.calls.insert(key, Arc::clone(&call));
        }
        call
    }

    fn note_call(&mut self, step: &Step<'_>, next: Arc<CallKind>, sent: (Option<u32>, usize), bytes: u64) {
        let (&Step { at, host, .. }, (receiver, withheld)) = (step, sent);
        let history = self.histories.entry(host).or_default();
        if let Some(file) = history.syncing.take() {
            history.unsynced.remove(&file);
        }
        let follows_kill = history.unsynced.values().any(|&is_inherited| is_inherited);
        let stage = history.stage(at, &next) ^ u64::from(follows_kill);
        let context = history.context(stage, bytes);
        history.depth = if receiver.is_some() { 0 } else { history.depth.saturating_add(1) };
        (history.bytes, history.last_call) = (bytes, at);
        let previous = history.advance(Arc::clone(&next));
        if !step.allows_fault || self.reached.is_some() {
            return;
        }
        let fault = match *step.faults {
            [] => None,
            // The others may crash a server themselves.
            [kind] if !kind.restarts() && !matches!(kind, Kind::Quorum | Kind::Custom(_)) => Some(kind),
            _ => return,
        };
        let previous = previous.unwrap_or_else(|| self.call("start", &[], None));
        let (role, name) = self.hosts[&host];
        let context = context ^ name;
        let short = |digest: u64| u32::try_from(digest >> 32).expect("it has 32 bits");
        let own_id = short(hash(&(role, previous.id, next.id, follows_kill)));
        let id = fault.map_or(own_id, |kind| short(hash(&(own_id, &self.fault_names[&kind]))));
        let at_ns = at.as_nanos().saturating_sub(self.began.as_nanos());
        self.note_gap(
            GapKind { id, role, previous, next, follows_kill, during: fault.map(|kind| (kind, own_id)) },
            Moment { at_ns, host, receiver, withheld, context, stage: stage ^ role },
        );
    }

    fn note_gap(&mut self, gap: GapKind, moment: Moment) {
        if let Some(wanted) = self.wanted.front() {
            let is_wanted = match wanted.id {
                Some(id) => id == gap.id,
                None => gap.during.is_none() && self.may_crash.contains(&moment.host),
            };
            if is_wanted && wanted.from_ns <= moment.at_ns {
                self.wanted.pop_front();
                self.reached = Some((gap, moment));
            }
            return;
        }
        if !self.gaps.contains_key(&gap.id) {
            // Each of the two groups has its own limit, so that neither crowds out the other.
            let count =
                if gap.during.is_some() { self.overlapping } else { self.gaps.len() - self.overlapping };
            if count == GAPS_MAX {
                return;
            }
            self.overlapping += usize::from(gap.during.is_some());
        }
        let (id, new) = (gap.id, || Occurrences { gap, count: 0, samples: SortedMap::new() });
        self.gaps.entry(id).or_insert_with(new).add(moment, hash(&(self.seed, moment.at_ns)));
    }
}

impl History {
    /// Returns the call or request before this one.
    fn advance(&mut self, call: Arc<CallKind>) -> Option<Arc<CallKind>> {
        let previous = self.previous.replace(call);
        (self.earlier_family, self.reply_family) = (previous.as_ref().map_or(0, |it| it.family), 0);
        previous
    }

    fn note_file(&mut self, verb: &str, file: u64) {
        match verb {
            "sync" => self.syncing = Some(file),
            "write" if self.unsynced.len() < FILES_MAX => {
                self.unsynced.entry(file).or_default();
            }
            "delete" => {
                self.unsynced.remove(&file);
            }
            _ => {}
        }
    }

    fn stage(&self, now: Time, next: &CallKind) -> u64 {
        let has_rested = self.depth > 0 && now.since(self.last_call).as_millis() >= REST_MS;
        // A reply means little without its request.
        let request = self.previous.as_ref().filter(|it| next.peer.is_some() && it.label.verb() == "receive");
        hash(&(next.family, request.map(|it| it.family), self.depth.checked_ilog(4), has_rested))
    }

    fn context(&self, stage: u64, bytes: u64) -> u64 {
        let sizes = [self.bytes, bytes].map(|it| it.checked_ilog(4));
        hash(&(stage, self.earlier_family, self.reply_family, sizes))
    }
}

impl Occurrences {
    fn add(&mut self, moment: Moment, rank: u64) {
        self.count += 1;
        let key = (self.count % 2, moment.context);
        if self.samples.get(&key).map_or(self.samples.len() < SAMPLES_MAX, |&(other, _)| rank < other) {
            self.samples.insert(key, (rank, moment));
        }
    }

    /// Some of them in a random order, those with different contexts first.
    pub(crate) fn moments(&self) -> Vec<Moment> {
        let mut samples: Vec<_> = self.samples.values().copied().collect();
        samples.sort_by_key(|&(rank, _)| rank);
        let mut contexts = SortedSet::new();
        let (first, second): (Vec<_>, _) =
            samples.into_iter().map(|(_, it)| it).partition(|it| contexts.insert(it.context));
        [first, second].concat()
    }
}

impl GapKind {
    /// Such as "between `receive POST pay` from test-1 and `write orders`".
    pub(crate) fn describe(&self, system: &System) -> String {
        let describe = |call: &CallKind| {
            let words: Vec<_> = call.label.text.split(' ').take(WORDS_SHOWN).collect();
            match (call.label.verb(), call.peer) {
                ("start", _) => "its start".to_owned(),
                ("send", Some(peer)) => format!("`{}` to {}", words.join(" "), system.name(peer)),
                (_, Some(peer)) => format!("`{}` from {}", words.join(" "), system.name(peer)),
                (_, None) => format!("`{}`", words.join(" ")),
            }
        };
        let state = if self.follows_kill { ", with unsynced writes from before a kill" } else { "" };
        let during =
            self.during.map_or_default(|(kind, _)| format!(", during a {}", system.fault_name(kind)));
        format!("between {} and {}{state}{during}", describe(&self.previous), describe(&self.next))
    }

    /// The same gap with the peer that it has at this moment.
    pub(crate) fn at(&self, moment: &Moment) -> Self {
        let next = CallKind { label: self.next.label.clone(), peer: moment.receiver, ..*self.next };
        Self { next: Arc::new(next), ..self.clone() }
    }
}

/// Words that are data give a program any number of gaps.
pub(crate) const GAPS_MAX: usize = 2000;
const FILES_MAX: usize = 16;
const SAMPLES_MAX: usize = 16;
/// A call after such a rest begins another stage of the work.
const REST_MS: u128 = 8;
const WORDS_SHOWN: usize = 5;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The test asks n1, which asks n2 twice and then replies.
    fn serve(survey: &mut Survey, number: u64, faults: &[Kind]) {
        let steps = [
            (301, 1, format!("pay {number}")),
            (1, 2, format!("GET order{number}")),
            (2, 1, "nil".to_owned()),
            (1, 2, format!("SET order{number}")),
            (2, 1, "OK".to_owned()),
            (1, 301, "paid".to_owned()),
        ];
        for (place, (host, to, text)) in (0..).zip(steps) {
            let (at, messages) =
                (Time::ZERO + Duration::from_millis(10 * number + place), &[(to, text.into())]);
            let activity = ovid_cluster::Activity {
                messages,
                disk_use: None,
                began: ovid_engine::Position::new(at),
                shape: 0,
                previous_shape: 0,
                guests: &[],
            };
            let step =
                Step { at, now: at, host, action: Action::Activity(activity), allows_fault: true, faults };
            survey.observe(&step, &Call::all_of(host, activity, activity.began, false));
        }
    }

    fn survey(targets: &[WantedGap]) -> (System, Survey) {
        let source =
            "faults = ['kill', 'pause']\n[servers]\nnames = ['shop', 'db']\nrun = 'a'\n[test]\nrun = 'b'";
        let system = System::parse(source, "".as_ref()).unwrap();
        let mut survey = Survey::new(&system, 1, Time::ZERO, targets);
        (0..50).for_each(|number| serve(&mut survey, number, &[]));
        (system, survey)
    }

    #[test]
    fn all_requests_of_a_kind_have_the_same_gaps_and_a_reply_is_named_by_its_request() {
        let (system, survey) = survey(&[]);
        let common = survey.gaps.values().filter(|it| it.count == 50);
        let names: SortedSet<_> = common.map(|it| it.gap.describe(&system)).collect();
        let expected = [
            "between `receive GET order` from shop and `send nil` to shop",
            "between `receive SET order` from shop and `send OK` to shop",
            "between `receive pay` from test-1 and `send GET order` to db",
            "between `send GET order` to db and `send SET order` to db",
            "between `send SET order` to db and `send paid` to test-1",
        ];
        assert_eq!(names.into_iter().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_gaps_during_one_fault_are_of_other_kinds_and_those_during_two_are_left_out() {
        let (_, mut survey) = survey(&[]);
        let calm = survey.gaps.len();
        serve(&mut survey, 50, &[Kind::Pause, Kind::Partition]);
        assert_eq!(survey.gaps.len(), calm);
        serve(&mut survey, 51, &[Kind::Pause]);
        let during: Vec<_> = survey.gaps.values().filter_map(|it| it.gap.during).collect();
        assert_eq!((during.len(), survey.gaps.len()), (6, calm + 6));
        assert!(during.iter().all(|(kind, id)| *kind == Kind::Pause && survey.gaps.contains_key(id)));
    }

    #[test]
    fn a_crash_point_waits_for_its_own_gap() {
        let (_, listed) = survey(&[]);
        let gap = listed.gaps.values().find(|it| it.gap.next.label.text == "send SET order").unwrap().gap.id;
        let (_, survey) = survey(&[WantedGap { from_ns: 20_000_000, id: Some(gap) }]);
        let (.., moment) = survey.reached.unwrap();
        assert_eq!((moment.at_ns, moment.host, moment.withheld), (23_000_000, 1, 1));
    }
}
