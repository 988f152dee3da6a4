//! Takes a run up to the moment when its servers are ready.
//!
//! Ten consecutive seeds start their servers in the same way, and differ only from that moment on. A thread
//! that runs several of them, or shrinks one, therefore starts the servers once, and continues from a
//! snapshot.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Once;

use anyhow::Context as _;
use ovid_agent::time::Time;
use ovid_maelstrom::cli::process::show;
use ovid_maelstrom::cli::virtual_time::subject::Trial;

use crate::cluster::{Cluster, News, Saved};
use crate::faults::Fault;
use crate::file::{Kind, System};
use crate::run::{SNAPSHOT, TURN_MAX};
use crate::tasks::Executor;

/// What the cluster has told so far.
pub(crate) type Story = Vec<(Time, News)>;

/// Everything that decides how the servers start.
#[derive(PartialEq)]
struct Start {
    seed: u64,
    skews: Vec<Fault>,
}

struct Kept {
    start: Start,
    /// `None` if the cluster cannot be saved.
    saved: Option<(Saved, Story)>,
    _home: Home,
}

/// The folder of a saved cluster's hosts. Dropping it deletes the folder.
struct Home(PathBuf);

thread_local!(static KEPT: RefCell<Option<Kept>> = const { RefCell::new(None) });

/// Returns a cluster without tasks. Its story ends with [`News::Started`] unless the start has failed.
pub(crate) fn cluster<'a>(
    system: &'a System,
    trial: &Trial<'_>,
    faults: &[Fault],
    goes_on: &mut dyn FnMut(Time) -> bool,
) -> anyhow::Result<(Executor<'a>, Story)> {
    let &Trial { ref case, folder, scratch, stop, has_successors, .. } = trial;
    let skews = faults.iter().filter(|fault| fault.kind == Kind::ClockSkew).cloned().collect();
    let start = Start { seed: case.seed.wrapping_sub(1) / SEEDS_PER_START * SEEDS_PER_START + 1, skews };
    let mut kept = KEPT.take().filter(|kept| has_successors && kept.start == start);
    if let Some(Kept { saved: Some((saved, story)), .. }) = &mut kept {
        match Cluster::restore(system, saved, folder, stop) {
            Ok(cluster) => {
                let story = story.clone();
                KEPT.set(kept);
                return Ok((Executor::new(cluster, case.seed), story));
            }
            Err(error) => explain(&error),
        }
        kept = kept.map(|kept| Kept { saved: None, ..kept });
    }
    let home = (has_successors && kept.is_none()).then(|| Home(folder.with_extension("hosts")));
    let folders: [&Path; 3] = [&scratch.join(SNAPSHOT), folder, home.as_ref().map_or(folder, |it| &it.0)];
    let cluster = Cluster::new(system, start.seed, folders, stop);
    let mut executor = Executor::new(cluster.context("cannot prepare the servers' hosts")?, case.seed);
    let story = boot(&mut executor, &start.skews, goes_on)?;
    if let Some(home) = home {
        let is_up = matches!(story.last(), Some((_, News::Started)));
        let saved = is_up.then(|| executor.context.cluster().save(&home.0.join("saved")));
        let saved = saved.and_then(|it| it.inspect_err(explain).ok());
        // A start that was abandoned says nothing about the next one.
        let start = if is_up { start } else { Start { seed: 0, ..start } };
        kept = Some(Kept { start, saved: saved.map(|saved| (saved, story.clone())), _home: home });
    }
    KEPT.set(kept);
    Ok((executor, story))
}

fn explain(error: &anyhow::Error) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        show(&format!("The ready cluster cannot be saved, so seeds start it again: {error:#}"));
    });
}

/// Drops this thread's snapshot.
pub(crate) fn forget() {
    KEPT.take();
}

fn boot(
    executor: &mut Executor<'_>,
    skews: &[Fault],
    goes_on: &mut dyn FnMut(Time) -> bool,
) -> anyhow::Result<Story> {
    let (context, mut story) = (executor.context.clone(), Story::new());
    context.skew_clocks(skews);
    context.spawn(context.clone().boot());
    let is_last = |news: &News| {
        matches!(news, News::Started | News::Failed(_) | News::Refuted { .. } | News::Abandoned(_))
    };
    while !story.iter().any(|(_, news)| is_last(news)) {
        executor.run_until(context.now() + TURN_MAX)?;
        let now = context.now();
        story.extend(context.cluster().news.drain(..).map(|news| (now, news)));
        story.extend((!goes_on(now)).then_some((now, News::Abandoned(None))));
    }
    executor.drop_tasks();
    Ok(story)
}

impl Drop for Home {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

const SEEDS_PER_START: u64 = 10;
