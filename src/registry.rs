//! The built-in agent types.
//!
//! Only this crate depends on every service, so `builtin` has to be defined here. However, Rust does not
//! allow adding an inherent method to another crate's type. [`Registry`] therefore wraps the registry that
//! the other crates use, and this module also wraps the functions that take a registry.

use std::fmt;
use std::ops::Deref;

use ovid_agent::{Agent, Configure, Division, ErasedAgent, Mistake, Setup};
#[cfg(feature = "boxes")]
use ovid_server::config::{Configuration, Finding, Format};

/// The inputs needed to create a box (a server process that hosts agents).
#[cfg(feature = "boxes")]
pub type BoxSetup = ovid_server::server::BoxSetup<Registry>;

/// Maps the type names used in configurations to agent types.
#[derive(Clone, Default)]
pub struct Registry(ovid_agent::Registry);

impl Registry {
    /// A registry without any types.
    pub fn empty() -> Self {
        Self::default()
    }

    /// A registry with the built-in agent types.
    #[cfg(not(feature = "full"))]
    pub fn builtin() -> Self {
        Self::empty()
    }

    /// A registry with the built-in agent types.
    #[cfg(feature = "full")]
    pub fn builtin() -> Self {
        Self(ovid_service::counter::register(ovid_agent::Registry::empty(), "bench-counter"))
            .with::<ovid_labs::bayou::Server>("bayou")
            .with::<ovid_labs::bayou::client::Client>("bayou-client")
            .with::<ovid_labs::chain::Chain>("chain")
            .with::<ovid_grid::talk_demo::Chat>("talk-demo")
            .with::<ovid_labs::commit::Commit>("commit")
            .with::<ovid_grid::dummy::Dummy>("dummy")
            .with::<ovid_gossip::daemon::Gossip>("gossip")
            .with::<ovid_herd::groups::Herd>("herd")
            .with::<ovid_herd::original::HerdManager>("herd-manager")
            .with::<ovid_irc::IrcServer>("irc")
            .with::<ovid_kvs::Client>("client")
            .with::<ovid_kvs::Store>("kvs")
            .with::<ovid_log::ledger::Ledger>("ledger")
            .with::<ovid_chat::service::Messenger>("messenger")
            .with::<ovid_labs::paxos::Paxos>("paxos")
            .with::<ovid_grid::tty::Tty>("tty")
    }

    /// Adds the agent type `A` under `name`. It replaces an earlier type of that name.
    #[must_use]
    pub fn with<A: Configure>(self, name: &str) -> Self
    where
        <A as Agent>::Msg: Send,
    {
        Self(self.0.with::<A>(name))
    }

    /// Registers `former` as an alias of the type `name`. A type that is itself named `former` takes
    /// precedence.
    #[must_use]
    pub fn with_former_name(self, former: &str, name: &str) -> Self {
        Self(self.0.with_former_name(former, name))
    }

    /// Creates an agent of the type `name`, or returns `None` if there is no such type.
    pub fn make(&self, name: &str, setup: &mut Setup<'_>) -> Option<Result<Box<dyn ErasedAgent>, Mistake>> {
        self.0.make(name, setup)
    }

    /// How a service of the type `name` is divided among shards, or `None` if it cannot be sharded.
    pub fn division(&self, name: &str) -> Option<Division> {
        self.0.division(name)
    }

    /// Whether there is a type `name`.
    pub fn knows(&self, name: &str) -> bool {
        self.0.knows(name)
    }

    /// All names that a configuration can use, including former ones, in ascending order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let names: std::collections::BTreeSet<&str> =
            self.0.current_names().chain(self.0.former_names()).collect();
        names.into_iter()
    }
}

/// Parses and validates a configuration that uses the agent types in `registry`.
#[cfg(feature = "boxes")]
pub fn read(text: &str, format: Format, registry: &Registry) -> Result<Configuration, Vec<Finding>> {
    ovid_server::config::read(text, format, registry)
}

/// Returns a factory for the boxes of a configuration that was read with `registry`. `tune` may change the
/// settings of each box.
///
/// ```
/// use std::time::Duration;
///
/// use ovid::agent::Registry;
/// use ovid::config::{self, Format};
/// use ovid::server::PortKind;
/// use ovid::sim::servers::{ServerWorld, Streams, box_addresses, boxes};
///
/// let text = r#"{
///     "store": {"type": "kvs", "box": "10.0.0.1:4000", "attrs": {"log": "local"}},
///     "client": {"type": "client", "box": "10.0.0.2:4000", "routes": {"kvs": {"store": 1}}}
/// }"#;
/// let registry = Registry::builtin();
/// let configuration = config::read(text, Format::Json, &registry).expect("valid");
/// let addresses = box_addresses(&configuration);
/// let maker = boxes(configuration, registry, |_, _| {});
/// let mut world = ServerWorld::new(addresses, Streams::default(), 1, maker);
/// world.start(0);
/// world.start(1);
/// let session = world.connect(1, PortKind::Masters);
/// world.send(session, b"attach client\nput k v\nget k\n");
/// world.run_for(Duration::from_secs(5));
/// assert_eq!(world.take(session), b"attached client\nok\nvalue v\n");
/// ```
#[cfg(feature = "full")]
pub fn boxes(
    configuration: Configuration,
    registry: Registry,
    tune: impl Fn(&mut ovid_server::server::Settings, &mut BoxSetup) + 'static,
) -> ovid_testbed::sim::servers::Maker {
    ovid_testbed::sim::servers::boxes(configuration, registry, tune)
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[doc(hidden)]
impl Deref for Registry {
    type Target = ovid_agent::Registry;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

#[doc(hidden)]
impl From<Registry> for ovid_agent::Registry {
    fn from(registry: Registry) -> Self {
        registry.0
    }
}
