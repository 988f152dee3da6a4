//! What can be wrong with a server on purpose.

/// A deliberate bug in a server, for the tests of the checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// Its active view is too large.
    Greedy,
    /// Its passive view is too large.
    Boasts,
    /// Its active view contains itself.
    Vain,
    /// Its active view contains a neighbour twice.
    SeesDouble,
    /// Its passive view contains a neighbour.
    Muddled,
    /// Its active view contains a server to which it has no link.
    Imagines,
    /// Its layer is not notified of neighbours.
    Deaf,
    /// Its layer is notified of each neighbour twice.
    Stutters,
    /// It neither sends `Disconnect` nor closes links.
    Clings,
    /// Its active view is too small.
    Modest,
    /// It links only with servers whose number has the same parity as its own.
    Picky,
    /// It sends no broadcasts.
    Mute,
    /// It skips a broadcast of each repeated series.
    Skips,
    /// It announces a wrong server number.
    Pretends,
    /// It delivers every broadcast twice.
    Repeats,
    /// It delivers some broadcasts in the wrong order.
    Muddles,
}
