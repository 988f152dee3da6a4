//! The keys that name and place the hosts, and say when they start. docs/build/hosts.md is their manual.

use std::net::Ipv4Addr;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use ovid_agent::sorted::SortedMap;

use super::command::expand;
use super::services::Member;
use super::{Group, System};
use crate::document::{Item, Mistake, Table, unknown};
use crate::hosts;
use crate::template::Variables;

#[derive(Clone, Debug)]
pub(crate) struct Layout {
    /// The first address of the /16 that has the addresses which the file does not choose.
    network: Ipv4Addr,
    /// By the ids of all servers.
    names: SortedMap<u32, String>,
    /// What the containers of a Compose project are called in place of `n1` and so on.
    service_names: SortedMap<u32, [String; 2]>,
    addresses: SortedMap<u32, Ipv4Addr>,
    /// The server and its port, by the port on the tests' `localhost`.
    pub(crate) published: SortedMap<u16, (u32, u16)>,
    /// The servers that start by themselves, each with the earlier ones that must be ready first.
    pub(crate) start_order: Vec<(u32, Vec<u32>)>,
    /// The calendar time at which a run begins.
    pub(crate) epoch_ns: u64,
}

impl System {
    pub(crate) fn name(&self, host: u32) -> String {
        self.layout.name(host)
    }
}

impl Layout {
    pub(super) fn new(top: &Table<'_>, roles: &[Group<'_>], members: &[Member<'_>]) -> Result<Self, Mistake> {
        let mut layout = Self {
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
            start_order: Vec::new(),
            epoch_ns: top.get("date").map_or(Ok(ovid_engine::EPOCH_NS), date)?,
        };
        for (id, item) in per_server(roles, "name", "names")? {
            layout.choose_name(id, item)?;
        }
        layout.choose_addresses(top, &per_server(roles, "address", "addresses")?)?;
        members.iter().try_for_each(|member| layout.add_service(member))?;
        for role in roles {
            for item in role.table.get("publish").into_iter().flat_map(Item::list) {
                role.ids.iter().try_for_each(|&id| layout.publish(id, item))?;
            }
        }
        layout.order_starts(top, roles)?;
        Ok(layout)
    }

    pub(crate) fn name(&self, host: u32) -> String {
        self.names.get(&host).cloned().unwrap_or_else(|| hosts::name(host))
    }

    /// A trace reserves the name `master` for ovid's own row.
    pub(crate) fn name_in_trace(&self, host: u32) -> String {
        let name = self.name(host);
        if name == "master" { format!("master(n{host})") } else { name }
    }

    /// A host's name, followed by its other names.
    pub(crate) fn aliases(&self, host: u32) -> Vec<String> {
        let mut names = vec![self.name(host)];
        names.extend(self.service_names.get(&host).map_or(vec![hosts::name(host)], |own| own.to_vec()));
        names.dedup();
        names
    }

    pub(crate) fn address(&self, host: u32) -> Ipv4Addr {
        self.addresses.get(&host).copied().unwrap_or_else(|| hosts::address(self.network, host))
    }

    /// The id of the server with this name, or a message for the user.
    pub(crate) fn find(&self, name: &str) -> Result<u32, String> {
        if self.names.is_empty() {
            return Err("the system file has no [servers]".to_owned());
        }
        let is_named = |id: &u32| self.aliases(*id).iter().any(|it| it.eq_ignore_ascii_case(name));
        let found = self.names.keys().copied().find(is_named);
        found.ok_or_else(|| unknown("server", name, &self.names.values().collect::<Vec<_>>()))
    }

    pub(crate) fn starts_by_itself(&self, id: u32) -> bool {
        self.start_order.iter().any(|(other, _)| *other == id)
    }

    /// The placeholders such as `{n1.address}`.
    pub(super) fn address_variables(&self) -> impl Iterator<Item = (String, String)> {
        self.names.keys().flat_map(|&id| {
            let address = self.address(id);
            self.aliases(id).into_iter().map(move |name| (format!("{name}.address"), address.to_string()))
        })
    }

    pub(super) fn add_spare(&mut self, id: u32, name: String, item: Item<'_>) -> Result<(), Mistake> {
        if self.find(&name).is_ok() {
            return Err(item.mistake(format!("the name `{name}` is reserved for the test's containers")));
        }
        self.names.insert(id, name);
        Ok(())
    }

    fn add_service(
        &mut self,
        &Member { id, ref service, ref table, starts, .. }: &Member<'_>,
    ) -> Result<(), Mistake> {
        let short = if service.replicas == 1 {
            service.name.clone()
        } else {
            format!("{}-{}", service.name, service.number)
        };
        let names = [short, service.container_name.clone(), format!("{}-n{id}", service.name)];
        let name =
            names.into_iter().find(|name| !is_reserved(name) && self.names.values().all(|it| it != name));
        let name =
            name.ok_or_else(|| table.whole.mistake(format!("two servers are named {}", service.name)))?;
        for address in service.networks.iter().map(|it| it.address) {
            if let Some(other) =
                self.names.keys().copied().chain(hosts::HELPERS).find(|&it| self.address(it) == address)
            {
                let other = self.name(other);
                return Err(table
                    .whole
                    .mistake(format!("{name} and {other} have {address}; choose another `network`")));
            }
        }
        self.names.insert(id, name);
        self.service_names.insert(id, [service.name.clone(), service.container_name.clone()]);
        self.addresses.extend(service.networks.first().map(|it| (id, it.address)));
        self.published.extend(service.ports.iter().map(|&(outer, inner)| (outer, (id, inner))));
        self.start_order.extend(starts.then(|| (id, Vec::new())));
        Ok(())
    }

    fn choose_name(&mut self, id: u32, item: Item<'_>) -> Result<(), Mistake> {
        let name = expand(item, &numbers(id))?;
        if !is_host_name(&name) {
            return Err(item.mistake(format!(
                "`{name}` is not a host name: begin with a letter, and use at most {NAME_BYTES_MAX} letters, \
                 digits, `-`, `_` and `.`"
            )));
        } else if self.find(&name).is_ok_and(|other| other != id) {
            return Err(item.mistake(format!(
                "two servers are named `{name}`; list different `names`, or write name = \"{name}-{{id}}\""
            )));
        }
        if is_reserved(&name) {
            return Err(item.mistake(format!("the name `{name}` is reserved for the test's hosts")));
        }
        self.names.insert(id, name);
        Ok(())
    }

    fn choose_addresses(&mut self, top: &Table<'_>, items: &[(u32, Item<'_>)]) -> Result<(), Mistake> {
        let is_usable = |it: &Ipv4Addr| !matches!(it.octets(), [0 | 224.., ..] | [127, 0, 0, _]);
        for &(id, item) in items {
            let text = expand(item, &numbers(id))?;
            let address = text.parse().ok().filter(is_usable).ok_or_else(|| {
                item.mistake(format!("`{text}` must be a unicast IPv4 address outside 127.0.0.0/24"))
            })?;
            self.addresses.insert(id, address);
        }
        if let Some(item) = top.get("network") {
            self.network = super::network(item)?;
        } else if let Some(first) = self.addresses.values().next() {
            self.network = first & Ipv4Addr::new(255, 255, 0, 0);
        }
        for &(id, item) in items {
            let address = self.address(id);
            let mut all = self.names.keys().copied().chain(hosts::HELPERS);
            if let Some(other) = all.find(|&other| other != id && self.address(other) == address) {
                let advice = if self.addresses.contains_key(&other) { "address" } else { "`network`" };
                let name = self.name(other);
                return Err(item.mistake(format!("{name} has {address} too; choose another {advice}")));
            }
        }
        Ok(())
    }

    fn publish(&mut self, id: u32, item: Item<'_>) -> Result<(), Mistake> {
        let text = if item.text().is_ok() { expand(item, &numbers(id))? } else { item.word()? };
        let (outer, inner) = text.split_once(':').unwrap_or((&text, &text));
        let (Ok(outer @ 1..), Ok(inner @ 1..)) = (outer.parse::<u16>(), inner.parse::<u16>()) else {
            return Err(item.mistake(format!(
                "`{text}` must be a TCP port, or the tests' port and the server's as in \"8080:80\""
            )));
        };
        if self.published.insert(outer, (id, inner)).is_some() {
            return Err(item.mistake(format!(
                "port {outer} is published twice; give each server its own, as in \"900{{id}}:{inner}\""
            )));
        }
        Ok(())
    }

    fn order_starts(&mut self, top: &Table<'_>, roles: &[Group<'_>]) -> Result<(), Mistake> {
        let mut waiting = Vec::new();
        for role in roles {
            let after = role.table.get("after");
            if let Some(start) = role.table.get("start")
                && !start.boolean()?
            {
                let client = role.table.get("client").or(top.get("client")).map(Item::text).transpose()?;
                if after.is_some() || client.is_some_and(|it| !it.is_empty()) {
                    return Err(
                        start.mistake("with `start = false`, a server has no `after` and no `client`")
                    );
                }
                continue;
            }
            let find = |item: Item<'_>| self.find(item.text()?).map_err(|what| item.mistake(what));
            let needed = after.into_iter().flat_map(Item::list).map(find).collect::<Result<Vec<_>, _>>()?;
            for &id in &role.ids {
                waiting.push((id, needed.iter().copied().filter(|&it| it != id).collect::<Vec<_>>(), after));
            }
        }
        while let Some(&(first, _, after)) = waiting.first() {
            let due: Vec<_> = waiting
                .extract_if(.., |(_, needed, _)| needed.iter().all(|&id| self.starts_by_itself(id)))
                .collect();
            if due.is_empty() {
                return Err(after.expect("only this key delays a server").mistake(format!(
                    "{} would never start: `after` leads to a cycle, or to a server with `start = false`",
                    self.name(first)
                )));
            }
            self.start_order.extend(due.into_iter().map(|(id, needed, _)| (id, needed)));
        }
        Ok(())
    }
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
        && name.chars().all(crate::template::is_in_name)
        && !name.split('.').any(str::is_empty)
}

fn date(item: Item<'_>) -> Result<u64, Mistake> {
    let text = item.text().unwrap_or(item.spelling());
    let time = text.parse::<Timestamp>().or_else(|_| Offset::UTC.to_timestamp(text.parse::<DateTime>()?));
    let time = time.ok().filter(|&it| (2000..=2200).contains(&Offset::UTC.to_datetime(it).year()));
    time.and_then(|it| u64::try_from(it.as_nanosecond()).ok()).ok_or_else(|| {
        item.mistake("`date` must be in the years 2000 to 2200, as in 2030-06-01 or 2030-06-01T12:00:00Z")
    })
}

/// The keys under `[servers]`.
pub(super) const KEYS: [&str; 7] = ["name", "names", "address", "addresses", "publish", "after", "start"];
const NAME_BYTES_MAX: usize = 63;
