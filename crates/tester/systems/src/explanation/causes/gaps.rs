//! The moments to which an experiment can move a fault: one just before each call that the fault concerns.

use std::ops::Range;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_cluster::{Fault, Kind};
use ovid_engine::Position;

use crate::schedule::exact::ExactFault;
use crate::schedule::watchers::calls::{Call, What};
use crate::schedule::watchers::label::Label;

pub(super) struct Gaps {
    all: Vec<Gap>,
    /// Those in which a fault may begin.
    usable: Range<usize>,
}

struct Gap {
    start: Position,
    withheld: usize,
    /// The call after it.
    call: Call,
}

impl Gaps {
    /// `calls` are those of the run without the fault, which may begin `during` that time.
    pub(super) fn new(fault: &Fault, calls: &[Call], during: Range<Time>) -> Self {
        let stops =
            matches!(fault.kind, Kind::Kill | Kind::PowerLoss | Kind::Pause) || fault.kind.hits_clients();
        let (mut all, mut previous) = (Vec::<Gap>::new(), SortedMap::<u32, &Call>::new());
        for call in calls.iter().filter(|call| concerns(fault, call)) {
            // A step ends before it changes a file, so the next one makes that change before its messages.
            let is_first = previous
                .insert(call.host, call)
                .is_none_or(|it| it.end < call.end && it.receiver().is_some());
            let (start, withheld) = match call.what {
                What::Disk(_) if stops || fault.kind == Kind::Terminate => (call.end, 0),
                What::Message { rest, .. } if stops && !is_first => (call.end, rest),
                _ => (call.began, 0),
            };
            if all.last().is_none_or(|it| (it.start, it.withheld) != (start, withheld)) {
                all.push(Gap { start, withheld, call: call.clone() });
            }
        }
        let start = all.partition_point(|it| it.start.at < during.start);
        let end = all.partition_point(|it| it.start.at < during.end && !it.call.is_late);
        Self { all, usable: start..end }
    }

    /// The number of the first gap whose call has not happened when a fault begins.
    pub(super) fn of(&self, ExactFault { start, fault }: &ExactFault) -> usize {
        self.all.partition_point(|Gap { call, .. }| match call.what {
            What::Message { rest, .. } => call.end < *start || call.end == *start && rest > fault.withheld,
            What::Disk(_) => call.end < *start,
        })
    }

    pub(super) fn call(&self, gap: usize) -> Option<&Call> {
        self.all.get(gap).map(|it| &it.call)
    }

    /// The same fault in another gap, unless none may begin there.
    pub(super) fn moved(&self, exact: &ExactFault, gap: usize) -> Option<ExactFault> {
        let &Gap { start, withheld, .. } = self.usable.contains(&gap).then(|| &self.all[gap])?;
        Some(ExactFault { start, fault: Fault { withheld, ..exact.fault.clone() } })
    }

    /// The usable gaps on one side of `gap`, the nearest first.
    pub(super) fn beside(&self, gap: usize, is_later: bool) -> Vec<usize> {
        if is_later {
            (gap + 1..self.usable.end).collect()
        } else {
            (self.usable.start..gap.min(self.usable.end)).rev().collect()
        }
    }

    /// The places in `gaps` of the first, and of each that lies between other kinds of calls than `gap` and
    /// those before it. A fault mostly does the same in all requests of one kind.
    pub(super) fn distinct(&self, gap: usize, gaps: &[usize]) -> impl Iterator<Item = usize> {
        let label = |gap: Option<usize>| {
            let call = self.call(gap?)?;
            let (verb, data) = call.parts();
            Some((call.host, call.receiver(), Label::new(verb, data, 0)))
        };
        let name = move |gap: usize| [label(gap.checked_sub(1)), label(Some(gap))];
        let mut names = SortedSet::from_iter([name(gap)]);
        (0..gaps.len()).filter(move |&place| names.insert(name(gaps[place])) || place == 0)
    }
}

fn concerns(fault: &Fault, call: &Call) -> bool {
    let is_victim = |host| fault.victims.contains(&host);
    let uses_disk = |verb| is_victim(call.host) && call.disk_use().is_some_and(|it| it.verb == verb);
    match fault.kind {
        Kind::Partition | Kind::OneWayPartition => {
            call.receiver().is_some_and(|to| fault.cuts.contains(&(call.host, to)))
        }
        Kind::Delay => is_victim(call.host) && call.receiver().is_some(),
        Kind::Reset | Kind::Drop | Kind::Duplicate => {
            call.receiver().is_some_and(|to| is_victim(to) || is_victim(call.host))
        }
        Kind::DiskFull => uses_disk("write"),
        Kind::SyncError => uses_disk("sync"),
        _ => is_victim(call.host),
    }
}
