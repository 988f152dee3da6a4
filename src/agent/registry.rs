//! The agent types that a configuration can name.

use std::collections::BTreeMap;
use std::fmt;

use super::{Agent, Configure, Division, ErasedAgent, Mistake, Setup};

/// Makes an agent of one type.
pub(crate) type Make = fn(&mut Setup<'_>) -> Result<Box<dyn ErasedAgent>, Mistake>;

/// The agent types, by their names in configurations.
#[derive(Clone, Default)]
pub struct Registry {
    makers: BTreeMap<String, Make>,
    /// How services of the types that can be divided are divided.
    divisions: BTreeMap<String, Division>,
    /// Names that types had in earlier versions, with their present names.
    former: BTreeMap<String, String>,
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.makers.keys()).finish()
    }
}

impl Registry {
    /// A registry without any types.
    pub fn empty() -> Self {
        Self::default()
    }

    /// Adds the agent type `A` under `name`. It replaces an earlier type of that name.
    #[must_use]
    pub fn with<A: Configure>(mut self, name: &str) -> Self
    where
        <A as Agent>::Msg: Send,
    {
        self.makers.insert(name.to_owned(), |setup| A::configure(setup).map(<dyn ErasedAgent>::of));
        match A::division() {
            Some(division) => self.divisions.insert(name.to_owned(), division),
            None => self.divisions.remove(name),
        };
        self
    }

    /// Lets configurations call the type `name` by the name that it had before. A type that is called so now comes first.
    #[must_use]
    pub fn with_former_name(mut self, former: &str, name: &str) -> Self {
        self.former.insert(former.to_owned(), name.to_owned());
        self
    }

    fn maker(&self, name: &str) -> Option<&Make> {
        self.makers.get(name).or_else(|| self.makers.get(self.former.get(name)?))
    }

    /// Makes an agent of the type `name`; `None` if there is no such type.
    pub fn make(&self, name: &str, setup: &mut Setup<'_>) -> Option<Result<Box<dyn ErasedAgent>, Mistake>> {
        self.maker(name).map(|make| make(setup))
    }

    /// How a service of the type `name` can be divided among shards, if it can.
    pub fn division(&self, name: &str) -> Option<Division> {
        let name = if self.makers.contains_key(name) { name } else { self.former.get(name)? };
        self.divisions.get(name).copied()
    }

    /// Whether there is a type `name`.
    pub fn knows(&self, name: &str) -> bool {
        self.maker(name).is_some()
    }

    /// The present names of all types, ascending.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.makers.keys().map(String::as_str)
    }
}
