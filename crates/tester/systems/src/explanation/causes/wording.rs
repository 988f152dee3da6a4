//! Puts the [`Findings`] on a fault into words.

use std::time::Duration;

use ovid_agent::text::{listed, plural};
use ovid_agent::time::Time;
use ovid_cluster::{Kind, hosts};
use ovid_engine::{Frame, Position};
use ovid_search::{Cause, Place, exact_seconds};

use super::findings::{Findings, Loss, interrupts};
use super::places::{self, Site};
use crate::file::System;
use crate::schedule::exact::ExactFault;
use crate::schedule::watchers::calls::{Call, Calls};

pub(super) struct Scene<'a> {
    system: &'a System,
    last: &'a ExactFault,
    findings: &'a Findings,
    /// The calls of the failing run.
    failing: &'a [Call],
    /// The calls that the cause shows, all from the run without the last fault.
    shown: Vec<(Role, &'a Call)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The victim's last call before an earlier fault of this kind.
    Earlier(Kind),
    Unsynced,
    After,
    Before,
    /// The request that the victim has not answered when the fault begins.
    Waiting,
}

impl<'a> Scene<'a> {
    /// The calls are those of the runs without and with the last of the `faults`.
    pub(super) fn new(
        system: &'a System,
        faults: &'a [ExactFault],
        findings: &'a Findings,
        [baseline, failing]: [&'a Calls; 2],
    ) -> Self {
        let (last, earlier) = faults.split_last().expect("the failure has a fault");
        let mut shown = Vec::new();
        for ExactFault { start, fault } in earlier.iter().rev().take(EARLIER_SHOWN).rev() {
            let call = baseline.all.iter().rfind(|it| it.end <= *start && fault.victims.contains(&it.host));
            shown.extend(call.filter(|_| interrupts(fault.kind)).map(|it| (Role::Earlier(fault.kind), it)));
        }
        if let Some(Loss::File(Some(write))) = &findings.loss {
            shown.push((Role::Unsynced, write));
        }
        shown.extend(findings.after.call.iter().map(|it| (Role::After, it)));
        if let Some(next) = &findings.before.call {
            shown.push((Role::Before, next));
            shown.extend(
                open_request(&baseline.all, next.host, last.start.min(next.began))
                    .map(|it| (Role::Waiting, it)),
            );
        }
        Self { system, last, findings, failing: &failing.all, shown }
    }

    pub(super) fn calls(&self) -> Vec<&'a Call> {
        self.shown.iter().map(|&(_, call)| call).collect()
    }

    /// `stacks` are those of [`Self::calls`].
    pub(super) fn cause(&self, stacks: &[Vec<Frame>]) -> Cause {
        let sites: Vec<_> =
            self.shown.iter().zip(stacks).map(|(it, stack)| (it.0, Site::new(it.1, stack))).collect();
        let site = |role| sites.iter().find(|it| it.0 == role).map(|it| &it.1);
        let request = self.call(Role::Waiting);
        // A function that makes calls for two requests only dispatches them.
        let is_one_task =
            request.zip(self.call(Role::After)).is_none_or(|(request, after)| request.end < after.end);
        let pair = site(Role::After).zip(site(Role::Before)).filter(|_| is_one_task);
        let fork = pair.and_then(|(after, before)| after.fork(before));
        // After a crash, the victim's own lines tell the story. Otherwise another server may react wrongly.
        let shows_waiting = !site(Role::Before).is_some_and(Site::has_lines)
            || !self.last.fault.kind.is_crash() && request.is_some_and(|it| hosts::is_server(it.host));
        let mut places = Vec::new();
        for ((role, site), (_, call)) in sites.iter().zip(&self.shown) {
            let depth = fork.as_ref().and_then(|&([after, before], _)| match role {
                Role::After => Some(after),
                Role::Before => Some(before),
                _ => None,
            });
            let mut place = site.place(self.system, &self.label(*role), depth);
            if *role == Role::After && self.is_answered(call) {
                place.action += ", which was answered";
            }
            places.extend((*role != Role::Waiting || shows_waiting).then_some(place));
        }
        places.extend(self.rival());
        let host =
            self.findings.before.call.as_ref().map(|it| it.host).or(self.last.fault.victims.first().copied());
        let at = exact_seconds(self.last.start.at.since(Time::ZERO));
        Cause {
            places,
            conditions: self.conditions(),
            moment: Some(host.map_or(at.clone(), |host| format!("after:{}@{at}", self.system.name(host)))),
            ..Cause::new(self.sentence(fork.as_ref().map(|it| &*it.1)))
        }
    }

    fn label(&self, role: Role) -> String {
        match role {
            Role::Earlier(kind) => format!("earlier {} near", self.system.fault_name(kind)),
            Role::Unsynced => "not synced".to_owned(),
            Role::After => "after".to_owned(),
            Role::Before if interrupts(self.last.fault.kind) => "before".to_owned(),
            Role::Before => "from".to_owned(),
            Role::Waiting => "waiting".to_owned(),
        }
    }

    fn call(&self, role: Role) -> Option<&'a Call> {
        self.shown.iter().find(|it| it.0 == role).map(|it| it.1)
    }

    /// Whether a call is a request to which its receiver has replied before the fault.
    fn is_answered(&self, call: &Call) -> bool {
        let Some(to) = call.receiver().filter(|&to| is_client_of(self.failing, call.host, to)) else {
            return false;
        };
        let is_reply = |it: &Call| it.host == to && it.receiver() == Some(call.host);
        self.failing.iter().any(|it| is_reply(it) && call.end < it.end && it.end < self.last.start)
    }

    /// Another host that has sent the very message that the victim of a pause was about to send.
    fn rival(&self) -> Option<Place> {
        let next = self
            .call(Role::Before)
            .filter(|_| matches!(self.last.fault.kind, Kind::Pause | Kind::ClientPause))?;
        let during = self.last.start.at..self.last.start.at + self.last.duration();
        let is_same = |it: &&Call| {
            it.host != next.host && (it.receiver(), it.parts()) == (next.receiver(), next.parts())
        };
        let rival = self
            .failing
            .iter()
            .filter(is_same)
            .find(|it| it.receiver().is_some() && during.contains(&it.end.at))?;
        Some(Site::new(rival, &[]).place(self.system, "meanwhile", None))
    }

    /// `function` makes the calls on both sides of the fault. Python's `<module>` is none.
    fn sentence(&self, function: Option<&str>) -> String {
        let (fault, findings) = (&self.last.fault, self.findings);
        let victims = listed(fault.victims.iter().map(|&host| self.system.name(host)));
        let (was, lasting) =
            (if fault.victims.len() > 1 { "were" } else { "was" }, seconds(self.last.duration()));
        let what = match fault.kind {
            Kind::Kill | Kind::ClientKill => format!("{victims} {was} killed"),
            Kind::PowerLoss => format!("{victims} lost power"),
            Kind::Terminate => format!("{victims} {was} shut down"),
            Kind::Pause | Kind::ClientPause => format!("{victims} {was} paused for {lasting}"),
            Kind::Reset => format!("the connections of {victims} were reset"),
            _ => return self.sentence_on_hit(&victims),
        };
        let downtime = (fault.kind.restarts() && fault.duration_us > 0).then(|| format!(" for {lasting}"));
        let has_both = findings.after.call.is_some() && findings.before.call.is_some();
        let has_file = matches!(findings.loss, Some(Loss::File(_)));
        let window =
            (has_both && !has_file && (findings.after.is_edge || findings.before.is_edge)).then(|| {
                format!(
                    " between two calls{}",
                    function.filter(|it| !it.starts_with('<')).map_or_default(|it| format!(" of {it}()"))
                )
            });
        let request = self
            .call(Role::Waiting)
            .filter(|it| fault.victims.len() == 1 && it.receiver() == Some(fault.victims[0]));
        let circumstance = match findings.loss {
            Some(Loss::File(_)) => Some(", with a write that was not synced".to_owned()),
            Some(Loss::Something) => Some(", with changes that were not synced".to_owned()),
            _ => {
                request.map(|it| format!(", while it served {}", places::message(self.system, it.parts().1)))
            }
        };
        [Some(what), downtime, window, circumstance].into_iter().flatten().collect()
    }

    /// For a fault that does harm by the calls that it hits.
    fn sentence_on_hit(&self, victims: &str) -> String {
        let (fault, lasting) = (&self.last.fault, seconds(self.last.duration()));
        let link = self.call(Role::Before).filter(|_| self.findings.is_at_call).and_then(|it| {
            Some(format!(
                "a message from {} to {}",
                self.system.name(it.host),
                self.system.name(it.receiver()?)
            ))
        });
        let link = link.filter(|_| {
            self.call(Role::Before).is_some_and(|it| it.began.at <= self.last.start.at + self.last.duration())
        });
        match (fault.kind, link, &fault.amounts_ms[..]) {
            (Kind::Partition | Kind::OneWayPartition, Some(link), _) => {
                format!("a partition of {lasting} held up {link}")
            }
            (Kind::Delay, Some(link), [amount_ms]) => format!("{link} was delayed by {amount_ms} ms"),
            (Kind::DiskFull, ..) => format!("the disk of {victims} was full for {lasting}"),
            (Kind::SyncError, ..) => format!("the syncs of {victims} failed for {lasting}"),
            (Kind::ClockJump, ..) => format!("the clock of {victims} was wrong for {lasting}"),
            (Kind::Delay, ..) => format!("the messages of {victims} were delayed for {lasting}"),
            (Kind::Drop, ..) => format!("datagrams of {victims} were dropped for {lasting}"),
            (Kind::Duplicate, ..) => format!("datagrams of {victims} were duplicated for {lasting}"),
            _ => format!("a partition lasted {lasting}"),
        }
    }

    fn conditions(&self) -> Vec<String> {
        let (findings, kind) = (self.findings, self.last.fault.kind);
        let (noun, [after, before]) =
            (noun(kind), [&findings.after, &findings.before].map(|it| it.call.is_some()));
        let [first, second] = if after && before { ["the first", "the second"] } else { ["this call"; 2] };
        let verb = if interrupts(kind) { "comes" } else { "begins" };
        let mut ifs = vec![match (findings.after.is_edge, findings.before.is_edge) {
            (true, true) => Some(format!("the {noun} comes just before {first}, or after {second}")),
            (true, false) => Some(format!("the {noun} comes just before {first}")),
            (false, true) => Some(format!("the {noun} {verb} after {second}")),
            (false, false) => None,
        }];
        ifs.push(match findings.loss {
            Some(Loss::File(Some(_))) => {
                Some("the file of the write is synced before the power loss".to_owned())
            }
            Some(Loss::File(None)) => Some("one file is synced before the power loss".to_owned()),
            Some(Loss::Something) => Some("everything is synced before the power loss".to_owned()),
            _ => None,
        });
        ifs.push(findings.harmless.map(|size| match kind {
            Kind::Delay => format!("the delay is only {} ms", size.as_millis()),
            _ if size.is_zero() => "the restart follows at once".to_owned(),
            _ => format!("the {noun} lasts only {}", seconds(size)),
        }));
        let openings = ["The run passes"].into_iter().chain(std::iter::repeat("It also passes"));
        let mut all: Vec<_> =
            openings.zip(ifs.into_iter().flatten()).map(|(it, when)| format!("{it} if {when}.")).collect();
        if all.is_empty() {
            all.push(format!("The run passes without the {noun}."));
        }
        for (side, when) in
            [(&findings.after, format!("just before {first}")), (&findings.before, format!("after {second}"))]
        {
            all.extend(
                side.differs
                    .then(|| format!("With the {noun} {when}, it ends in another way, but does not pass.")),
            );
        }
        if matches!(findings.loss, Some(Loss::Nothing)) {
            all.push("It also fails if no write is lost.".to_owned());
        }
        let is_open = [&findings.after, &findings.before].iter().any(|it| !it.is_edge && !it.differs);
        if is_open && findings.other_moments > 0 {
            all.push(format!(
                "It also fails with the {noun} at {}.",
                plural(findings.other_moments, "other moment")
            ));
        }
        all
    }
}

/// The latest request to a host before a position, if the host answers it only afterwards.
fn open_request(calls: &[Call], host: u32, position: Position) -> Option<&Call> {
    let (earlier, later) = calls.split_at(calls.partition_point(|it| it.end <= position));
    let is_request = |it: &Call| it.receiver() == Some(host) && is_client_of(calls, it.host, host);
    let place = earlier.iter().rposition(is_request)?;
    let is_reply = |it: &Call| it.host == host && it.receiver() == Some(earlier[place].host);
    (!earlier[place..].iter().any(is_reply) && later.iter().any(is_reply)).then(|| &earlier[place])
}

/// Whether `host` has spoken first to `other`.
fn is_client_of(calls: &[Call], host: u32, other: u32) -> bool {
    let links = [(host, Some(other)), (other, Some(host))];
    calls.iter().find(|it| links.contains(&(it.host, it.receiver()))).is_some_and(|it| it.host == host)
}

fn noun(kind: Kind) -> &'static str {
    match kind {
        Kind::Kill | Kind::ClientKill => "kill",
        Kind::PowerLoss => "power loss",
        Kind::Terminate => "shutdown",
        Kind::Pause | Kind::ClientPause => "pause",
        Kind::Reset => "reset",
        Kind::Partition | Kind::OneWayPartition => "partition",
        Kind::Delay => "delay",
        _ => "fault",
    }
}

fn seconds(duration: Duration) -> String {
    let rounded =
        Duration::from_millis(u64::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u64::MAX));
    format!("{} s", exact_seconds(rounded))
}

const EARLIER_SHOWN: usize = 2;
