//! What [stories](super::stories) consist of.

use super::Move;
use super::planning::Round;
use super::steps::Counted;

#[derive(Clone)]
pub(super) enum Act {
    /// With its majority, the driver first, unless the casting may choose.
    Round(Round, Option<Vec<u32>>),
    Move(Move),
    /// Waits for such a step of this server, for at most so many milliseconds.
    AwaitStep(Counted, u32, u64),
}
