//! Bugs that can be injected into a server of the overlay scenario. A server's *active view* lists its
//! neighbours, and its *passive view* lists possible replacements.

/// An injected bug, used to test the checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The active view is too large.
    Greedy,
    /// The passive view is too large.
    Boasts,
    /// The active view contains the server itself.
    Vain,
    /// The active view contains a neighbour twice.
    SeesDouble,
    /// The passive view contains a neighbour.
    Muddled,
    /// The active view contains a server to which there is no link.
    Imagines,
    /// The broadcast layer is not notified of new neighbours.
    Deaf,
    /// The broadcast layer is notified of each neighbour twice.
    Stutters,
    /// The server neither sends `Disconnect` nor closes links.
    Clings,
    /// The active view is too small.
    Modest,
    /// The server links only to servers whose number has the same parity as its own.
    Picky,
    /// The server sends no broadcasts.
    Mute,
    /// The server fails to deliver periodic broadcast number 2 from each source.
    Skips,
    /// The server announces a wrong server number.
    Pretends,
    /// The server delivers every broadcast twice.
    Repeats,
    /// The server delivers some broadcasts out of order.
    Muddles,
}
