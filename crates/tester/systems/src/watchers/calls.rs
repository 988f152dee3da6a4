//! Lists the messages and the uses of disks in a run, between which an experiment can put a fault.

use ovid_cluster::{Action, Activity, Fault, Step};
use ovid_engine::{DiskUse, Frame, Position, Probe};

#[derive(Default)]
pub(crate) struct Calls {
    pub(crate) all: Vec<Call>,
    /// Whether it also wants the calls after the time for faults.
    pub(crate) is_whole: bool,
    /// The faults that have begun.
    pub(crate) faults: Vec<(Position, Fault)>,
    /// The files of the first victim that were not synced at the last power loss.
    pub(crate) unsynced: Vec<u64>,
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
    /// `end` is where the run is after the step.
    pub(super) fn observe(
        &mut self,
        &Step { at, host, action, .. }: &Step<'_>,
        end: Position,
        is_late: bool,
    ) {
        if let Action::Fault(fault) = action {
            self.faults.push((end.at(at), fault.clone()));
        }
        let Action::Activity(Activity { messages, disk_use, began, .. }) = action else { return };
        let sent = messages.iter().enumerate().map(|(place, (to, data))| What::Message {
            to: *to,
            data: data.clone(),
            repeats: messages[..place].iter().filter(|(_, other)| other == data).count(),
            rest: messages.len() - place,
        });
        if self.all.len() < CALLS_MAX && (self.is_whole || !is_late) {
            let all = sent.chain(disk_use.cloned().map(What::Disk));
            self.all.extend(all.map(|what| Call { host, began, end, what, is_late }));
        }
    }
}

impl Call {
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
