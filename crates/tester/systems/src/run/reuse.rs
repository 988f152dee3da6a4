//! Gives each run its cluster, and lets the runs of one thread share what they have in common.
//!
//! Some [seeds](starts::seeds_of_start) start their servers in the same way, and differ only from the moment
//! when those are ready. The crash points of a seed and the attempts at shrinking it agree for longer. All of
//! them use one [`Journal`].
//!
//! A cluster cannot be saved if a program has a Unix socket or a named pipe outside its host's folders, or a
//! lease on a file. The same holds for a timerfd, a pidfd, an inotify instance or the standard input in an
//! epoll set if only a duplicate of its descriptor is left, and for a child of `vfork` that has changed its
//! user and not yet executed its program. Each run then starts the cluster again.

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::PathBuf;
use std::sync::Once;
use std::sync::atomic::Ordering;

use ovid_agent::text::print_note;
use ovid_cluster::{CAPTURE, Cluster, Fault, Hosts};
use ovid_engine::{CallLog, Engine, Journal, Settings};
use ovid_search::{Agent, Machine};

use super::Trial;
use crate::file::System;
use crate::run::machines;
use crate::run::starts;
use crate::schedule::Case;

/// Everything that decides how the servers start.
#[derive(PartialEq)]
struct Start {
    seed: u64,
    machine: Option<Machine>,
    skews: Vec<Fault>,
    agent: Option<Agent>,
    tracks_all_writes: bool,
}

struct Kept {
    start: Start,
    journal: Journal,
    hosts: Hosts,
    _home: Home,
}

/// The folder of a journal's hosts and snapshots. Dropping it deletes the folder.
struct Home(PathBuf);

// The seed of the last start that could not be saved. Another start may end in a state that can.
thread_local!(static REFUSED: Cell<Option<u64>> = const { Cell::new(None) });
// The seed of the last run.
thread_local!(static PREVIOUS: Cell<Option<u64>> = const { Cell::new(None) });
thread_local!(static KEPT: RefCell<Option<Kept>> = const { RefCell::new(None) });

/// A cluster whose servers have not started.
pub(super) fn cluster<'a>(
    system: &'a System,
    trial: &Trial<'_>,
    skews: &[Fault],
) -> anyhow::Result<Cluster<'a>> {
    // A person at a debugger must not see the run begin again.
    let tracks_all_writes = system.needs_tracking.load(Ordering::Relaxed) || trial.visit.is_some();
    let seed = starts::seeds_of_start(system, trial.case.seed).start;
    let machine = starts::start_of(system, seed).map(|_| machines::of(system, &trial.case));
    let start = Start { seed, machine, skews: skews.to_vec(), agent: trial.agent, tracks_all_writes };
    let mut cluster = restore_or_create(system, trial, start)?;
    if tracks_all_writes {
        cluster.track_all_writes();
    }
    Ok(cluster)
}

fn restore_or_create<'a>(system: &'a System, trial: &Trial<'_>, start: Start) -> anyhow::Result<Cluster<'a>> {
    let (&Trial { ref case, folder, stop, has_successors, .. }, seed) = (trial, start.seed);
    let is_repeated = PREVIOUS.replace(Some(case.seed)) == Some(case.seed);
    fs::create_dir_all(folder.join("logs"))?;
    let folder = folder.canonicalize()?;
    let is_usable = |kept: &Kept| kept.start == start && kept.journal.is_saved();
    if let Some(kept) = KEPT.take().filter(|kept| has_successors && is_usable(kept)) {
        kept.journal.rewind(&folder.join(CAPTURE));
        watch_pace(&kept.journal, system, trial);
        let cluster = Cluster::new(system, kept.journal.clone(), kept.hosts.clone(), folder, stop);
        KEPT.set(Some(kept));
        return Ok(cluster);
    }
    let is_worth_saving = has_successors && (is_repeated || is_start_needed_again(system, case));
    let home = (is_worth_saving && REFUSED.get() != Some(seed)).then(|| Home(folder.with_extension("hosts")));
    let hosts = Hosts::new(system, home.as_ref().map_or(&folder, |it| &it.0))?;
    let storage = home.as_ref().map(|home| home.0.join("saved"));
    // Real systems have no limit on their wake-ups.
    let mut engine = Engine::new(Settings { seed, shares_cpu: true, steps_max: u64::MAX });
    if trial.logs_calls {
        let layout = system.layout.clone();
        engine.log_calls(CallLog::create(&folder, CALL_LOG_BYTES_MAX, move |host| layout.name(host))?);
    }
    trial.prepare(&mut engine)?;
    let journal = Journal::new(engine, &folder.join(CAPTURE), storage)?;
    watch_pace(&journal, system, trial);
    KEPT.set(home.map(|home| Kept { start, journal: journal.clone(), hosts: hosts.clone(), _home: home }));
    let mut cluster = Cluster::new(system, journal, hosts, folder, stop);
    if let Some(visit) = trial.visit.cloned() {
        cluster.on_stop(move |engine| visit.look(engine));
    }
    Ok(cluster)
}

/// Whether other runs are likely to have the start of this case. A snapshot is too costly to take otherwise.
fn is_start_needed_again(system: &System, case: &Case) -> bool {
    let seeds = starts::seeds_of_start(system, case.seed);
    let is_variation = case.schedule.attempt.is_some()
        || case.late_line.is_some()
        || case.schedule.has_gaps()
        || case.schedule.probes.is_some()
        || case.selection.requests.is_some()
        || case.selection.faults.is_some() && !case.selection.omits_all_faults();
    seeds.end.wrapping_sub(seeds.start) > 1 || is_variation
}

fn watch_pace(journal: &Journal, system: &System, trial: &Trial<'_>) {
    if let Some(pace) = trial.pace.clone() {
        let layout = system.layout.clone();
        journal.set_onlooker(move |engine| pace.check(engine, |host| layout.name(host)));
    }
}

/// Saves a cluster whose servers are ready.
pub(super) fn save(journal: &Journal) {
    static TOLD: Once = Once::new();
    if let Err(error) = journal.save() {
        REFUSED.set(KEPT.with_borrow(|kept| kept.as_ref().map(|kept| kept.start.seed)));
        TOLD.call_once(|| {
            print_note(&format!("The ready cluster cannot be saved, so each run starts it again: {error}"));
        });
    }
}

/// Drops this thread's snapshots.
pub(super) fn forget() {
    KEPT.take();
}

impl Drop for Home {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

const CALL_LOG_BYTES_MAX: usize = 256 << 20;
