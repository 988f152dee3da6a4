//! A *call* is a message that a host sends, or a use of its disk. A *gap* is the moment just before one. The
//! sweep and the experiments put their faults into gaps, and a saved fault is described by the calls before
//! it.

use ovid_cluster::Activity;
use ovid_engine::{DiskUse, Frame, Position, Probe};

#[derive(Default)]
pub(crate) struct Calls {
    pub(crate) all: Vec<Call>,
    /// Whether it also wants the calls after the time for faults.
    pub(crate) is_whole: bool,
    /// What the run's probes have found.
    pub(crate) stacks: Vec<Vec<Frame>>,
}

#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) host: u32,
    /// The beginning and the end of its step.
    pub(crate) began: Position,
    pub(crate) end: Position,
    pub(crate) what: What,
    /// Whether the time for faults is over.
    pub(crate) is_late: bool,
}

#[derive(Clone)]
pub(crate) enum What {
    Message {
        to: u32,
        /// Its first bytes.
        data: Vec<u8>,
        /// The number of equal messages before it in its step.
        repeats: usize,
        /// The number of its step's messages from this one on.
        rest: usize,
    },
    Disk(DiskUse),
}

impl Calls {
    pub(super) fn add(&mut self, mut calls: Vec<Call>) {
        calls.retain(|call| self.is_whole || !call.is_late);
        if self.all.len() < CALLS_MAX {
            self.all.append(&mut calls);
        }
    }
}

impl Call {
    /// Those of one step, in their order. `end` is where the run is after it.
    pub(crate) fn all_of(host: u32, activity: Activity<'_>, end: Position, is_late: bool) -> Vec<Self> {
        let Activity { messages, disk_use, began, .. } = activity;
        let sent = messages.iter().enumerate().map(|(place, (to, data))| What::Message {
            to: *to,
            data: data.clone(),
            repeats: messages[..place].iter().filter(|(_, other)| other == data).count(),
            rest: messages.len() - place,
        });
        let all = sent.chain(disk_use.cloned().map(What::Disk));
        all.map(|what| Self { host, began, end, what, is_late }).collect()
    }

    pub(crate) fn receiver(&self) -> Option<u32> {
        if let What::Message { to, .. } = self.what { Some(to) } else { None }
    }

    pub(crate) fn disk_use(&self) -> Option<&DiskUse> {
        if let What::Disk(disk_use) = &self.what { Some(disk_use) } else { None }
    }

    /// The verb and the data, as a [label](super::label) takes them.
    pub(crate) fn parts(&self) -> (&'static str, &[u8]) {
        match &self.what {
            What::Message { data, .. } => ("send", data),
            What::Disk(disk_use) => (disk_use.verb, &disk_use.name),
        }
    }

    pub(crate) fn probe(&self) -> Probe {
        let message = match &self.what {
            What::Message { data, repeats, .. } => Some((data.clone(), *repeats)),
            What::Disk(_) => None,
        };
        Probe { host: self.host, step: self.began, message }
    }
}

const CALLS_MAX: usize = 200_000;
