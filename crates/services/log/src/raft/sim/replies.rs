//! Checkers for the applied records and for the replies to clients.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use ovid_agent::{Index, Peer, Request};
use ovid_sim::{Checker, World};

use super::counter::{CounterEvent, Origin, latest_of};
use super::watch::SharedViews;
use super::{Node, USER_LAST};
use crate::replicated::MemberRole;

/// Checks that all services apply the same records in the same order, without gaps (State Machine Safety).
/// Each proposal is applied once, and the proposals of one incarnation (one run of a server) are applied in
/// the order in which they were made.
pub(super) struct SameRecords {
    views: SharedViews,
    records: CommittedRecords,
    /// The index of the last record that each server applied.
    last: BTreeMap<Peer, Index>,
    /// The number of each incarnation's last applied proposal.
    numbers: BTreeMap<(Peer, u64), u64>,
}

/// All records that any server has applied, in log order.
pub(super) type CommittedRecords = Rc<RefCell<Vec<Bytes>>>;

impl SameRecords {
    pub(super) fn new(views: SharedViews, records: CommittedRecords) -> Self {
        Self { views, records, last: BTreeMap::new(), numbers: BTreeMap::new() }
    }

    fn record(&mut self, to: Peer, index: Index, record: &Bytes) -> Result<(), String> {
        let last = self.last.insert(to, index).unwrap_or_default();
        if index.0 != last.0 + 1 {
            return Err(format!("server {to} applies record {index} after record {last}"));
        }
        let mut records = self.records.borrow_mut();
        let position = usize::try_from(last.0).expect("the index fits in usize");
        if let Some(known) = records.get(position) {
            if known != record {
                return Err(format!("record {index} is {known:?}, but {record:?} on server {to}"));
            }
            return Ok(());
        }
        if position > records.len() {
            return Err(format!(
                "server {to} applies record {index}, but no server has applied record {}",
                records.len() + 1
            ));
        }
        records.push(record.clone());
        let Some(Origin { peer, incarnation, number }) = Origin::of(record) else {
            return Err(format!("record {index} is {record:?}, which no server has proposed"));
        };
        let before = self.numbers.insert((peer, incarnation), number).unwrap_or_default();
        if number <= before {
            return Err(format!(
                "record {index} is proposal {number} of server {peer}, but that server's proposal {before} was already applied"
            ));
        }
        Ok(())
    }

    fn state(&mut self, to: Peer, last: Index, counted: Index, latest: &[Bytes]) -> Result<(), String> {
        self.last.insert(to, last);
        let records = self.records.borrow();
        if counted != last {
            return Err(format!(
                "server {to} restores a snapshot that should end at record {last}, but its rows end at record {counted}"
            ));
        }
        for (index, record) in latest_of(last).zip(latest) {
            let known = usize::try_from(index).ok().and_then(|index| records.get(index - 1));
            if known != Some(record) {
                return Err(format!(
                    "server {to} restores {record:?} as record {index}, but that record is {known:?}"
                ));
            }
        }
        Ok(())
    }
}

impl Checker<Node> for SameRecords {
    fn name(&self) -> &'static str {
        "same records"
    }

    fn check(&mut self, _: &World<Node>) -> Result<(), String> {
        let views = Rc::clone(&self.views);
        let views = views.borrow();
        for events in &views.events {
            match events {
                CounterEvent::Started { to } => drop(self.last.remove(to)),
                CounterEvent::Record { to, index, record } => self.record(*to, *index, record)?,
                CounterEvent::State { to, last, counted, latest } => {
                    self.state(*to, *last, *counted, latest)?;
                }
            }
        }
        Ok(())
    }
}

/// Checks that replies are linearizable, using the log as the linearization order. An acknowledged record is
/// in the log at the reported index and stays there. A reply reflects every command that completed before its
/// own command was sent.
pub(super) struct Acknowledged {
    records: CommittedRecords,
    /// The commands that await a reply.
    open: BTreeMap<(Peer, Request), PendingCommand>,
    /// The highest index in any reply so far.
    seen: Index,
    views: SharedViews,
}

struct PendingCommand {
    line: String,
    seen: Index,
    last: bool,
}

impl Acknowledged {
    pub(super) fn new(views: SharedViews, records: CommittedRecords) -> Self {
        Self { records, open: BTreeMap::new(), seen: Index(0), views }
    }

    fn answered(&mut self, from: Peer, command: &PendingCommand, answer: &str) -> Result<(), String> {
        let PendingCommand { line, seen, last } = command;
        let (verb, number) = answer.split_once(' ').unwrap_or((answer, ""));
        let number = number.parse().unwrap_or(0);
        match (line.as_str(), verb) {
            ("append", "ok") => {
                let records = self.records.borrow();
                let record =
                    usize::try_from(number).ok().and_then(|position| records.get(position.checked_sub(1)?));
                if record.and_then(|record| Origin::of(record)).is_none_or(|origin| origin.peer != from) {
                    return Err(format!(
                        "server {from} acknowledged its append as record {number}, but that record is {record:?}"
                    ));
                }
                if number <= seen.0 {
                    return Err(format!(
                        "an append got index {number}, but a reply had shown index {seen} before the append was sent"
                    ));
                }
            }
            ("count", "count") if number < seen.0 => {
                return Err(format!(
                    "server {from} counts {number} records, but a reply had shown {seen} before the request was sent"
                ));
            }
            ("count", "count") => {}
            // Both replies are legitimate. "error restoring" means that the service is restoring its
            // snapshot, which takes a few milliseconds. "unknown" means that the service has received a
            // snapshot from the leader, and that snapshot may include the proposal.
            _ if answer.starts_with("error restoring") || answer.contains("unknown") => return Ok(()),
            _ if *last => {
                return Err(format!(
                    "after all faults have ended, server {from} answers {line:?} with {answer:?}"
                ));
            }
            _ => return Ok(()),
        }
        self.seen = self.seen.max(Index(number));
        Ok(())
    }
}

impl Checker<Node> for Acknowledged {
    fn name(&self) -> &'static str {
        "linearizable"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        let happened = world.happened();
        for command in &happened.told {
            if let Some(request) = command.request {
                let (line, seen, last) = (command.line.clone(), self.seen, command.session == USER_LAST);
                self.open.insert((command.to, request), PendingCommand { line, seen, last });
            }
        }
        for answer in &happened.answers {
            let Some(command) = self.open.remove(&(answer.from, answer.to)) else {
                return Err(format!("server {} answers {:?} without a command", answer.from, answer.line));
            };
            self.answered(answer.from, &command, &answer.line)?;
        }
        for &crashed in &happened.crashed {
            self.open.retain(|&(peer, _), _| peer != crashed);
        }
        Ok(())
    }

    fn settled(&mut self, _: &World<Node>) -> Result<(), String> {
        let views = self.views.borrow();
        let Some((_, leader)) = views.leader() else { return Err("there is no leader".to_owned()) };
        let voters: Vec<Peer> = views.voters(leader).collect();
        // Membership commands may still be unanswered, because new members first have to catch up, which
        // takes time and may fail.
        let due = |command: &PendingCommand| !command.line.starts_with("log ");
        let open = self.open.iter().find(|((peer, _), command)| voters.contains(peer) && due(command));
        match open {
            None => Ok(()),
            Some(((peer, _), PendingCommand { line, .. })) => {
                Err(format!("server {peer} has not answered {line:?}"))
            }
        }
    }
}

/// Checks liveness: after all faults have ended, there is a leader and all voters have all records.
pub(super) struct Progress {
    views: SharedViews,
    records: CommittedRecords,
}

impl Progress {
    pub(super) fn new(views: SharedViews, records: CommittedRecords) -> Self {
        Self { views, records }
    }
}

impl Checker<Node> for Progress {
    fn name(&self) -> &'static str {
        "progress"
    }

    fn settled(&mut self, _: &World<Node>) -> Result<(), String> {
        let views = self.views.borrow();
        let Some((leading, leader)) = views.leader() else {
            return Err(format!("there is no leader: {:?}", views.now));
        };
        let records = self.records.borrow().len() as u64;
        for voter in views.voters(leader) {
            let Some(status) = &views.now[voter.index()] else { continue };
            let behind = status.applied < leader.committed || status.records.0 < records;
            if behind || status.role == MemberRole::Repairing {
                return Err(format!(
                    "server {voter} has not caught up with the log's {records} records: its status is {status:?}, and the leader, server {leading}, has {leader:?}"
                ));
            }
        }
        Ok(())
    }
}
