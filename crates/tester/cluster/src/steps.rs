//! The one stream of classified steps, by which a search watches a run and finds the moments of its faults.

use ovid_agent::time::Time;
use ovid_engine::{DiskUse, Position};

use crate::blueprint::Kind;
use crate::fault::Fault;

/// Something that a host has done, or that was done to it.
#[derive(Clone, Copy)]
pub struct Step<'a> {
    /// By the host's clock, which may be ahead of the run's.
    pub at: Time,
    /// By the run's clock.
    pub now: Time,
    pub host: u32,
    pub action: Action<'a>,
    /// Whether a fault may begin whichever host it hits: all servers run, and the test allows it.
    pub allows_fault: bool,
    /// The kinds of the faults that are in effect.
    pub faults: &'a [Kind],
}

#[derive(Clone, Copy)]
pub enum Action<'a> {
    /// The host has sent messages, or uses its disk.
    Activity(Activity<'a>),
    /// It is about to rename or delete a file.
    Replacement,
    /// The assertion with this name has held.
    Assertion(&'a str),
    /// A write has succeeded at the client of this server.
    Acknowledgement,
    /// A fault has begun. Its host is [`CONTROL`](crate::hosts::CONTROL).
    Fault(&'a Fault),
}

#[derive(Clone, Copy)]
pub struct Activity<'a> {
    /// Each with its receiver. They are still on the wire.
    pub messages: &'a [(u32, Vec<u8>)],
    pub disk_use: Option<&'a DiskUse>,
    pub began: Position,
    /// The shape of the messages, and that of the host's previous activity.
    pub shape: u64,
    pub previous_shape: u64,
    /// The test's hosts whose commands run inside this one, and so may have caused it.
    pub guests: &'a [u32],
}

pub trait Watcher {
    /// Whether it wants each [`Action::Activity`]. The engine stops for those, so they cost time.
    fn needs_activity(&self) -> bool;

    /// Returns whether a task that waits for it may be able to continue.
    fn observe(&mut self, step: &Step<'_>) -> bool;
}
