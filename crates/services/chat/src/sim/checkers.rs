//! The chat's correctness properties, checked against its users' observations.

mod delivery;
mod history;
mod name_reuse;
mod order;
mod presence;
mod read_marks;
mod times;

use std::rc::Rc;

use ovid_sim::{Checker, World};

pub(super) use self::delivery::{Answered, Delivered};
pub(super) use self::history::History;
pub(super) use self::name_reuse::NameReuse;
pub(super) use self::order::{Once, Order, Remembered, Shown, Strangers};
pub(super) use self::presence::Presence;
pub(super) use self::read_marks::{ClassReads, Marks};
pub(super) use self::times::Times;
use super::journal::{ClientId, CurrentClients, Journal, Observation};
use super::node::Node;

/// A property of the users' observations.
pub(super) trait Rule {
    /// The checker's name in violation reports.
    const NAME: &'static str;

    /// Checks an observation. Called with every observation in order.
    fn observe(&mut self, seen: &Observation) -> Result<(), String>;

    /// Checks liveness after all faults have ended. `_is_current` returns whether a client still exists.
    fn settled(&self, _is_current: &dyn Fn(ClientId) -> bool) -> Result<(), String> {
        Ok(())
    }
}

/// Checks a rule against the journal, the ordered list of all users' observations.
pub(super) struct RuleChecker<L> {
    rule: L,
    journal: Journal,
    /// The number of journal entries already checked.
    read: usize,
    current_clients: CurrentClients,
}

impl<L: Rule> RuleChecker<L> {
    pub(super) fn new(rule: L, journal: &Journal, current_clients: &CurrentClients) -> Self {
        Self { rule, journal: Rc::clone(journal), read: 0, current_clients: Rc::clone(current_clients) }
    }
}

impl<L: Rule> Checker<Node> for RuleChecker<L> {
    fn name(&self) -> &'static str {
        L::NAME
    }

    fn check(&mut self, _: &World<Node>) -> Result<(), String> {
        let journal = self.journal.borrow();
        let new = &journal[self.read..];
        self.read = journal.len();
        new.iter().try_for_each(|seen| self.rule.observe(seen))
    }

    fn settled(&mut self, _: &World<Node>) -> Result<(), String> {
        let current_clients = self.current_clients.borrow();
        self.rule.settled(&|(device, client)| current_clients.get(&device) == Some(&client))
    }
}
