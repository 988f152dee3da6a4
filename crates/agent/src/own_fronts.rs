//! Sharding for a service that routes its requests itself, because they cannot be divided by a key
//! ([`Division`](super::Division)).

use std::any::Any;

use super::registry::Make;
use super::{Agent, Configure, ErasedAgent, Row};

/// The suffix of the type of a service's fronts.
pub const FRONT: &str = "/front";
/// The suffix of the type of a shard's members, if the service has its own fronts.
pub const SHARD: &str = "/shard";

/// How a service of the type `T` is sharded: a configuration expands it into agents of the types `T/front`, one
/// per box, and `T/shard`.
#[derive(Clone, Copy, Debug)]
pub struct OwnFronts {
    pub(super) front: Make,
    pub(super) shard: Make,
    /// The attributes that are addresses for clients. Each may be a list with one entry per box.
    pub addresses: &'static [&'static str],
    /// The address among them that is only advertised, so that boxes on one machine may share it.
    pub advertised: &'static str,
    /// The attributes that the members of shards get as well as the fronts.
    pub shared: &'static [&'static str],
    /// Creates an empty state for checking a restore.
    pub restored: fn() -> Box<dyn RestoredShard>,
}

impl OwnFronts {
    /// Fronts of the type `F` and members of the type `S`, whose state is `R`, without special attributes.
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

/// The state of one shard, rebuilt from a backup to check that the shards fit together. Data that cannot be decoded
/// is skipped, as the servers will do.
pub trait RestoredShard: Any {
    /// Adds a part of a snapshot.
    fn add_rows(&mut self, rows: &[Row], is_first: bool, is_last: bool);

    /// Applies a record of the log.
    fn add_record(&mut self, record: &[u8]);

    /// For the first shard: the number of shards that the service had.
    fn shard_count(&self) -> Option<usize>;

    /// For the first shard: the kind of change that `other` has and this one lacks.
    fn lacks(&self, other: &dyn RestoredShard) -> Option<&'static str>;
}

/// Whether agents of these types can continue each other's logs. When a service with its own fronts is sharded,
/// its log becomes that of the first shard.
pub fn have_same_records(one: &str, other: &str) -> bool {
    one.strip_suffix(SHARD).unwrap_or(one) == other.strip_suffix(SHARD).unwrap_or(other)
}
