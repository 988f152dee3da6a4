//! Looks up agent types by name. It finds the registered types, and also the types that a sharded service
//! expands into: its [fronts](crate::front) (proxies) and the members of its shards.

use ovid_agent::{Division, ErasedAgent, FRONT, Mistake, Registry, Setup};

use crate::front::Front;

/// Creates an agent of type `name`, or returns `None` if there is no such type.
pub fn make_any(
    registry: &Registry,
    name: &str,
    setup: &mut Setup<'_>,
) -> Option<Result<Box<dyn ErasedAgent>, Mistake>> {
    if let Some(division) = front_of(registry, name) {
        let gateway = name.strip_suffix(FRONT).and_then(|service| registry.gateway(service));
        let front = Front::configure(setup, division).and_then(|front| front.with_gateway(setup, gateway));
        return Some(front.map(<dyn ErasedAgent>::of));
    }
    match registry.division(name).filter(|_| setup.is_shard()) {
        Some(division) => Some((division.make)(setup)),
        None => registry.make(name, setup).or_else(|| Some(registry.part(name)?(setup))),
    }
}

/// Whether [`make_any`] knows the type `name`.
pub fn knows_any(registry: &Registry, name: &str) -> bool {
    registry.knows(name) || front_of(registry, name).is_some() || registry.part(name).is_some()
}

fn front_of(registry: &Registry, name: &str) -> Option<Division> {
    registry.division(name.strip_suffix(FRONT).filter(|_| !registry.knows(name))?)
}
