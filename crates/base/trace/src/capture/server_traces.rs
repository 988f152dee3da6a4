//! Reads the traces that a lab's servers wrote themselves, and translates them to the master's clock and
//! server ids.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::Path;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::Utf8Reader;

use crate::read::{Section, read_sections};
use crate::{Event, What};

/// What the servers' own traces add to the capture.
#[derive(Default)]
pub(super) struct ServerTraces {
    /// Without the kinds that the master records for every server.
    pub(super) events: Vec<Event>,
    /// Their stops and crashes, all as crashes.
    pub(super) exits: Vec<Event>,
    /// The pairs of servers whose messages are in `events`, in both orders.
    pub(super) pairs: SortedSet<(String, String)>,
    pub(super) remark: Option<String>,
}

/// Reads the traces in a folder and moves them aside. An invalid one stays, so that `ovid trace` reports it.
pub(super) fn take(folder: &Path, origin_ns: u64) -> io::Result<ServerTraces> {
    let (mut paths, mut bytes) = (Vec::new(), 0_u64);
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        // A conversion that has failed may have left a part of its result.
        if entry.file_name() == "run.jsonl" {
            continue;
        }
        // The type is that of a link itself, so no link is followed and no pipe is opened.
        if entry.path().extension().is_some_and(|it| it == "jsonl") && entry.file_type()?.is_file() {
            bytes = bytes.saturating_add(entry.metadata()?.len());
            paths.push(entry.path());
        }
    }
    paths.sort();
    if bytes > BYTES_MAX {
        paths.iter().try_for_each(|path| move_aside(folder, path))?;
        let remark = format!("The servers' own traces exceed {} MiB and are not shown.", BYTES_MAX >> 20);
        return Ok(ServerTraces { remark: Some(remark), ..ServerTraces::default() });
    }
    let (mut events, mut ids) = (Vec::new(), SortedMap::new());
    for path in &paths {
        let Some(own) = read(path, origin_ns) else { continue };
        if let (Some(id), Some(first)) = (id_in_name(path), own.first())
            && own.iter().all(|event| event.server == first.server)
        {
            ids.insert(first.server.clone(), id);
        }
        events.extend(own);
        move_aside(folder, path)?;
    }
    for event in &mut events {
        rename(event, &ids);
    }
    unify_links(&mut events);
    let pairs = recorded_pairs(&events);
    let (exits, mut events): (Vec<_>, Vec<_>) =
        events.into_iter().partition(|event| matches!(event.what, What::Stop | What::Crash));
    events.retain(|event| !matches!(event.what, What::Start | What::Command { .. } | What::Answer { .. }));
    let exits = exits.into_iter().map(|event| Event { what: What::Crash, ..event }).collect();
    Ok(ServerTraces { events, exits, pairs, remark: None })
}

/// `None` if the file is not a trace.
fn read(path: &Path, origin_ns: u64) -> Option<Vec<Event>> {
    let mut sections = Vec::new();
    read_sections(path, BufReader::new(Utf8Reader::new(File::open(path).ok()?)), &mut sections).ok()?;
    let shifted = |Section { unix_ns, events, .. }| {
        events.into_iter().map(move |event| {
            let at_ns = event.at_ns.saturating_add(unix_ns.unwrap_or(origin_ns)).saturating_sub(origin_ns);
            Event { at_ns, ..event }
        })
    };
    (!sections.is_empty()).then(|| sections.into_iter().flat_map(shifted).collect())
}

/// ovid's lab servers call themselves by their address, but name their files `server-ID-...`.
fn id_in_name(path: &Path) -> Option<String> {
    let rest = path.file_name()?.to_str()?.strip_prefix("server-")?;
    let id = rest.split(|it: char| !it.is_alphanumeric() && it != '_').next()?;
    id.parse::<u64>().is_ok().then(|| id.to_owned())
}

fn rename(event: &mut Event, ids: &SortedMap<String, String>) {
    let other = match &mut event.what {
        What::Up { peer: name, .. }
        | What::Down { peer: name, .. }
        | What::Send { to: name, .. }
        | What::Receive { from: name, .. }
        | What::Drop { to: name, .. } => Some(name),
        _ => None,
    };
    for name in other.into_iter().chain([&mut event.server]) {
        if let Some(id) = ids.get(name.as_str()) {
            name.clone_from(id);
        }
    }
}

/// The pairs of which one server has recorded a link or a message to the other, which records its own too.
fn recorded_pairs(events: &[Event]) -> SortedSet<(String, String)> {
    let is_traffic =
        |event: &&Event| matches!(event.what, What::Send { .. } | What::Receive { .. } | What::Up { .. });
    let traced: SortedSet<&str> = events.iter().filter(is_traffic).map(|it| it.server.as_str()).collect();
    let mut pairs = SortedSet::new();
    for Event { server, what, .. } in events {
        if let What::Send { to: peer, .. } | What::Up { peer, .. } = what
            && traced.contains(peer.as_str())
        {
            pairs.extend([(server.clone(), peer.clone()), (peer.clone(), server.clone())]);
        }
    }
    pairs
}

/// One end of a connection, when it came up.
#[derive(Clone, Copy)]
struct End<'a> {
    at_ns: u64,
    server: &'a str,
    link: &'a str,
}

/// Gives both ends of a connection the same link name, by which sends are matched with receives. ovid's
/// servers name a link `source>destination`, but behind the relay each end sees another source port.
fn unify_links(events: &mut [Event]) {
    let mut groups: SortedMap<(&str, &str, &str), Vec<End<'_>>> = SortedMap::new();
    let mut counts: SortedMap<&str, usize> = SortedMap::new();
    for Event { at_ns, server, what } in events.iter() {
        if let What::Up { peer, link } = what
            && let Some((_, destination)) = link.split_once('>')
        {
            let key = (server.min(peer).as_str(), server.max(peer).as_str(), destination);
            groups.entry(key).or_default().push(End { at_ns: *at_ns, server, link });
            *counts.entry(link).or_default() += 1;
        }
    }
    let mut names = SortedMap::new();
    for mut ends in groups.into_values() {
        ends.retain(|end| counts[end.link] == 1);
        ends.sort_by_key(|end| end.at_ns);
        for (one, other) in opposite_ends(&ends) {
            names.insert((other.server.to_owned(), other.link.to_owned()), one.link.to_owned());
        }
    }
    for Event { server, what, .. } in events {
        if let What::Up { link, .. }
        | What::Down { link, .. }
        | What::Send { link, .. }
        | What::Receive { link, .. } = what
            && let Some(name) = names.get(&(server.clone(), link.clone()))
        {
            link.clone_from(name);
        }
    }
}

/// Pairs the ends of two servers: in order, or by time if a link came up at only one end.
fn opposite_ends<'a>(ends: &[End<'a>]) -> Vec<(End<'a>, End<'a>)> {
    let (first, second): (Vec<End<'a>>, Vec<End<'a>>) =
        ends.iter().partition(|end| end.server == ends[0].server);
    if first.len() == second.len() {
        return first.into_iter().zip(second).collect();
    }
    let mut neighbours: Vec<usize> = (1..ends.len()).collect();
    neighbours.sort_by_key(|&index| ends[index].at_ns - ends[index - 1].at_ns);
    let (mut pairs, mut is_paired) = (Vec::new(), vec![false; ends.len()]);
    for index in neighbours {
        if ends[index - 1].server != ends[index].server && !is_paired[index - 1] && !is_paired[index] {
            is_paired[index - 1..=index].fill(true);
            pairs.push((ends[index - 1], ends[index]));
        }
    }
    pairs
}

/// Keeps `ovid trace` from reading the file's events a second time.
fn move_aside(folder: &Path, path: &Path) -> io::Result<()> {
    let originals = folder.join("servers");
    // If a server has given this name to a link or a file, the folder replaces it.
    if !originals.symlink_metadata().is_ok_and(|it| it.is_dir()) {
        super::default_if_missing(fs::remove_file(&originals))?;
        fs::create_dir(&originals)?;
    }
    fs::rename(path, originals.join(path.file_name().unwrap_or_default()))
}

const BYTES_MAX: u64 = 32 << 20;
