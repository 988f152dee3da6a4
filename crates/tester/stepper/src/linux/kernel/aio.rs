//! The contexts and the running operations of asynchronous I/O (`io_submit(2)`).

use std::collections::VecDeque;
use std::rc::Rc;

use ovid_sorted::SortedMap;

use super::Kernel;
use super::open_files::{Channel, Copies};
use crate::files::durability::Barrier;
use crate::host::tracee::Tracee;

#[derive(Default)]
pub(crate) struct Aio {
    /// The finished operations, by process and context.
    pub(crate) contexts: SortedMap<(Tracee, u64), VecDeque<Event>>,
    /// The number of events that each has been created for.
    pub(crate) capacities: SortedMap<(Tracee, u64), u32>,
    pub(crate) running: Vec<Operation>,
}

/// The fields of `struct io_event`.
pub(crate) type Event = [u64; 4];

pub(crate) struct Operation {
    pub(crate) context: (Tracee, u64),
    pub(crate) due_ns: u64,
    pub(crate) event: Event,
    pub(crate) sync: Option<Barrier>,
    pub(crate) eventfd: Option<Rc<Channel>>,
}

impl Aio {
    pub(crate) fn duplicate(&self, copies: &mut impl Copies) -> Self {
        let mut copy = Self::default();
        for (&(owner, id), events) in &self.contexts {
            copy.contexts.insert((copies.process(owner), id), events.clone());
        }
        for (&(owner, id), &capacity) in &self.capacities {
            copy.capacities.insert((copies.process(owner), id), capacity);
        }
        for operation in &self.running {
            let (owner, id) = operation.context;
            // An operation can outlive its process.
            let owner =
                if self.contexts.contains_key(&operation.context) { copies.process(owner) } else { owner };
            let eventfd = operation.eventfd.as_ref().map(|it| copies.channel(it));
            copy.running.push(Operation { context: (owner, id), eventfd, ..*operation });
        }
        copy
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.running.iter().map(|operation| operation.due_ns).min()
    }

    pub(crate) fn forget(&mut self, process: Tracee) {
        self.contexts.retain(|context, _| context.0 != process);
        self.capacities.retain(|context, _| context.0 != process);
    }
}

impl Kernel {
    pub(crate) fn finish_operations(&mut self) {
        let now_ns = self.shared.clock.now();
        let due: Vec<_> = self.aio.running.extract_if(.., |operation| operation.due_ns <= now_ns).collect();
        for operation in due {
            if let Some(barrier) = operation.sync {
                self.storage.files.table().end_sync(barrier);
            }
            if let Some(events) = self.aio.contexts.get_mut(&operation.context) {
                events.push_back(operation.event);
            }
            if let Some(eventfd) = operation.eventfd {
                eventfd.table().increment(eventfd.id);
            }
            self.progress.changes += 1;
            self.touch_files();
        }
    }
}

/// The default of `fs.aio-max-nr`.
pub(crate) const EVENTS_MAX: usize = 65_536;
