//! The Maelstrom run of a system that has clients. Its nodes are those clients.

use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_cluster::Sign;
use ovid_maelstrom::results::report::total;
use ovid_maelstrom::run::Run;

use crate::file::System;
use crate::schedule::Case;

/// The workload of a case before its first input, if the system has one.
pub(crate) fn start(system: &System, case: &Case) -> Option<Run> {
    let options = system.workload.as_ref()?;
    let mut run =
        options.new_run(&Case { time_limit_s: options.run.time_limit.as_secs(), ..case.clone() }, false);
    run.make_thorough(system.progress_timeout, system.request_timeout);
    Some(run)
}

/// The number of successful requests, and of those among them that are not plain reads.
pub(super) fn successes(run: &Run) -> (u64, u64) {
    let all = total(run).ok;
    (all, all - run.load().tallies().get("read").map_or(0, |reads| reads.ok))
}

/// A run would be inconclusive until each type of request has succeeded.
pub(super) fn has_served_all_types(run: &Run) -> bool {
    let load = run.load();
    load.tallies().iter().all(|(kind, tally)| tally.ok > 0 || load.unsupported() == Some(kind))
}

/// A system has recovered when a request that was sent since healing has succeeded at every client, and
/// one of them was a write.
pub(super) fn lack_of_progress(system: &System, run: &Run, healed: Time) -> Option<(String, Sign)> {
    let (load, mut silent) = (run.load(), run.present());
    let times = load.times();
    let recent = times.iter().enumerate().rev().take_while(|(_, timed)| timed.begun >= healed);
    let (mut lacks_write, mut failed) = (times.iter().any(|timed| !timed.is_read), Vec::new());
    for (index, timed) in recent {
        let operation = load.to_jepsen(index).expect("the history has an operation for each time");
        if timed.took.is_some() {
            silent.retain(|&node| node != operation.node);
            lacks_write &= timed.is_read;
        } else if operation.ended_ns.is_some() {
            failed.push((index, operation.node, timed.is_read));
        }
    }
    let what = match &silent[..] {
        [] if !lacks_write => return None,
        [] => "no write".to_owned(),
        nodes => format!("no request to {}", listed(nodes.iter().map(|&node| system.name(node)))),
    };
    let last =
        failed.iter().find(|&&(_, node, is_read)| silent.contains(&node) || silent.is_empty() && !is_read);
    let last = last.map_or_default(|&(index, ..)| format!("\n  The last was {}", load.describe(index)));
    let timeout = system.progress_timeout.as_secs();
    let text = format!("No progress after healing: {what} succeeded within {timeout} s.{last}");
    Some((text, Sign::Requests(silent, healed)))
}
