//! The checkers for a store and its clients.

use std::cell::RefCell;
use std::rc::Rc;

use ovid_agent::sorted::SortedMap;
use ovid_agent::{Index, Peer, Request};
use ovid_sim::histories::{Asked, HistoriesOf};
use ovid_sim::linear::RegisterOutput;
use ovid_sim::{Checker, World};
use ovid_store::scan;

use super::node::{Node, ServiceMessage};
use super::{STORE, Users};
use crate::refusals::Refusals;
use crate::workload::{Call, CasRegister};

/// Checks that clients get the responses that a single store executing one operation at a time would give.
pub(super) struct Linearizable {
    histories: HistoriesOf<CasRegister>,
    refusals: Refusals,
    /// The pending calls, each with its command.
    open: SortedMap<(Peer, Request), (Asked, String)>,
    users: Rc<RefCell<Users>>,
    /// Whether the whole history was checked.
    finished: bool,
}

impl Linearizable {
    pub(super) fn new(users: Rc<RefCell<Users>>) -> Self {
        Self {
            histories: HistoriesOf::default(),
            refusals: Refusals::default(),
            open: SortedMap::new(),
            users,
            finished: false,
        }
    }

    fn record<M: ServiceMessage>(&mut self, world: &World<Node<M>>) {
        let happened = world.happened();
        for command in &happened.told {
            if let Some(request) = command.request
                && let Some((key, call)) = Call::of_command(&command.line)
            {
                let asked = self.histories.invoke(key, call);
                self.open.insert((command.to, request), (asked, command.line.clone()));
            }
        }
        for answer in &happened.answers {
            if let Some((asked, command)) = self.open.remove(&(answer.from, answer.to)) {
                self.refusals.observe(&command, &answer.line);
                self.histories.answer(&asked, &answer.line);
            }
        }
        for &crashed in &happened.crashed {
            self.open.retain(|&(peer, _), _| peer != crashed);
        }
    }
}

impl<M: ServiceMessage> Checker<Node<M>> for Linearizable {
    fn name(&self) -> &'static str {
        "linearizable"
    }

    fn check(&mut self, world: &World<Node<M>>) -> Result<(), String> {
        self.record(world);
        if let Some(violation) = self.refusals.violations.pop() {
            return Err(violation);
        }
        let ended = self.users.borrow().closing && self.open.is_empty() && !self.finished;
        if !ended && world.happened().answers.is_empty() {
            return Ok(());
        }
        self.finished |= ended;
        self.histories.check(ended)
    }

    fn undecided(&self) -> Option<String> {
        self.histories.undecided()
    }
}

/// Checks that no committed record is lost when the store restarts.
#[derive(Default)]
pub(super) struct Durable {
    committed: Index,
}

impl<M: ServiceMessage> Checker<Node<M>> for Durable {
    fn name(&self) -> &'static str {
        "durable"
    }

    fn check(&mut self, world: &World<Node<M>>) -> Result<(), String> {
        let happened = world.happened();
        if happened.started.contains(&STORE) {
            let found = scan(world.log(STORE));
            if found.next <= self.committed || !found.damaged.is_empty() {
                return Err(format!(
                    "record {} was committed, and after a crash the log ends before record {} with damage \
                     at {:?}",
                    self.committed, found.next, found.damaged
                ));
            }
        }
        let latest = happened.committed.iter().map(|&(_, index)| index).max();
        self.committed = self.committed.max(latest.unwrap_or_default());
        Ok(())
    }
}

/// Checks that every command of a running client eventually gets a response, and that the final commands,
/// sent after all faults have ended, succeed.
pub(super) struct Answered {
    /// The pending commands, each with a flag that says whether it was sent after all faults had ended.
    open: SortedMap<(Peer, Request), (String, bool)>,
    users: Rc<RefCell<Users>>,
}

impl Answered {
    pub(super) fn new(users: Rc<RefCell<Users>>) -> Self {
        Self { open: SortedMap::new(), users }
    }
}

impl<M: ServiceMessage> Checker<Node<M>> for Answered {
    fn name(&self) -> &'static str {
        "answered"
    }

    fn check(&mut self, world: &World<Node<M>>) -> Result<(), String> {
        let happened = world.happened();
        let mut users = self.users.borrow_mut();
        for command in &happened.told {
            if let Some(request) = command.request {
                self.open.insert((command.to, request), (command.line.clone(), users.closing));
            }
        }
        for answer in &happened.answers {
            users.waiting.remove(&answer.from);
            let Some((line, last)) = self.open.remove(&(answer.from, answer.to)) else {
                return Err(format!(
                    "client {} answered {:?} although no command was pending",
                    answer.from, answer.line
                ));
            };
            if users.probing.remove(&answer.from) && RegisterOutput::of_answer(&answer.line).is_some() {
                users.unused.entry(answer.from).and_modify(|keys| *keys -= 1);
            }
            if last && RegisterOutput::of_answer(&answer.line).is_none() {
                return Err(format!(
                    "after all faults have ended, {line:?} is answered by {:?}",
                    answer.line
                ));
            }
        }
        for &crashed in &happened.crashed {
            users.waiting.remove(&crashed);
            self.open.retain(|&(peer, _), _| peer != crashed);
        }
        Ok(())
    }

    fn settled(&mut self, _: &World<Node<M>>) -> Result<(), String> {
        match self.open.first_key_value() {
            None => Ok(()),
            Some(((client, _), (line, _))) => Err(format!(
                "client {client} has not answered {line:?}; unanswered commands in total: {}",
                self.open.len()
            )),
        }
    }
}
