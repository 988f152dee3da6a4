//! Sharding for services that cannot use a [`Division`](super::Division), because their requests cannot be
//! partitioned by a key. Such a service provides its own fronts: the agents that accept requests from clients
//! and route them to the shards.

use std::any::Any;

use super::registry::Make;
use super::{Agent, Configure, ErasedAgent, Row, WireError};

/// The suffix that turns a service's type name into the type name of its fronts.
pub const FRONT: &str = "/front";
/// The suffix that turns a service's type name into the type name of its shard members. It applies only to
/// services with their own fronts.
pub const SHARD: &str = "/shard";

/// Describes how a service of type `T` is sharded. A configuration expands the service into one `T/front`
/// agent on each box, and `T/shard` agents, which are the members (replicas) of the shards.
#[derive(Clone, Copy, Debug)]
pub struct OwnFronts {
    pub(super) front: Make,
    pub(super) shard: Make,
    /// The attributes that hold client-facing addresses. Each may be a list with one entry per box.
    pub addresses: &'static [&'static str],
    /// The attribute with an address that is only advertised, never bound. Boxes on the same machine may
    /// therefore use the same value for it.
    pub advertised: &'static str,
    /// The attributes that are passed to the shard members as well as to the fronts.
    pub shared: &'static [&'static str],
    /// Creates an empty shard state, into which a backup is loaded to validate it.
    pub restored: fn() -> Box<dyn RestoredShard>,
}

impl OwnFronts {
    /// Describes a service with fronts of type `F`, shard members of type `S`, shard state `R`, and no
    /// special attributes.
    pub fn of<F: Configure, S: Configure, R: RestoredShard + Default>() -> Self
    where
        <F as Agent>::Msg: Send,
        <S as Agent>::Msg: Send,
    {
        Self {
            front: |setup| F::configure(setup).map(<dyn ErasedAgent>::of),
            shard: |setup| S::configure(setup).map(<dyn ErasedAgent>::of),
            addresses: &[],
            advertised: "",
            shared: &[],
            restored: || Box::new(R::default()),
        }
    }
}

/// The state of one shard, rebuilt from a backup to check that the shards are mutually consistent. Loading
/// fails at the same data at which a server would halt.
pub trait RestoredShard: Any {
    /// Loads a chunk of a snapshot.
    fn add_rows(&mut self, rows: &[Row], is_first: bool, is_last: bool) -> Result<(), WireError>;

    /// Applies a log record.
    fn add_record(&mut self, record: &[u8]) -> Result<(), WireError>;

    /// Returns the number of shards that the service had when it was backed up. Called on the first shard.
    fn shard_count(&self) -> Option<usize>;

    /// Checks whether `other` has applied a change that this shard lacks, and if so, returns the kind of
    /// change. Called on the first shard.
    fn lacks(&self, other: &dyn RestoredShard) -> Option<&'static str>;
}

/// Whether agents of the types `one` and `other` can take over each other's logs. That holds for equal types.
/// It also holds for `T` and `T/shard`, because when a service with its own fronts is sharded, its log
/// becomes the first shard's log.
pub fn have_same_records(one: &str, other: &str) -> bool {
    one.strip_suffix(SHARD).unwrap_or(one) == other.strip_suffix(SHARD).unwrap_or(other)
}
