//! Faults are planned before a test runs, so a run without them first shows how many containers it has.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use ovid_agent::text::print_note;
use ovid_checkers::history::Validity;
use ovid_cluster::Kind;
use ovid_search::{Case, Machine, Scratch, Selection};

use crate::args::SystemArgs;
use crate::args::secrets;
use crate::file::System;
use crate::run::Session;

/// Keeps the faults from the spares that the test leaves unused. The run is the same for every seed and
/// shard, so that a replay plans the same faults.
pub(crate) fn take(args: &SystemArgs, system: &mut System, stop: &Arc<AtomicBool>) -> anyhow::Result<()> {
    if !system.containers.lacks_count {
        return Ok(());
    }
    let validity = {
        let session = Session::new(args.settings(system), &*system, Scratch::new(&args.store)?, stop)?;
        let selection = Selection { faults: "none".parse().ok(), ..Selection::default() };
        let (time_limit_s, machine) = (system.time_limit_s, Machine::PLAIN);
        let case = Case { selection, holds: Some(0), machine, time_limit_s, ..session.case(1) };
        let run = session.run_once(&case).map_err(|error| secrets::redact_error(&system.redaction, error));
        run.context("cannot count the test's containers")?.validity
    };
    let spares = system.containers.spares.clone();
    // If there was none, the search says why.
    let last = system.containers.last_used.load(Ordering::Relaxed).max(spares.start);
    if validity != Validity::Valid && last + 1 < spares.end && !stop.load(Ordering::Relaxed) {
        // If all spares kept their faults, most faults would hit no container.
        print_note(&format!(
            "Note: the test did not pass in the run without faults that counts its containers, and may have \
             ended early. If it has more than {} at a time, the others get no faults.",
            last + 1 - spares.start
        ));
    }
    system
        .servers
        .iter_mut()
        .filter(|it| spares.contains(&it.id) && it.id > last)
        .for_each(|it| it.faults.clear());
    let voters = system.servers.iter().filter(|it| it.faults.contains(&Kind::Quorum)).count();
    ensure!(
        !(1..3).contains(&voters),
        "the fault `quorum` needs at least 3 containers, but the test has {voters}"
    );
    Ok(())
}
