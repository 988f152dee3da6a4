//! Creating an agent from its entry in a configuration.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;

use super::{Agent, Division, Guard, PortId};
use crate::rng::Rng;
use crate::secrets::scrub;
use crate::time::{Calendar, Time};

/// The attributes of an agent: names and JSON values. Its `Debug` output is [redacted](Self::redacted).
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Attrs(pub serde_json::Map<String, Value>);

/// An error in an agent's entry. The agent was not created, and the configuration has to be corrected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{}: {what}", field.join("."))]
pub struct Mistake {
    /// The path of the field within the entry, such as `["attrs", "period_ms"]`.
    pub field: Vec<String>,
    /// What is wrong, and what is expected.
    pub what: String,
}

impl Mistake {
    /// Creates an error for the attribute `name`.
    pub fn in_attr(name: &str, what: impl Into<String>) -> Self {
        Self { field: vec!["attrs".to_owned(), name.to_owned()], what: what.into() }
    }

    /// Creates an error for the route `name`.
    pub fn in_route(name: &str, what: impl Into<String>) -> Self {
        Self { field: vec!["routes".to_owned(), name.to_owned()], what: what.into() }
    }
}

/// An agent that can be created from a configuration.
pub trait Configure: Agent + Sized + Send + 'static {
    /// Creates the agent from the attributes and routes in `setup`. Any attribute or route that this function
    /// does not read is reported as a configuration error.
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake>;

    /// Returns the hooks that let a configuration partition the service with its `shards` setting. A
    /// `Divisible` type returns the result of `ovid::agents::shard::division`. By default, a service cannot
    /// be partitioned.
    fn division() -> Option<Division> {
        None
    }

    /// Returns the front and shard types, if the service provides its own fronts to route requests to its
    /// shards.
    #[doc(hidden)]
    fn own_fronts() -> Option<super::OwnFronts> {
        None
    }

    /// Returns the service's gateway, if it has one: the agent that serves clients in each of its fronts.
    #[doc(hidden)]
    fn gateway() -> Option<super::Gateway> {
        None
    }

    /// Returns the record that ends a log restored from a backup, if the service must know that it has lost
    /// writes. `generation` is higher than in every earlier restore of this service.
    #[doc(hidden)]
    fn restore_record(_generation: u64) -> Option<Vec<u8>> {
        None
    }
}

/// Where an agent's log is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogKeeper {
    /// The agent has no log.
    Nothing,
    /// In the memory of the agent's process.
    Memory,
    /// On the disk of the agent's own box. The agent is always the leader of such a log, and gets no
    /// [`Input::Leads`](super::Input::Leads).
    Disk,
    /// Replicated across several boxes.
    Members,
}

/// An agent's view of its entry in a configuration.
pub struct Setup<'a> {
    id: &'a str,
    attrs: &'a Attrs,
    routes: &'a [String],
    seed: u64,
    secret: Option<[u8; 32]>,
    calendar: Calendar,
    log: LogKeeper,
    shard: Option<u32>,
    attrs_asked: BTreeSet<String>,
    routes_asked: BTreeSet<String>,
    any_route: bool,
    guards: Vec<(PortId, Guard)>,
    has_anonymous_tls: bool,
}

impl fmt::Debug for Setup<'_> {
    /// Omits the secret, and the bookkeeping of which fields were read.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, attrs, routes, seed, calendar, .. } = self;
        let mut shown = f.debug_struct("Setup");
        shown.field("id", id).field("attrs", attrs).field("routes", routes);
        shown.field("seed", seed).field("calendar", calendar).finish_non_exhaustive()
    }
}

impl<'a> Setup<'a> {
    /// Creates the setup of agent `id` from its attributes, its route names in ascending order, and its seed.
    pub fn new(id: &'a str, attrs: &'a Attrs, routes: &'a [String], seed: u64) -> Self {
        Self {
            id,
            attrs,
            routes,
            seed,
            secret: None,
            calendar: Calendar::default(),
            log: LogKeeper::Members,
            shard: None,
            attrs_asked: BTreeSet::new(),
            routes_asked: BTreeSet::new(),
            any_route: false,
            guards: Vec::new(),
            has_anonymous_tls: false,
        }
    }

    /// Sets the bytes for [`Setup::secret`], which come from the system's random source.
    #[must_use]
    pub fn with_secret(self, secret: Option<[u8; 32]>) -> Self {
        Self { secret, ..self }
    }

    /// Sets the Unix time at which the host's clock started, in milliseconds.
    #[must_use]
    pub fn begun_at_unix_ms(self, unix_ms_at_start: u64) -> Self {
        self.with_calendar(Calendar::new(unix_ms_at_start))
    }

    /// Sets the host's calendar. The host may correct it while the agent runs.
    #[must_use]
    pub fn with_calendar(self, calendar: Calendar) -> Self {
        Self { calendar, ..self }
    }

    /// Sets where the log is kept. The default is [`LogKeeper::Members`].
    #[must_use]
    pub fn with_log(self, log: LogKeeper) -> Self {
        Self { log, ..self }
    }

    /// Sets the agent's zero-based shard number.
    #[must_use]
    pub fn with_shard(self, shard: u32) -> Self {
        Self { shard: Some(shard), ..self }
    }

    /// Asks the host to guard `port` whenever the agent opens it.
    #[doc(hidden)]
    pub fn guard_port(&mut self, port: PortId, guard: Guard) {
        self.guards.push((port, guard));
    }

    /// Returns the ports that the agent wants guarded.
    #[doc(hidden)]
    pub fn guards(&self) -> &[(PortId, Guard)] {
        &self.guards
    }

    /// Asks the host to encrypt the agent's TLS connections without authenticating its peers, because they
    /// have no certificate authority in common.
    #[doc(hidden)]
    pub fn use_anonymous_tls(&mut self) {
        self.has_anonymous_tls = true;
    }

    /// Returns whether the agent has called [`Setup::use_anonymous_tls`].
    #[doc(hidden)]
    pub fn has_anonymous_tls(&self) -> bool {
        self.has_anonymous_tls
    }

    /// Returns the agent's ID.
    pub fn id(&self) -> &'a str {
        self.id
    }

    /// Returns the agent's random number generator. A real server uses a new seed on every start. A
    /// simulation is deterministic for a given seed.
    pub fn rng(&self) -> Rng {
        Rng::new(self.seed)
    }

    /// Returns 32 secret bytes from which the agent can derive keys. On a real server they come from the
    /// system's random source and cannot be guessed. In a simulation they come from the agent's seed, so that
    /// runs are reproducible.
    ///
    /// Do not use [`Setup::rng`] for keys: its seed has only 64 bits and appears in the log output.
    pub fn secret(&self) -> [u8; 32] {
        self.secret.unwrap_or_else(|| self.rng().bytes())
    }

    /// Returns the Unix time in milliseconds at [`Time::ZERO`], when the host's clock started, or 0 if the
    /// host has no calendar. The host may correct its calendar later, so an agent that needs wall-clock time
    /// more than once should use the [`calendar`](Self::calendar).
    pub fn unix_ms_at_start(&self) -> u64 {
        self.calendar.unix_ms(Time::ZERO)
    }

    /// Returns the host's calendar, which provides wall-clock time.
    pub fn calendar(&self) -> Calendar {
        self.calendar.clone()
    }

    /// Returns where the agent's log is kept.
    pub fn log(&self) -> LogKeeper {
        self.log
    }

    /// Returns the agent's zero-based shard number. An unsharded service is shard 0.
    pub fn shard(&self) -> u32 {
        self.shard.unwrap_or_default()
    }

    /// Whether the agent has been given a shard number, as part of a service that spans several boxes.
    #[doc(hidden)]
    pub fn is_shard(&self) -> bool {
        self.shard.is_some()
    }

    /// Whether the host will call [`Agent::take_rows`] and store the rows as a snapshot.
    pub fn log_keeps_rows(&self) -> bool {
        matches!(self.log, LogKeeper::Disk | LogKeeper::Members)
    }

    /// Returns the attribute `name`, if it is set.
    pub fn attr<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, Mistake> {
        self.attrs_asked.insert(name.to_owned());
        let Some(value) = self.attrs.0.get(name) else { return Ok(None) };
        let mistake =
            |error: serde_json::Error| Mistake::in_attr(name, scrub(error.to_string(), name, value));
        T::deserialize(value).map(Some).map_err(mistake)
    }

    /// Returns the attribute `name`, or `default` if it is not set.
    pub fn attr_or<T: DeserializeOwned>(&mut self, name: &str, default: T) -> Result<T, Mistake> {
        Ok(self.attr(name)?.unwrap_or(default))
    }

    /// Returns the attribute `name`, or an error if it is not set.
    pub fn need_attr<T: DeserializeOwned>(&mut self, name: &str) -> Result<T, Mistake> {
        self.attr(name)?.ok_or_else(|| Mistake::in_attr(name, "is required but missing"))
    }

    /// Returns the attribute `name` as a duration, or `default` if it is not set. The value must be a
    /// positive whole number of milliseconds.
    pub fn ms_or(&mut self, name: &str, default: Duration) -> Result<Duration, Mistake> {
        match self.attr::<u64>(name)? {
            None => Ok(default),
            Some(0) => Err(Mistake::in_attr(name, "expected at least 1 millisecond")),
            Some(ms) => Ok(Duration::from_millis(ms)),
        }
    }

    /// Declares that the agent sends to the route `name`. Returns an error if the route does not exist.
    pub fn need_route(&mut self, name: &str) -> Result<(), Mistake> {
        if self.has_route(name) { Ok(()) } else { Err(Mistake::in_route(name, "is required but missing")) }
    }

    /// Declares that the agent sends to the optional route `name`, and returns whether the route exists.
    pub fn has_route(&mut self, name: &str) -> bool {
        self.routes_asked.insert(name.to_owned());
        self.routes.iter().any(|route| route == name)
    }

    /// Declares that the agent may send to any route, and returns the names of all routes in ascending order.
    pub fn all_routes(&mut self) -> &'a [String] {
        self.any_route = true;
        self.routes
    }

    /// Returns an error for each attribute and route that the agent has not read.
    pub fn unused(&self) -> Vec<Mistake> {
        let attrs = self.attrs.0.keys().filter(|name| !self.attrs_asked.contains(*name));
        let routes = self.routes.iter().filter(|name| !self.any_route && !self.routes_asked.contains(*name));
        attrs
            .map(|name| Mistake::in_attr(name, known("attribute", &self.attrs_asked)))
            .chain(routes.map(|name| Mistake::in_route(name, known("route", &self.routes_asked))))
            .collect()
    }
}

fn known(what: &str, known: &BTreeSet<String>) -> String {
    if known.is_empty() {
        return format!("unknown {what}; agents of this type have none");
    }
    let known: Vec<&str> = known.iter().map(String::as_str).collect();
    format!("unknown {what}; known are {}", known.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attrs(json: &str) -> Attrs {
        serde_json::from_str(json).expect("an object")
    }

    #[test]
    fn errors_name_their_field() {
        let attrs = attrs(r#"{"period_ms": "soon", "extra": 1, "wait_ms": 0}"#);
        let routes = ["peers".to_owned(), "stray".to_owned()];
        let mut setup = Setup::new("a", &attrs, &routes, 1);
        let error = setup.attr::<u64>("period_ms").expect_err("no number");
        assert_eq!(error.field, ["attrs", "period_ms"]);
        let error = setup.ms_or("wait_ms", Duration::from_millis(5)).expect_err("zero");
        assert_eq!(error.to_string(), "attrs.wait_ms: expected at least 1 millisecond");
        assert_eq!(setup.need_attr::<u64>("name").expect_err("missing").field, ["attrs", "name"]);
        assert!(setup.need_route("peers").is_ok());
        assert_eq!(setup.need_route("log").expect_err("missing").field, ["routes", "log"]);
        let unused: Vec<Vec<String>> = setup.unused().into_iter().map(|mistake| mistake.field).collect();
        assert_eq!(unused, [["attrs", "extra"], ["routes", "stray"]]);
    }

    #[test]
    fn a_secret_comes_from_the_seed_if_none_is_given_and_is_not_shown() {
        let attrs = Attrs::default();
        let of = |seed, secret| Setup::new("a", &attrs, &[], seed).with_secret(secret);
        assert_eq!(of(1, None).secret(), of(1, None).secret());
        assert_ne!(of(1, None).secret(), of(2, None).secret());
        assert_eq!(of(1, Some([7; 32])).secret(), [7; 32]);
        assert!(!format!("{:?}", of(1, Some([7; 32]))).contains("7, 7"));
    }

    #[test]
    fn an_agent_that_takes_all_routes_has_no_unused_one() {
        let (attrs, routes) = (Attrs::default(), ["bob".to_owned()]);
        let mut setup = Setup::new("a", &attrs, &routes, 1);
        assert_eq!(setup.all_routes(), ["bob"]);
        assert!(setup.unused().is_empty());
    }
}
