//! Bugs that can be injected into a server of the overlay scenario. A server's *active view* lists its
//! neighbours, and its *passive view* lists possible replacements.

/// An injected bug, used to test the checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The active view is too large.
    ActiveViewTooLarge,
    /// The passive view is too large.
    PassiveViewTooLarge,
    /// The active view contains the server itself.
    SelfInActiveView,
    /// The active view contains a neighbour twice.
    DuplicateNeighbour,
    /// The passive view contains a neighbour.
    OverlappingViews,
    /// The active view contains a server to which there is no link.
    NeighbourWithoutLink,
    /// The broadcast layer is not notified of new neighbours.
    MissingNeighbourUp,
    /// The broadcast layer is notified of each neighbour twice.
    DuplicateNeighbourUp,
    /// The server neither sends `Disconnect` nor closes links.
    NeverDisconnects,
    /// The active view is too small.
    ActiveViewTooSmall,
    /// The server links only to servers whose number has the same parity as its own.
    SameParityOnly,
    /// The server sends no broadcasts.
    NoBroadcasts,
    /// The server fails to deliver periodic broadcast number 2 from each source.
    SkippedDelivery,
    /// The server announces a wrong server number.
    WrongServerNumber,
    /// The server delivers every broadcast twice.
    DuplicateDelivery,
    /// The server delivers some broadcasts out of order.
    ReorderedDelivery,
}
