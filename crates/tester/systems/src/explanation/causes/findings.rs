//! What the experiments on a failure's last fault have shown.

use std::time::Duration;

use ovid_cluster::Kind;

use crate::schedule::exact::ExactFault;
use crate::schedule::watchers::calls::Call;

#[derive(Default)]
pub(super) struct Findings {
    /// The run passes if the fault lasts only this long, or delays messages only by this much.
    pub(super) harmless: Option<Duration>,
    pub(super) loss: Option<Loss>,
    /// Whether the fault begins just before a call, rather than at some time between two.
    pub(super) is_at_call: bool,
    pub(super) after: Side,
    pub(super) before: Side,
    /// The number of other moments at which it has given the same failure.
    pub(super) other_moments: usize,
    /// The variant of the fault with which the run passes, if one is nearer than leaving it out.
    pub(super) passing: Option<ExactFault>,
}

/// A call on one side of the fault.
#[derive(Default)]
pub(super) struct Side {
    pub(super) call: Option<Call>,
    /// Whether the run passes if the fault comes just beyond this call.
    pub(super) is_edge: bool,
    /// Whether it then neither passes nor fails in the same way.
    pub(super) differs: bool,
}

/// What a power loss must take.
pub(super) enum Loss {
    /// The run passes if this file is synced. The call is its last write, if it has one.
    File(Option<Call>),
    /// It passes if everything is synced.
    Something,
    /// It also fails then.
    Nothing,
}

/// Whether a fault does harm by what it interrupts. The others do so by the calls that they hit.
pub(super) fn interrupts(kind: Kind) -> bool {
    matches!(kind, Kind::Kill | Kind::PowerLoss | Kind::Terminate | Kind::Pause | Kind::Reset)
        || kind.hits_clients()
}
