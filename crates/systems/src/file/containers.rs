//! The table `[containers]`, which lets a test create containers with `docker`.

use std::ops::Range;

use ovid_agent::sorted::SortedMap;

use super::command::{Command, Scope};
use super::{Layout, SERVERS_MAX, Server, System};
use crate::document::{Mistake, Table};
use crate::image;

#[derive(Debug, Default)]
pub(crate) struct Containers {
    /// The servers that stay down until the test gives them a container.
    pub(crate) spares: Range<u32>,
    /// What runs in place of an image, by the image's name with its tag.
    pub(crate) commands: SortedMap<String, Command>,
    pub(crate) line: usize,
}

impl System {
    /// Whether the test's hosts have the stand-in for `docker`.
    pub(crate) fn has_docker(&self) -> bool {
        self.compose.is_some() || !self.containers.spares.is_empty()
    }

    pub(crate) fn is_spare(&self, host: u32) -> bool {
        self.containers.spares.contains(&host)
    }
}

impl Containers {
    /// Adds the spares to the file's other servers.
    pub(super) fn new(
        top: &Table<'_>,
        scope: &Scope,
        servers: &mut Vec<Server>,
        layout: &mut Layout,
    ) -> Result<Self, Mistake> {
        let Some(item) = top.get("containers") else { return Ok(Self::default()) };
        let table =
            item.table(&KEYS, |key| super::is_general(key).then_some("belongs above [containers]"))?;
        top.require("test", "[test]")?;
        let count = table.get("count").map_or(Ok(COUNT), |it| it.integer(1..=2 * SERVERS_MAX))?;
        let [first, count] =
            [servers.len() as u64 + 1, count].map(|it| u32::try_from(it).expect("a small number"));
        for id in first..first + count {
            let mut server = Server::without_command(id, &table, top, scope)?;
            server.client = None;
            if server.faults.iter().any(|kind| matches!(kind, super::Kind::Custom(_))) {
                return Err(
                    item.mistake("a custom fault cannot hit these containers; give them other `faults`")
                );
            } else if !server.faults.is_empty() && table.get("count").is_none() {
                return Err(item.mistake(
                    "faults are planned before the test runs, so set `count` to the number of its containers",
                ));
            }
            layout.add_spare(id, format!("container-{}", id - first + 1), item)?;
            servers.push(server);
        }
        let mut commands = SortedMap::new();
        for item in table.entries("commands")? {
            commands.insert(image::tagged(item.key), scope.line(item)?);
        }
        Ok(Self { spares: first..first + count, commands, line: item.line() })
    }
}

const KEYS: [&str; 3] = ["count", "commands", "faults"];
const COUNT: u64 = 16;
