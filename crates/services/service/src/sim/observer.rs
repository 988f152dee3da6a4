//! The checkers of a run.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use ovid_agent::{Index, Peer};
use ovid_sim::{Checker, World};

use super::Workload;
use super::clients::{ANSWERED, Clients, LINEARIZABLE};
use super::model::{DETERMINISTIC, Failure, Model, SCHEDULED, SERIALIZABLE, compare};
use super::node::Node;
use super::upgrade::{self, UPGRADE};
use crate::StateMachine;
use crate::replica::Journal;
use crate::state::Execution;

/// Compares the replicas and the clients' responses with the model.
pub(super) struct Observer<S: StateMachine> {
    pub(super) workload: Workload<S>,
    pub(super) model: Model<S>,
    pub(super) clients: Clients,
    /// The name, shard and journal of each replica.
    pub(super) replicas: BTreeMap<Peer, (String, u32, Journal)>,
    /// For each shard's records, the first replica that applied the record, and the results.
    records: BTreeMap<(u32, Index), (Peer, Vec<Execution>)>,
    /// The commands that are scheduled up to this wall-clock time must be applied before the run ends.
    pub(super) end_ms: u64,
    failure: Option<Failure>,
}

impl<S: StateMachine> Observer<S> {
    pub(super) fn new(
        workload: Workload<S>,
        fronts: Vec<Peer>,
        replicas: BTreeMap<Peer, (String, u32, Journal)>,
    ) -> Self {
        let (model, clients) = (Model::default(), Clients::new(fronts, workload.tamper));
        Self { workload, model, clients, replicas, records: BTreeMap::new(), end_ms: 0, failure: None }
    }

    pub(super) fn checkers(observer: &Rc<RefCell<Self>>) -> Vec<Box<dyn Checker<Node>>> {
        let own: Vec<&str> = observer.borrow().workload.invariants.iter().map(|(name, _)| *name).collect();
        let names = [DETERMINISTIC, SERIALIZABLE, LINEARIZABLE, SCHEDULED, ANSWERED, RESHARDED, UPGRADE]
            .into_iter()
            .chain(own);
        let property =
            |name| Box::new(Property { name, observer: Rc::clone(observer) }) as Box<dyn Checker<Node>>;
        names.map(property).collect()
    }

    fn observe(&mut self, world: &World<Node>) -> Result<(), Failure> {
        for peer in &world.happened().touched {
            let Some((name, shard, journal)) = self.replicas.get(peer) else { continue };
            for (index, mut executions) in std::mem::take(&mut *journal.lock().expect("there is one thread"))
            {
                executions.iter_mut().try_for_each(upgrade::convert::<S>)?;
                let Some((first, expected)) = self.records.get(&(*shard, index)) else {
                    for execution in &executions {
                        self.model.apply(&self.workload, name, execution)?;
                        self.clients.on_applied(&self.model, execution)?;
                    }
                    self.records.insert((*shard, index), (*peer, executions));
                    continue;
                };
                let first = &self.replicas[first].0;
                for (expected, execution) in expected.iter().zip(&executions) {
                    compare::<S>(first, expected, name, execution)?;
                }
                let input = |it: &Execution| (it.command.clone(), it.now_ms, it.version);
                if !expected.iter().map(input).eq(executions.iter().map(input)) {
                    let what = format!("{first} and {name} applied different commands for record {index}");
                    return Err((LINEARIZABLE, what));
                }
            }
        }
        world.happened().replies.iter().try_for_each(|reply| self.clients.check(reply))
    }
}

/// The checker for one property: it reports those of the observer's failures that match `name`. A checker can
/// have only one name, so each property needs its own.
struct Property<S: StateMachine> {
    name: &'static str,
    observer: Rc<RefCell<Observer<S>>>,
}

impl<S: StateMachine> Checker<Node> for Property<S> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        let mut observer = self.observer.borrow_mut();
        // The determinism checker runs first, so it updates the observer for all checkers.
        if self.name == DETERMINISTIC && observer.failure.is_none() {
            observer.failure = observer.observe(world).err();
        }
        observer.failure.take_if(|(name, _)| *name == self.name).map_or(Ok(()), |(_, what)| Err(what))
    }

    fn settled(&mut self, world: &World<Node>) -> Result<(), String> {
        let observer = self.observer.borrow();
        let pending = match self.name {
            ANSWERED => observer.clients.unanswered(),
            DETERMINISTIC => observer.replicas.iter().find_map(|(peer, (name, ..))| {
                let counters = world.agent(*peer)?.0.counters();
                let has_failed =
                    counters.iter().any(|(name, count)| *name == "log_audits_failed" && *count > 0);
                has_failed.then(|| format!("the digests of {name} differ from its leader's"))
            }),
            SCHEDULED => {
                let overdue =
                    observer.model.next_scheduled().filter(|(due_ms, _)| *due_ms <= observer.end_ms);
                overdue.map(|(_, command)| format!("the scheduled command {command} has not been applied"))
            }
            RESHARDED => {
                let mut fronts = world.peers().filter(|peer| !observer.replicas.contains_key(peer));
                fronts.find_map(|front| world.agent(front)?.0.about())
            }
            _ => None,
        };
        pending.map_or(Ok(()), Err)
    }
}

const RESHARDED: &str = "resharded";
