//! The table `[containers]`, which lets a test create containers with `docker` or the Engine API.

use ovid_agent::sorted::SortedMap;
use ovid_cluster::{Containers, Kind, Layout, Server};
use ovid_images::image;

use super::command::Scope;
use super::{HOSTS_MAX, layout, server};
use crate::file::document::{Mistake, Table};

/// Adds the spares to the file's other servers.
pub(super) fn read(
    top: &Table<'_>,
    scope: &Scope,
    servers: &mut Vec<Server>,
    layout: &mut Layout,
) -> Result<Containers, Mistake> {
    let Some(item) = top.get("containers") else { return Ok(Containers::default()) };
    let table = item.table(&KEYS, |key| super::is_general(key).then_some("belongs above [containers]"))?;
    top.require("test", "[test]")?;
    let count =
        table.get("count").map_or(Ok(COUNT), |it| it.integer(1..=u64::from(Containers::COUNT_MAX)))?;
    if servers.len() as u64 + count > HOSTS_MAX {
        return Err(item.mistake(format!(
            "a system can have at most {HOSTS_MAX} servers and containers; lower `count`"
        )));
    }
    let [first, count] =
        [servers.len() as u64 + 1, count].map(|it| u32::try_from(it).expect("a small number"));
    let mut lacks_count = false;
    for id in first..first + count {
        let mut server = server::without_command(id, &table, top, scope)?;
        server.client = None;
        if server.faults.iter().any(|kind| matches!(kind, Kind::Custom(_))) {
            return Err(item.mistake("a custom fault cannot hit these containers; give them other `faults`"));
        }
        lacks_count |= !server.faults.is_empty() && table.get("count").is_none();
        layout::add_spare(layout, id, format!("container-{}", id - first + 1), item)?;
        servers.push(server);
    }
    let mut commands = SortedMap::new();
    for item in table.entries("commands")? {
        commands.insert(image::tagged(item.key), scope.line(item)?);
    }
    Ok(Containers {
        spares: first..first + count,
        commands,
        line: item.line(),
        lacks_count,
        ..Containers::default()
    })
}

const KEYS: [&str; 3] = ["count", "commands", "faults"];
const COUNT: u64 = 16;
