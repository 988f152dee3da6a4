//! The kinds of faults that a file can list: ovid's own, and those under `[custom-faults]`.

use clap::ValueEnum as _;
use ovid_cluster::{Custom, Kind, Server};
use ovid_shell::unknown;

use super::command::Scope;
use crate::file::document::{Item, Mistake, Table};

/// The entries of a list of faults.
pub(super) fn list(item: Option<Item<'_>>, custom: &[Custom]) -> Result<Vec<Kind>, Mistake> {
    let all = || Kind::value_variants().iter().copied().chain((0..).map(Kind::Custom).take(custom.len()));
    let kind = |item: Item<'_>| {
        let name = item.text()?;
        // A custom fault hides one of ovid's with the same name.
        all().filter(|kind| kind.name(custom) == name).max().ok_or_else(|| {
            item.mistake(unknown("fault", name, &all().map(|kind| kind.name(custom)).collect::<Vec<_>>()))
        })
    };
    item.into_iter().flat_map(Item::list).map(kind).collect()
}

pub(super) fn custom(item: Item<'_>, scope: &Scope) -> Result<Custom, Mistake> {
    let table = item.table(&["begin", "offline", "end"], |_| None)?;
    let script = |key| table.get(key).map(|item| scope.script(item)).transpose();
    let (name, begin, offline, end) = (item.key, script("begin")?, script("offline")?, script("end")?);
    // Files for 0.4.0 may use the names of the faults that came later.
    let is_reserved =
        Kind::from_str(name, false).is_ok_and(|kind| !kind.hits_datagrams() && kind != Kind::Quorum);
    if is_reserved || name.is_empty() || name.contains(char::is_whitespace) {
        return Err(item.mistake(format!("`{name}` cannot be the name of a custom fault")));
    } else if begin.is_none() && offline.is_none() {
        return Err(item.mistake(format!("the fault `{name}` needs `begin` or `offline`")));
    }
    Ok(Custom { name: name.to_owned(), begin, offline, end })
}

/// A majority of fewer servers leaves none out.
pub(super) fn check_quorum(servers: &[Server], top: &Table<'_>) -> Result<(), Mistake> {
    let count = servers.iter().filter(|server| server.faults.contains(&Kind::Quorum)).count();
    match top.get("faults").or_else(|| top.get("servers")) {
        Some(item) if (1..3).contains(&count) => {
            Err(item
                .mistake(format!("the fault `quorum` needs at least 3 servers, but only {count} have it")))
        }
        _ => Ok(()),
    }
}
