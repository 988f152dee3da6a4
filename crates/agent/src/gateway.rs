//! The client port of a service that uses the generic fronts ([`Division`](super::Division)).

use super::registry::Make;
use super::{Agent, Configure, ErasedAgent, Mistake, Setup};

/// An agent that runs inside each front of a service, and turns clients' requests into the service's
/// messages. It gets all attributes of the service, except those of the log.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Gateway {
    make: Make,
    /// The attributes that hold client-facing addresses. Each may be a list with one entry per box.
    pub addresses: &'static [&'static str],
}

impl Gateway {
    /// Describes a gateway of type `G`.
    pub fn of<G: Configure>(addresses: &'static [&'static str]) -> Self
    where
        <G as Agent>::Msg: Send,
    {
        Self { make: |setup| G::configure(setup).map(<dyn ErasedAgent>::of), addresses }
    }

    /// Creates the gateway of one front.
    pub fn make(&self, setup: &mut Setup<'_>) -> Result<Box<dyn ErasedAgent>, Mistake> {
        (self.make)(setup)
    }
}
