//! The keys that name and place the hosts, and say when they start. docs/build/hosts.md is their manual.

use std::net::Ipv4Addr;

use ovid_agent::sorted::SortedMap;
use ovid_cluster::{Layout, hosts};

use super::Group;
use super::command::expand;
use super::services::Member;
use crate::file::document::{Item, Mistake, Table};
use crate::file::template::Variables;

pub(super) fn read(top: &Table<'_>, roles: &[Group<'_>], members: &[Member<'_>]) -> Result<Layout, Mistake> {
    let mut layout = Layout {
        // A container has its own loopback addresses, and does not expect its peers there.
        network: if members.is_empty() && top.get("containers").is_none() {
            Ipv4Addr::new(127, 0, 0, 0)
        } else {
            Ipv4Addr::new(172, 17, 0, 0)
        },
        service_names: SortedMap::new(),
        names: roles.iter().flat_map(|role| &role.ids).map(|&id| (id, hosts::name(id))).collect(),
        addresses: SortedMap::new(),
        published: SortedMap::new(),
        first_allowed_port: 0,
        start_order: Vec::new(),
        epoch_ns: top.get("date").map_or(Ok(ovid_engine::EPOCH_NS), date)?,
    };
    for (id, item) in per_server(roles, "name", "names")? {
        choose_name(&mut layout, id, item)?;
    }
    choose_addresses(&mut layout, top, &per_server(roles, "address", "addresses")?)?;
    members.iter().try_for_each(|member| add_service(&mut layout, member))?;
    for role in roles {
        for item in role.table.get("publish").into_iter().flat_map(Item::list) {
            role.ids.iter().try_for_each(|&id| publish(&mut layout, id, item))?;
        }
    }
    order_starts(&mut layout, top, roles)?;
    Ok(layout)
}

/// The placeholders such as `{n1.address}`.
pub(super) fn address_variables(layout: &Layout) -> impl Iterator<Item = (String, String)> {
    layout.names.keys().flat_map(|&id| {
        let address = layout.address(id);
        layout.aliases(id).into_iter().map(move |name| (format!("{name}.address"), address.to_string()))
    })
}

pub(super) fn add_spare(layout: &mut Layout, id: u32, name: String, item: Item<'_>) -> Result<(), Mistake> {
    if layout.find(&name).is_ok() {
        return Err(item.mistake(format!("the name `{name}` is reserved for the test's containers")));
    }
    layout.names.insert(id, name);
    Ok(())
}

fn add_service(
    layout: &mut Layout,
    &Member { id, ref service, ref table, starts, .. }: &Member<'_>,
) -> Result<(), Mistake> {
    let short = if service.replicas == 1 {
        service.name.clone()
    } else {
        format!("{}-{}", service.name, service.number)
    };
    let names = [short, service.container_name.clone(), format!("{}-n{id}", service.name)];
    let name =
        names.into_iter().find(|name| !is_reserved(name) && layout.names.values().all(|it| it != name));
    let name = name.ok_or_else(|| table.whole.mistake(format!("two servers are named {}", service.name)))?;
    for address in service.networks.iter().map(|it| it.address) {
        // Services have the same address only if one is the other's sidecar.
        let others = layout.names.keys().copied().filter(|it| !layout.service_names.contains_key(it));
        if let Some(other) = others.chain(hosts::HELPERS).find(|&it| layout.address(it) == address) {
            let other = layout.name(other);
            return Err(table
                .whole
                .mistake(format!("{name} and {other} have {address}; choose another `network`")));
        }
    }
    layout.names.insert(id, name);
    layout.service_names.insert(id, [service.name.clone(), service.container_name.clone()]);
    layout.addresses.extend(service.networks.first().map(|it| (id, it.address)));
    layout.published.extend(service.ports.iter().map(|&(outer, inner)| (outer, (id, inner))));
    layout.start_order.extend(starts.then(|| (id, Vec::new())));
    Ok(())
}

fn choose_name(layout: &mut Layout, id: u32, item: Item<'_>) -> Result<(), Mistake> {
    let name = expand(item, &numbers(id))?;
    if !is_host_name(&name) {
        return Err(item.mistake(format!(
            "`{name}` is not a host name: begin with a letter, and use at most {NAME_BYTES_MAX} letters, \
             digits, `-`, `_` and `.`"
        )));
    } else if layout.find(&name).is_ok_and(|other| other != id) {
        return Err(item.mistake(format!(
            "two servers are named `{name}`; list different `names`, or write name = \"{name}-{{id}}\""
        )));
    }
    if is_reserved(&name) {
        return Err(item.mistake(format!("the name `{name}` is reserved for the test's hosts")));
    }
    layout.names.insert(id, name);
    Ok(())
}

fn choose_addresses(layout: &mut Layout, top: &Table<'_>, items: &[(u32, Item<'_>)]) -> Result<(), Mistake> {
    let is_usable = |it: &Ipv4Addr| !matches!(it.octets(), [0 | 224.., ..] | [127, 0, 0, _]);
    for &(id, item) in items {
        let text = expand(item, &numbers(id))?;
        let address = text.parse().ok().filter(is_usable).ok_or_else(|| {
            item.mistake(format!("`{text}` must be a unicast IPv4 address outside 127.0.0.0/24"))
        })?;
        layout.addresses.insert(id, address);
    }
    if let Some(item) = top.get("network") {
        layout.network = super::network(item)?;
    } else if let Some(first) = layout.addresses.values().next() {
        layout.network = first & Ipv4Addr::new(255, 255, 0, 0);
    }
    for &(id, item) in items {
        let address = layout.address(id);
        let mut all = layout.names.keys().copied().chain(hosts::HELPERS);
        if let Some(other) = all.find(|&other| other != id && layout.address(other) == address) {
            let advice = if layout.addresses.contains_key(&other) { "address" } else { "`network`" };
            let name = layout.name(other);
            return Err(item.mistake(format!("{name} has {address} too; choose another {advice}")));
        }
    }
    Ok(())
}

fn publish(layout: &mut Layout, id: u32, item: Item<'_>) -> Result<(), Mistake> {
    let text = if item.text().is_ok() { expand(item, &numbers(id))? } else { item.word()? };
    let (outer, inner) = text.split_once(':').unwrap_or((&text, &text));
    let (Ok(outer @ 1..), Ok(inner @ 1..)) = (outer.parse::<u16>(), inner.parse::<u16>()) else {
        return Err(item.mistake(format!(
            "`{text}` must be a TCP port, or the tests' port and the server's as in \"8080:80\""
        )));
    };
    if layout.published.insert(outer, (id, inner)).is_some() {
        return Err(item.mistake(format!(
            "port {outer} is published twice; give each server its own, as in \"900{{id}}:{inner}\""
        )));
    }
    Ok(())
}

fn order_starts(layout: &mut Layout, top: &Table<'_>, roles: &[Group<'_>]) -> Result<(), Mistake> {
    let mut waiting = Vec::new();
    for role in roles {
        let after = role.table.get("after");
        if let Some(start) = role.table.get("start")
            && !start.boolean()?
        {
            let client = role.table.get("client").or(top.get("client")).map(Item::text).transpose()?;
            if after.is_some() || client.is_some_and(|it| !it.is_empty()) {
                return Err(start.mistake("with `start = false`, a server has no `after` and no `client`"));
            }
            continue;
        }
        let find = |item: Item<'_>| layout.find(item.text()?).map_err(|what| item.mistake(what));
        let needed = after.into_iter().flat_map(Item::list).map(find).collect::<Result<Vec<_>, _>>()?;
        for &id in &role.ids {
            waiting.push((id, needed.iter().copied().filter(|&it| it != id).collect::<Vec<_>>(), after));
        }
    }
    while let Some(&(first, _, after)) = waiting.first() {
        let due: Vec<_> = waiting
            .extract_if(.., |(_, needed, _)| needed.iter().all(|&id| layout.starts_by_itself(id)))
            .collect();
        if due.is_empty() {
            return Err(after.expect("only this key delays a server").mistake(format!(
                "{} would never start: `after` leads to a cycle, or to a server with `start = false`",
                layout.name(first)
            )));
        }
        layout.start_order.extend(due.into_iter().map(|(id, needed, _)| (id, needed)));
    }
    Ok(())
}

/// The number of servers of a role without `count`.
pub(super) fn implied_count(role: &Table<'_>) -> u64 {
    role.get("names").or(role.get("addresses")).map_or(1, |list| list.list().len().max(1) as u64)
}

/// Each server's value of a setting that is either one `pattern` for its role, or a `list`.
fn per_server<'a>(roles: &[Group<'a>], pattern: &str, list: &str) -> Result<Vec<(u32, Item<'a>)>, Mistake> {
    let mut values = Vec::new();
    for Group { table, ids } in roles {
        match (table.get(pattern), table.get(list)) {
            (None, None) => {}
            (Some(item), None) => values.extend(ids.iter().map(|&id| (id, item))),
            (None, Some(item)) if item.list().len() == ids.len() => {
                values.extend(ids.iter().copied().zip(item.list()));
            }
            (None, Some(item)) => {
                return Err(item.mistake(format!("`{list}` needs one entry per server, so {}", ids.len())));
            }
            (Some(_), Some(item)) => return Err(item.mistake(format!("use either `{pattern}` or `{list}`"))),
        }
    }
    Ok(values)
}

fn numbers(id: u32) -> Variables {
    [("id", id), ("index", id - 1)].map(|(name, value)| (name.to_owned(), value.to_string())).into()
}

fn is_reserved(name: &str) -> bool {
    let mut reserved = hosts::HELPERS.map(hosts::name).chain(["localhost", "test"].map(str::to_owned));
    reserved.any(|it| it.eq_ignore_ascii_case(name))
}

fn is_host_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|it: char| it.is_ascii_alphabetic())
        && name.chars().all(crate::file::template::is_in_name)
        && !name.split('.').any(str::is_empty)
}

fn date(item: Item<'_>) -> Result<u64, Mistake> {
    let text = item.text().unwrap_or(item.spelling());
    crate::file::date::parse(text).map_err(|why| item.mistake(format!("`date` {why}")))
}

/// The keys under `[servers]`.
pub(super) const KEYS: [&str; 7] = ["name", "names", "address", "addresses", "publish", "after", "start"];
const NAME_BYTES_MAX: usize = 63;
