//! The anomalies, and which level forbids them.

use crate::history::Model;

/// What can be wrong with transactions. The names are those of Elle.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Anomaly {
    /// A read found a value that nobody wrote.
    Invented,
    DuplicateElements,
    /// Reads of a list that no single order of appends explains.
    IncompatibleOrder,
    /// At a level with real-time order: a value came back after a newer one.
    CyclicVersions,
    WriteCycle,
    AbortedRead,
    IntermediateRead,
    FutureRead,
    CircularInformation,
    /// A transaction saw one effect of another one, and then missed an earlier one.
    ObservedTransactionVanishes,
    Internal,
    LostUpdate,
    SingleAntiDependency,
    NonadjacentAntiDependencies,
    AntiDependencies,
}

impl Anomaly {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Invented => "invented",
            Self::DuplicateElements => "duplicate-elements",
            Self::IncompatibleOrder => "incompatible-order",
            Self::CyclicVersions => "cyclic-versions",
            Self::WriteCycle => "G0",
            Self::AbortedRead => "G1a",
            Self::IntermediateRead => "G1b",
            Self::FutureRead => "future-read",
            Self::CircularInformation => "G1c",
            Self::ObservedTransactionVanishes => "OTV",
            Self::Internal => "internal",
            Self::LostUpdate => "lost-update",
            Self::SingleAntiDependency => "G-single",
            Self::NonadjacentAntiDependencies => "G-nonadjacent",
            Self::AntiDependencies => "G2-item",
        }
    }

    /// A few words for those who do not know the name, after "this is".
    pub(super) fn meaning(self) -> &'static str {
        match self {
            Self::Invented => "a value from nowhere",
            Self::DuplicateElements => "duplicate-elements: one append took effect twice",
            Self::IncompatibleOrder => "incompatible-order: a list has one order of appends",
            Self::CyclicVersions => "cyclic-versions: a value came back after a newer one",
            Self::WriteCycle => "G0, a dirty write: the writes of transactions are mixed",
            Self::AbortedRead => "G1a, an aborted read",
            Self::IntermediateRead => "G1b, an intermediate read: not the last write of its transaction",
            Self::FutureRead => "a future read",
            Self::CircularInformation => "G1c, circular information flow: each saw effects of the other",
            Self::ObservedTransactionVanishes => {
                "OTV, an observed transaction that vanishes: it was seen, and then only in part"
            }
            Self::Internal => "an internal anomaly: a transaction has to find what it read or wrote before",
            Self::LostUpdate => "a lost update",
            Self::SingleAntiDependency => {
                "G-single, read skew: it saw one effect of a transaction, but not all"
            }
            Self::NonadjacentAntiDependencies => {
                "G-nonadjacent, long fork: two saw writes in opposite orders"
            }
            Self::AntiDependencies => "G2-item, write skew: each missed what the other wrote",
        }
    }

    /// Adya's levels and, for `internal`, the axiom of Cerone, Bernardi and Gotsman (CONCUR 2015). A second read of a key
    /// that finds another value is what repeatable read is named after; Elle does not count it there.
    pub(super) fn is_forbidden_by(self, model: Model) -> bool {
        match self {
            Self::Invented | Self::DuplicateElements | Self::IncompatibleOrder | Self::WriteCycle => true,
            Self::AbortedRead | Self::IntermediateRead | Self::FutureRead | Self::CircularInformation => {
                model != Model::ReadUncommitted
            }
            Self::ObservedTransactionVanishes => {
                !matches!(model, Model::ReadUncommitted | Model::ReadCommitted)
            }
            Self::Internal
            | Self::LostUpdate
            | Self::SingleAntiDependency
            | Self::NonadjacentAntiDependencies => {
                matches!(
                    model,
                    Model::RepeatableRead
                        | Model::SnapshotIsolation
                        | Model::Serializable
                        | Model::StrictSerializable
                )
            }
            Self::AntiDependencies => {
                matches!(model, Model::RepeatableRead | Model::Serializable | Model::StrictSerializable)
            }
            Self::CyclicVersions => model == Model::StrictSerializable,
        }
    }
}
