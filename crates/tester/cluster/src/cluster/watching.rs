//! Shows the run to those who watch it: its [steps](crate::steps) to a search, and its stops to a person.

use std::cell::RefCell;
use std::rc::Rc;

use ovid_agent::time::Time;
use ovid_engine::{DiskUse, Engine, Position};

use super::{Cluster, News};
use crate::fault::Fault;
use crate::hosts;
use crate::steps::{Action, Activity, Step, Watcher};

impl Cluster<'_> {
    pub fn watch(&mut self, watcher: Rc<RefCell<dyn Watcher>>) {
        assert!(self.watcher.replace(watcher).is_none(), "a run has one stream of steps");
    }

    /// `look` gets the engine whenever it has stopped, and returns whether the run continues.
    pub fn on_stop(&mut self, look: impl Fn(&mut Engine) -> anyhow::Result<bool> + 'static) {
        self.on_stop = Some(Rc::new(look));
    }

    /// Call this when a write has succeeded at the client of a server.
    pub fn note_acknowledgement(&mut self, at: Time, id: u32) {
        assert!(self.blueprint.server(id).client.is_some(), "only a client sees a write succeed");
        self.show_step(at, id, Action::Acknowledgement);
    }

    /// When a host last renamed or deleted a file.
    pub fn last_replacement(&self, host: u32) -> Option<Time> {
        self.nodes[&host].last_replacement
    }

    pub(super) fn needs_activity(&self) -> bool {
        self.quorum.is_some()
            || self.watcher.as_ref().is_some_and(|watcher| watcher.borrow().needs_activity())
    }

    pub(super) fn note_activity(
        &mut self,
        (began, at): (Position, Time),
        host: u32,
        shape: u64,
        disk_use: Option<&DiskUse>,
        messages: &[(u32, Vec<u8>)],
    ) {
        let previous_shape = std::mem::replace(&mut self.node(host).last_shape, shape);
        self.last_messages = (at, host, messages.iter().map(|&(to, _)| to).collect());
        let test = &self.blueprint.test_hosts;
        let guests = if test.runs_in(host) { self.guests(host) } else { Vec::new() };
        let guests: Vec<_> = guests.into_iter().map(|(guest, _)| guest).collect();
        let activity = Activity { messages, disk_use, began, shape, previous_shape, guests: &guests };
        self.show_step(at, host, Action::Activity(activity));
        // Whether a command has got what it wanted is unknown, so any reply counts.
        let is_test = |&(other, _): &(u32, _)| other > hosts::CHECKER || test.runs_in(other);
        if hosts::is_server(host) && !self.blueprint.has_clients() && messages.iter().any(is_test) {
            self.note_service();
        }
    }

    pub(super) fn show_step(&mut self, at: Time, host: u32, action: Action<'_>) {
        self.show_to_quorum(host, action);
        let Some(watcher) = &self.watcher else { return };
        let (now, allows_fault) = (self.engine.now(), self.allows_fault());
        let step = Step { at, now, host, action, allows_fault, faults: &self.faults_in_effect };
        self.has_changed |= watcher.borrow_mut().observe(&step);
    }

    /// Lets the person look if the engine has stopped. Returns whether it had.
    pub(super) fn visit_stop(&mut self) -> anyhow::Result<bool> {
        let Some(look) = self.on_stop.clone() else { return Ok(false) };
        let goes_on =
            self.engine.try_call((), move |engine| engine.is_stopped().then(|| look(engine)).transpose())?;
        if goes_on == Some(false) {
            self.tell(News::Abandoned(None));
        }
        Ok(goes_on.is_some())
    }

    /// Beside a server that is down already, a crash could exceed `victims`.
    fn allows_fault(&self) -> bool {
        let is_up = |id| self.is_idle(id) || self.is_serving(id) && self.is_running(id);
        !self.is_calm() && self.blueprint.servers.iter().all(|it| is_up(it.id))
    }

    /// The links of the messages that a fault [withholds](Fault::withheld), if it begins now.
    pub(super) fn withheld_links(&self, fault: &Fault) -> Vec<(u32, u32)> {
        let (at, host, receivers) = &self.last_messages;
        let is_current = *at == self.engine.now() && fault.victims.contains(host);
        receivers
            .iter()
            .rev()
            .take(if is_current { fault.withheld } else { 0 })
            .map(|&to| (*host, to))
            .collect()
    }
}
