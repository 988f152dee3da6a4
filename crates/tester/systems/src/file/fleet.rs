//! Numbers the servers of all roles and services, and gives each its placeholders.

use std::path::Path;

use ovid_agent::sorted::SortedMap;
use ovid_cluster::{Layout, Server};
use ovid_images::compose::Project;
use ovid_images::image::Images;

use super::command::{Scope, expand};
use super::lines::check_lines;
use super::{Group, Permissions, SERVERS_MAX, is_general, layout, role_keys, server, services};
use crate::file::document::{Item, Mistake, Table};
use crate::file::template::{self, Variables};

/// The servers of a file, from its roles and from its Compose project.
pub(super) struct Fleet {
    pub(super) servers: Vec<Server>,
    pub(super) layout: Layout,
    pub(super) images: Images,
    pub(super) compose: Option<Project>,
    /// That of the commands which belong to no server.
    pub(super) scope: Scope,
    /// Whether the time for the test's `build` is over.
    pub(super) is_built: bool,
}

impl Fleet {
    pub(super) fn new(top: &Table<'_>, base: &Path, permissions: Permissions<'_>) -> Result<Self, Mistake> {
        let has_roles = top.get("servers").is_some() || top.get("test").or(top.get("compose")).is_none();
        let roles = if has_roles { roles(top.require("servers", "[servers]")?)? } else { Vec::new() };
        let is_built = services::are_used(top, &roles);
        if is_built && permissions.builds {
            services::build(top, base)?;
        }
        let last_id = roles.iter().flat_map(|role| &role.ids).copied().max().unwrap_or(0);
        let images = services::images(top, base, permissions)?;
        let compose = services::project(top, base, &images, last_id, permissions)?;
        let members = services::members(top, compose.as_ref(), last_id + 1)?;
        let layout = layout::read(top, &roles, &members)?;
        // Files of 0.3.0 may have other braces in these variables.
        let scope = |id| {
            Scope { variables: variables(id, &roles, &layout)?, env: SortedMap::new(), service: None }
                .with_env(top.entries("env")?, false)
        };
        let mut servers = Vec::new();
        for role in &roles {
            check_lines(role.table.get("ready"), base)?;
            for &id in &role.ids {
                let scope = scope(id)?.with_env(role.table.entries("env")?, true)?;
                let container = services::container(&role.table, &scope, &images)?;
                servers.push(server::read(id, &role.table, top, &scope, container)?);
            }
        }
        for member in &members {
            check_lines(member.table.get("ready"), base)?;
            servers.push(member.server(top, &scope(member.id)?)?);
        }
        Ok(Self { scope: scope(1)?, servers, layout, images, compose, is_built })
    }
}

fn roles(servers: Item<'_>) -> Result<Vec<Group<'_>>, Mistake> {
    let (mut roles, mut total) = (Vec::new(), 0);
    for item in servers.list() {
        let table = item.table(&role_keys(), |key| is_general(key).then_some("belongs above [servers]"))?;
        let count = table
            .get("count")
            .map_or(Ok(layout::implied_count(&table)), |count| count.integer(1..=SERVERS_MAX))?;
        if total + count > SERVERS_MAX {
            return Err(item.mistake(format!("a system can have at most {SERVERS_MAX} servers")));
        }
        let ids = (total + 1..=total + count).map(|id| u32::try_from(id).expect("a small number")).collect();
        roles.push(Group { table, ids });
        total += count;
    }
    if roles.is_empty() { Err(servers.mistake("there are no servers")) } else { Ok(roles) }
}

/// The variables of one server: its own, and the lists of all roles.
fn variables(id: u32, roles: &[Group<'_>], layout: &Layout) -> Result<Variables, Mistake> {
    let address = |id| layout.address(id).to_string();
    let all = || roles.iter().flat_map(|role| &role.ids);
    let own = |id: u32| -> Variables {
        let own = [("name", layout.name(id)), ("id", id.to_string()), ("index", (id - 1).to_string())];
        let own = own.into_iter().chain([("address", address(id)), ("count", all().count().to_string())]);
        own.map(|(name, value)| (name.to_owned(), value)).chain(layout::address_variables(layout)).collect()
    };
    let mut lists = Variables::new();
    for role in roles {
        for (key, left_out) in [("each", None), ("others", Some(id))] {
            for item in role.table.entries(key)? {
                if own(id).contains_key(item.key) || !item.key.chars().all(template::is_in_name) {
                    return Err(item.mistake(format!("`{}` cannot be the name of a list", item.key)));
                }
                let list = lists.entry(item.key.to_owned()).or_default();
                for &member in role.ids.iter().filter(|&&member| Some(member) != left_out) {
                    if list.ends_with(|last: char| !last.is_whitespace()) {
                        list.push(',');
                    }
                    *list += &expand(item, &own(member))?;
                }
            }
        }
    }
    lists.extend(own(id));
    Ok(lists)
}
