//! Gives a system to the session's `--stop-at` and `--attach`.

use anyhow::{Context as _, ensure};
use ovid_cluster::{Hosts, hosts};
use ovid_engine::NamedHost;
use ovid_search::{NEEDS_ONE_RUN, RunHash, STOP_FOLDER, Site};

use crate::args::SystemArgs;
use crate::run::{Recording, Session};
use crate::search::saved;

/// `flag` has asked for this instead of a test.
pub(crate) fn test(args: &SystemArgs, flag: &str) -> anyhow::Result<()> {
    ensure!(
        args.seed_count() == 1 && args.merge.is_empty() && !args.init && !args.only_build,
        "{flag} {NEEDS_ONE_RUN}"
    );
    crate::reports::clear(args)?;
    super::with_session(args, run)
}

fn run(args: &SystemArgs, session: &Session<'_>) -> anyhow::Result<()> {
    let (system, folders) = (session.subject, session.subject.folders());
    let named = |number| NamedHost { number, name: system.name(number), is_server: hosts::is_server(number) };
    let site = Site {
        hosts: Hosts::numbers(system).into_iter().map(named).collect(),
        folder: args.store.join(if args.for_grader { "latest" } else { STOP_FOLDER }),
        sources: Some(folders.server_folder.as_ref().map_or(&folders.source, |it| &it.source).clone()),
        hash: args.hash.as_ref().map(RunHash::run),
        is_for_grader: args.for_grader,
    };
    let search = |failed: &Recording| {
        if failed.symptom.is_none() {
            return session.search_seeds(failed);
        }
        let failure = match &args.saved.path {
            Some(path) => saved::load(args, system, path)?,
            None => saved::Failure::of(args, session, failed, &failed.evidence.trail),
        };
        Ok(saved::search_around(session, &failure, None)?.failed)
    };
    let text = session.debug((&args.debugging, site), &super::chosen_case(args, session)?, search)?;
    if let Some(path) = &args.json {
        std::fs::write(path, serde_json::json!({"stopped": text}).to_string())
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}
