//! The agent types that a configuration can name.

use std::collections::BTreeMap;
use std::fmt;

use super::{Agent, Configure, Division, ErasedAgent, FRONT, Gateway, Mistake, OwnFronts, SHARD, Setup};

/// The constructor of one agent type.
pub(crate) type Make = fn(&mut Setup<'_>) -> Result<Box<dyn ErasedAgent>, Mistake>;

/// The agent types, by their names in configurations.
#[derive(Clone, Default)]
pub struct Registry {
    types: BTreeMap<String, AgentType>,
    /// Maps the type names of earlier versions to the current names.
    former: BTreeMap<String, String>,
}

#[derive(Clone, Copy)]
struct AgentType {
    make: Make,
    division: Option<Division>,
    own_fronts: Option<OwnFronts>,
    gateway: Option<Gateway>,
    restore_record: fn(u64) -> Option<Vec<u8>>,
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.types.keys()).finish()
    }
}

impl Registry {
    /// Creates a registry without any types.
    pub fn empty() -> Self {
        Self::default()
    }

    /// Adds the agent type `A` under `name`. It replaces an earlier type of that name.
    #[must_use]
    pub fn with<A: Configure>(mut self, name: &str) -> Self
    where
        <A as Agent>::Msg: Send,
    {
        let make: Make = |setup| A::configure(setup).map(<dyn ErasedAgent>::of);
        self.types.insert(
            name.to_owned(),
            AgentType {
                make,
                division: A::division(),
                own_fronts: A::own_fronts(),
                gateway: A::gateway(),
                restore_record: A::restore_record,
            },
        );
        self
    }

    /// Adds `former` as an alias for the type `name`. A type that is actually registered as `former` takes
    /// precedence.
    #[must_use]
    pub fn with_former_name(mut self, former: &str, name: &str) -> Self {
        self.former.insert(former.to_owned(), name.to_owned());
        self
    }

    fn find(&self, name: &str) -> Option<&AgentType> {
        self.types.get(name).or_else(|| self.types.get(self.former.get(name)?))
    }

    /// Creates an agent of type `name`, or returns `None` if there is no such type.
    pub fn make(&self, name: &str, setup: &mut Setup<'_>) -> Option<Result<Box<dyn ErasedAgent>, Mistake>> {
        self.find(name).map(|found| (found.make)(setup))
    }

    /// Returns the sharding hooks of type `name`, if it can be partitioned by key.
    pub fn division(&self, name: &str) -> Option<Division> {
        self.find(name)?.division
    }

    /// Returns how type `name` is sharded, if it has its own fronts (the agents that route requests to its
    /// shards).
    pub fn own_fronts(&self, name: &str) -> Option<OwnFronts> {
        self.find(name)?.own_fronts
    }

    /// Returns the gateway of type `name`, if it has one: the agent that serves clients in each of its
    /// fronts.
    pub fn gateway(&self, name: &str) -> Option<Gateway> {
        self.find(name)?.gateway
    }

    /// See [`Configure::restore_record`].
    pub fn restore_record(&self, name: &str, generation: u64) -> Option<Vec<u8>> {
        (self.find(name)?.restore_record)(generation)
    }

    /// Returns the constructor of `T/front` or `T/shard`, for a type `T` with its own fronts.
    pub fn part(&self, name: &str) -> Option<Make> {
        match name.strip_suffix(FRONT) {
            Some(service) => Some(self.own_fronts(service)?.front),
            None => Some(self.own_fronts(name.strip_suffix(SHARD)?)?.shard),
        }
    }

    /// Whether there is a type `name`.
    pub fn knows(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// Returns the current names of all types, in ascending order.
    pub fn current_names(&self) -> impl Iterator<Item = &str> {
        self.types.keys().map(String::as_str)
    }

    /// Returns the type names of earlier versions, in ascending order.
    pub fn former_names(&self) -> impl Iterator<Item = &str> {
        self.former.keys().map(String::as_str).filter(|name| self.knows(name))
    }
}
