//! The client port of a service that is sharded through a [`Division`](super::Division). Such a service uses
//! the generic *fronts*, the proxies that route each request to its shard.

use std::net::SocketAddr;

use super::registry::Make;
use super::{Agent, Configure, ErasedAgent, HttpAccess, HttpSettings, Mistake, SecretText, Setup};
use crate::rng::Rng;

/// An agent that runs inside each front of a service, and turns clients' requests into the service's
/// messages. By default it gets all attributes of the service, except those of the log.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Gateway {
    make: Make,
    /// The attributes that hold client-facing addresses. Each may be a list with one entry per box.
    pub addresses: &'static [&'static str],
    attrs: Option<&'static [&'static str]>,
}

impl Gateway {
    /// Describes a gateway of type `G`.
    pub fn of<G: Configure>(addresses: &'static [&'static str]) -> Self
    where
        <G as Agent>::Msg: Send,
    {
        Self { make: |setup| G::configure(setup).map(<dyn ErasedAgent>::of), addresses, attrs: None }
    }

    /// Passes only the attributes in `attrs` to the gateway, and all others to the shards' members. This
    /// makes the gateway optional: the agent type can also run without fronts.
    #[must_use]
    pub fn only_with(self, attrs: &'static [&'static str]) -> Self {
        Self { attrs: Some(attrs), ..self }
    }

    /// Whether the service's attribute `name` belongs to the gateway.
    pub fn takes(&self, name: &str) -> bool {
        self.attrs.is_none_or(|attrs| attrs.contains(&name))
    }

    /// Whether the type runs only as a service with fronts.
    pub fn is_required(&self) -> bool {
        self.attrs.is_none()
    }

    /// Creates the gateway of one front.
    pub fn make(&self, setup: &mut Setup<'_>) -> Result<Box<dyn ErasedAgent>, Mistake> {
        (self.make)(setup)
    }

    /// Reads the attributes `http`, `tokens`, `admit_all`, `origins` and `tls`. Returns the address of the
    /// client port, if there is one, and its settings with the default limits.
    pub fn read_port(setup: &mut Setup<'_>) -> Result<(Option<SocketAddr>, HttpSettings), Mistake> {
        let at: Option<SocketAddr> = setup.attr("http").map_err(|_| {
            Mistake::in_attr("http", "expected an IP address and a port, such as \"127.0.0.1:8080\"")
        })?;
        let invalid = || Mistake::in_attr("tokens", "expected a list of tokens without spaces");
        let tokens: Option<Vec<SecretText>> = setup.attr("tokens").map_err(|_| invalid())?;
        let is_token = |token: &str| !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        if !tokens.iter().flatten().map(SecretText::expose).all(is_token) {
            return Err(invalid());
        }
        let access = HttpAccess {
            tokens: tokens.iter().flatten().map(|token| token.expose().to_owned()).collect(),
            origins: setup.attr_or("origins", Vec::new())?,
            admit_all: setup.attr_or("admit_all", false)?,
            ..HttpAccess::default()
        };
        if access.admit_all && access.is_limited() {
            return Err(Mistake::in_attr("admit_all", "contradicts \"tokens\"; remove one of the two"));
        }
        if access.is_closed() && at.is_some_and(|at| !at.ip().is_loopback()) {
            let what = "other machines can reach this address: set \"tokens\" to a list of access \
                tokens, or set \"admit_all\": true to admit anyone";
            return Err(Mistake::in_attr("http", what));
        }
        Ok((at, HttpSettings { tls: setup.attr_or("tls", false)?, access, ..HttpSettings::default() }))
    }

    /// A generator for IDs that must differ between an agent's incarnations. It combines two sources:
    /// `Setup::rng` repeats after a restart if the box has a fixed seed, and `Setup::secret` repeats after a
    /// reload.
    pub fn unique_ids(setup: &Setup<'_>) -> Rng {
        let secret = setup.secret();
        Rng::new(setup.rng().number() ^ u64::from_le_bytes(*secret.first_chunk().expect("it has 32 bytes")))
    }
}
