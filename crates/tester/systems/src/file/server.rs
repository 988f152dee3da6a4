//! The keys that describe one server.

use std::path::{Component, Path};
use std::sync::Arc;
use std::time::Duration;

use ovid_cluster::{Server, main_command};
use ovid_images::container::Container;

use super::command::{Scope, expand};
use super::{TIMEOUTS, fault_kinds, seconds};
use crate::file::document::{Item, Mistake, Table};

pub(super) fn read(
    id: u32,
    role: &Table<'_>,
    top: &Table<'_>,
    scope: &Scope,
    container: Option<Arc<Container>>,
) -> Result<Server, Mistake> {
    let run = match &container {
        Some(container) => {
            vec![main_command(container, role.get("run").unwrap_or(role.whole).line())]
        }
        None => scope.lines(role.require("run", "run = \"./server --listen {address}:8000\"")?)?,
    };
    Ok(Server { container, run, ..without_command(id, role, top, scope)? })
}

pub(super) fn without_command(
    id: u32,
    role: &Table<'_>,
    top: &Table<'_>,
    scope: &Scope,
) -> Result<Server, Mistake> {
    let inherited = |key| role.get(key).or(top.get(key));
    let file = |item: Item<'_>| {
        let mut parts = Path::new(item.key).components().peekable();
        if parts.peek().is_none()
            || !parts.all(|part| matches!(part, Component::Normal(_)))
            || item.key.contains('\0')
        {
            return Err(item.mistake("the name of a file must be a relative path inside the server's folder"));
        }
        if item.entries().is_ok() {
            return Err(item.mistake("a file name with a dot needs quotes, as in files.\"server.conf\""));
        }
        Ok((item.key.to_owned(), expand(item, &scope.variables)?))
    };
    let custom = top.entries("custom-faults")?;
    if let Some(item) = custom.get(CUSTOM_FAULTS_MAX) {
        return Err(item.mistake(format!("a system can have at most {CUSTOM_FAULTS_MAX} custom faults")));
    }
    let custom =
        custom.into_iter().map(|item| fault_kinds::custom(item, scope)).collect::<Result<Vec<_>, _>>()?;
    let timeout = |key| Ok(seconds(role, key, TIMEOUTS)?.unwrap_or(Duration::from_secs(10)));
    Ok(Server {
        id,
        run: Vec::new(),
        container: None,
        service: None,
        files: role.entries("files")?.into_iter().map(file).collect::<Result<_, _>>()?,
        setup: role.get("setup").map(|item| scope.script(item)).transpose()?,
        ready: role.get("ready").map(|item| scope.line(item)).transpose()?,
        client: inherited("client")
            .map(|item| scope.line(item))
            .transpose()?
            .filter(|it| !it.text.is_empty()),
        faults: fault_kinds::list(inherited("faults"), &custom)?,
        custom,
        restarts: role.get("restart").map_or(Ok(false), Item::boolean)?,
        ready_timeout: timeout("ready-timeout")?,
        stop_timeout: timeout("stop-timeout")?,
    })
}

const CUSTOM_FAULTS_MAX: usize = 16;
