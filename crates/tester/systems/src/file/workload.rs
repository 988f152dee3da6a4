//! The keys that describe a built-in workload.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::ValueEnum;
use ovid_cluster::SECONDS_MAX;
use ovid_maelstrom::network::Conditions;
use ovid_maelstrom::options::{self, Options, Output, Workload, WorkloadName};
use ovid_maelstrom::run::Settings;
use ovid_shell::unknown;

use super::WORKLOAD_KEYS;
use crate::file::document::{Item, Mistake, Table};

/// `clients` are the ids of the servers that have one. Without any, there is no workload.
pub(super) fn options(
    top: &Table<'_>,
    clients: Vec<u32>,
    has_test: bool,
) -> Result<Option<Options>, Mistake> {
    let number = |key, range, default| top.get(key).map_or(Ok(default), |item| item.integer(range));
    let Some(name) = name(top, &clients, has_test)? else { return Ok(None) };
    // A linearizable store has nothing left to converge once it serves requests again.
    let recovery_s = if name == WorkloadName::LinKv { 1 } else { 5 };
    let run = Settings {
        concurrency: concurrency(top, name, clients.len())?,
        nodes: clients,
        rate: top.get("rate").map_or(Ok(10.0), rate)?,
        // The load lasts until the system has recovered from the faults, or has failed to.
        time_limit: Duration::from_secs(u32::MAX.into()),
        quiet: Duration::from_secs(number("recovery", 0..=SECONDS_MAX, recovery_s)?),
        // The engine has the network and the faults.
        conditions: Conditions::default(),
        faults: BTreeSet::new(),
        nemesis_interval: Duration::from_secs(1),
        traces_messages: false,
        seed: 0,
    };
    let usual = Workload::new(name);
    let limit = |key, most, default| top.get(key).map_or(Ok(default), |item| count(item, most));
    let key_count = limit("key-count", u16::MAX.into(), usual.key_count.into())?;
    let workload = Workload {
        name,
        topology: top.get("topology").map_or(Ok(usual.topology), choice)?,
        model: top.get("consistency-models").map_or(Ok(usual.model), choice)?,
        key_count: u16::try_from(key_count).expect("its range is checked"),
        max_txn_length: limit("max-txn-length", 1000, usual.max_txn_length)?,
        max_writes_per_key: limit("max-writes-per-key", u64::MAX, usual.max_writes_per_key)?,
        search_limit: top.get("search-limit").map_or(Ok(usual.search_limit), |item| {
            parsed(item, |word| word.parse().map_err(|_| "expected a whole number"))
        })?,
        availability: top.get("availability").map(|item| parsed(item, options::availability)).transpose()?,
        is_system: true,
    };
    Ok(Some(Options { run, workload, has_several_seeds: false, output: Output::default() }))
}

/// `None` if `[test]` is the only load.
fn name(top: &Table<'_>, clients: &[u32], has_test: bool) -> Result<Option<WorkloadName>, Mistake> {
    if has_test && top.get("workload").is_none() && clients.is_empty() {
        let mut keys = WORKLOAD_KEYS.iter().chain(&["request-timeout"]).filter(|&&key| key != "time-limit");
        return match keys.find_map(|key| top.get(key)) {
            Some(item) => Err(item.mistake(format!("`{}` has no effect without a `workload`", item.key))),
            None => Ok(None),
        };
    }
    let example =
        if clients.is_empty() { "[test], with run = \"./my-test n1\"" } else { "workload = \"lin-kv\"" };
    let workload = top.require("workload", example)?;
    if clients.is_empty() {
        let client = top.require("client", "client = \"./client.py {address}:8000\"")?;
        return Err(client.mistake("no server has a client"));
    }
    choice(workload).map(Some)
}

fn concurrency(top: &Table<'_>, name: WorkloadName, clients: usize) -> Result<u32, Mistake> {
    let Some(item) = top.get("concurrency") else {
        // Requests can race only if each client has several at a time.
        return Ok(u32::try_from(3 * clients).expect("a small number").max(4));
    };
    let count = parsed(item, |word| name.concurrency(word, clients))?;
    if (count as usize) < clients {
        return Err(item.mistake("`concurrency` must be at least 1n, so that each client gets requests"));
    }
    Ok(count)
}

fn rate(item: Item<'_>) -> Result<f64, Mistake> {
    let rate = item.number(0.0..=1e6)?;
    if rate > 0.0 { Ok(rate) } else { Err(item.mistake("`rate` must be more than 0")) }
}

/// A positive number, which may be in quotes.
fn count(item: Item<'_>, most: u64) -> Result<u64, Mistake> {
    let number = item.word()?.parse().ok().filter(|number| (1..=most).contains(number));
    number.map_or_else(|| item.integer(1..=most), Ok)
}

fn parsed<T>(item: Item<'_>, parse: impl Fn(&str) -> Result<T, &'static str>) -> Result<T, Mistake> {
    let word = item.word()?;
    parse(&word).map_err(|why| item.mistake(format!("{} {word}: {why}", item.key)))
}

fn choice<T: ValueEnum>(item: Item<'_>) -> Result<T, Mistake> {
    let word = item.word()?;
    T::from_str(&word, false).map_err(|_| {
        let values = T::value_variants().iter().filter_map(T::to_possible_value);
        let names: Vec<_> = values.map(|value| value.get_name().to_owned()).collect();
        item.mistake(unknown(item.key, &word, &names))
    })
}
