//! The anomalies, and the isolation levels that forbid them.

use crate::history::Model;

/// A transactional anomaly. [`Anomaly::name`] follows the naming of Elle, Jepsen's transaction checker.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Anomaly {
    /// A read returned a value that was never written.
    GarbageRead,
    DuplicateElements,
    /// Reads of a list disagree about the order of appends.
    IncompatibleOrder,
    /// A value reappeared after a value that is newer in real-time order.
    CyclicVersions,
    WriteCycle,
    AbortedRead,
    IntermediateRead,
    FutureRead,
    CircularInformation,
    /// A transaction observed one write of another transaction and then missed an earlier one.
    ObservedTransactionVanishes,
    /// A read did not return an earlier write of its own transaction.
    MissedOwnWrite,
    /// A read contradicts an earlier step of its transaction in another way.
    Internal,
    LostUpdate,
    SingleAntiDependency,
    NonadjacentAntiDependencies,
    AntiDependencies,
}

impl Anomaly {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::GarbageRead => "invented",
            Self::DuplicateElements => "duplicate-elements",
            Self::IncompatibleOrder => "incompatible-order",
            Self::CyclicVersions => "cyclic-versions",
            Self::WriteCycle => "G0",
            Self::AbortedRead => "G1a",
            Self::IntermediateRead => "G1b",
            Self::FutureRead => "future-read",
            Self::CircularInformation => "G1c",
            Self::ObservedTransactionVanishes => "OTV",
            Self::MissedOwnWrite | Self::Internal => "internal",
            Self::LostUpdate => "lost-update",
            Self::SingleAntiDependency => "G-single",
            Self::NonadjacentAntiDependencies => "G-nonadjacent",
            Self::AntiDependencies => "G2-item",
        }
    }

    /// A short explanation that completes the sentence "This is ...".
    pub(super) fn meaning(self) -> &'static str {
        match self {
            Self::GarbageRead => "a garbage read",
            Self::DuplicateElements => "duplicate-elements: one append took effect twice",
            Self::IncompatibleOrder => "incompatible-order: reads disagree about the order of appends",
            Self::CyclicVersions => "cyclic-versions: a value reappeared after a newer one",
            Self::WriteCycle => "G0, a dirty write: the writes of transactions are interleaved",
            Self::AbortedRead => "G1a, an aborted read",
            Self::IntermediateRead => "G1b, an intermediate read: the value was not its writer's final write",
            Self::FutureRead => "a future read",
            Self::CircularInformation => {
                "G1c, circular information flow: the transactions saw each other's effects"
            }
            Self::ObservedTransactionVanishes => {
                "OTV, observed transaction vanishes: a reader saw one write of a transaction, then missed \
                 another"
            }
            Self::MissedOwnWrite => {
                "an internal anomaly: at every level, a transaction must see its own writes"
            }
            Self::Internal => "an internal anomaly: a read contradicts an earlier step of its transaction",
            Self::LostUpdate => "a lost update",
            Self::SingleAntiDependency => {
                "G-single, read skew: a transaction saw only some of another's writes"
            }
            Self::NonadjacentAntiDependencies => {
                "G-nonadjacent, long fork: two transactions saw writes in opposite orders"
            }
            Self::AntiDependencies => "G2-item, write skew: the transactions missed each other's writes",
        }
    }

    /// Whether `model` forbids this anomaly. The rules follow Adya's isolation levels and, for the anomaly
    /// `internal`, the axiom of Cerone, Bernardi and Gotsman (CONCUR 2015). Unlike Elle, this function also
    /// forbids `internal` under repeatable read, because the name of that level promises that a second read
    /// of a key returns the same value. Every level requires a transaction to see its own writes, because
    /// that is part of Adya's definition of a history.
    pub(super) fn is_forbidden_by(self, model: Model) -> bool {
        match self {
            Self::GarbageRead
            | Self::DuplicateElements
            | Self::IncompatibleOrder
            | Self::WriteCycle
            | Self::MissedOwnWrite => true,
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
