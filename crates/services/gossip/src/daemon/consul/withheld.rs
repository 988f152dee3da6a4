//! Finds out whether the ACLs have removed results from a list, which Consul reports in a header.
//!
//! A query's parameters are ignored. Otherwise a client could try tags and filters until the header reveals
//! those of a service that it may not read.

use super::super::acl::{Level, Resource};
use super::super::directory::Directory;
use super::path_end;

/// `seen` is the directory as the client sees it, and `path` excludes the `v1` prefix.
pub(super) fn is_filtered(seen: &Directory, path: &[&str]) -> bool {
    let rights = seen.rights();
    let reads_all = |resource| rights.allows_all(resource, "", Level::Read);
    if !rights.learns_of_filtering()
        || [Resource::Node, Resource::Service, Resource::Event].into_iter().all(reads_all)
    {
        return false;
    }
    let (all, own) = (seen.unfiltered(), seen.own());
    let hides_service = |name: &str| !rights.reads(Resource::Service, name);
    match path {
        // These two list a service even if its node is not readable.
        ["agent", "services"] => all.services_of(own).any(|found| hides_service(&found.service.name)),
        ["agent", "checks"] => all.checks_of(own).any(|check| match all.service(own, &check.service) {
            Some(found) => hides_service(&found.service.name),
            None => !rights.reads(Resource::Node, own),
        }),
        _ => results(seen, path) < results(&all, path),
    }
}

/// The number of things that an endpoint lists.
fn results(directory: &Directory, path: &[&str]) -> usize {
    let name = path.get(2..).map_or_default(path_end);
    let node = || usize::from(directory.node(&name).is_some());
    match path {
        ["agent", "members"] => directory.members().count(),
        ["catalog" | "coordinate", "nodes"] => directory.nodes().count(),
        ["catalog", "services"] => directory.names().count(),
        ["catalog" | "health", "service", ..] | ["health", "checks", ..] => {
            directory.instances(&name).count()
        }
        ["catalog", "node" | "node-services", ..] => node() + directory.services_of(&name).count(),
        ["health", "node", ..] => node() + directory.checks_of(&name).count(),
        ["health", "state", _] => {
            directory.nodes().map(|node| 1 + directory.checks_of(&node.name).count()).sum()
        }
        ["event", "list"] => directory.own_events().count(),
        _ => 0,
    }
}
