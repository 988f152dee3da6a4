//! Confirms that a system serves the test's commands again after the faults.
//!
//! Exit statuses do not show that, because a command that tolerates faults also passes if it is refused. A
//! server that closes every connection unanswered has failed. The meaning of a reply is only a guess, and a
//! command that waits in vain may be reading an empty queue, so such a system gets no verdict.

use std::time::Duration;

use ovid_agent::sorted::SortedSet;
use ovid_cluster::hosts::CHECKER;
use ovid_cluster::{FOREVER, News, POLL_INTERVAL};
use ovid_shell::Command;
use ovid_suites::Failure;

use super::Tester;
use super::commands::{Launched, Turn, failure_of};
use crate::evidence::exchanged;
use crate::file::Role;
use crate::watchers::replies::Answer;

impl<'a> Tester<'a> {
    /// The commands that can show the recovery. There are none if replies prove nothing in this run, or if a
    /// workload shows it.
    pub(super) fn recovery_probes(&self) -> Vec<&'a (Role, Command)> {
        let system = self.system;
        let has_hits = !self.cluster().seen.hits.is_empty();
        if !has_hits || system.has_workload() || system.test.is_inside() || !self.watchers().replies.has_any()
        {
            return Vec::new();
        }
        let drivers = system.test.drivers(self.seed).into_iter().filter(|it| !it.is_suite());
        let mut texts = SortedSet::new();
        drivers.flat_map(|it| it.commands).filter(|(_, command)| texts.insert(&command.text)).collect()
    }

    /// Repeats the probes until one is served, unless the checks were. Returns only if the system may have
    /// recovered. Call this after the checks, to whose replies the watchers must have listened. `number` is
    /// that of the latest request.
    pub(super) async fn confirm_service(
        &self,
        probes: &[&'a (Role, Command)],
        mut number: u64,
    ) -> anyhow::Result<()> {
        // With `unavailable`, status 0 says that a reply is no refusal.
        let trusts_status = !self.system.test.unavailable.is_empty();
        let mut refusal = match self.watchers().replies.answer() {
            Answer::Silence => None,
            Answer::Refusal(text) if !trusts_status => Some(text),
            _ => return Ok(()),
        };
        if self.cluster().is_obstructed() {
            return Ok(());
        }
        let (began, limit) = (self.now(), self.system.progress_timeout);
        let (mut unfamiliar, mut first_sign, mut has_waited) = (None, None, false);
        for round in 1.. {
            for &(role, command) in probes {
                number += 1;
                self.watchers().replies.listen();
                self.install_import_watch(CHECKER)?;
                let launched = self.now();
                let Launched { ending, sign, .. } =
                    self.launch(CHECKER, command, None, Turn::Request(number)).await?;
                let answer = self.watchers().replies.answer();
                if self.is_unavailable(*role, &ending) {
                    continue;
                }
                if let Some(failure) = failure_of(command, &ending, None) {
                    self.refute((failure, Some(sign)));
                    self.sleep_until(FOREVER).await;
                    return Ok(());
                }
                first_sign.get_or_insert(sign);
                match answer {
                    Answer::Silence => has_waited |= self.now().since(launched) >= SHORTEST_WAIT,
                    Answer::Service => return Ok(()),
                    _ if trusts_status => return Ok(()),
                    // Replies that vary are data.
                    Answer::Unfamiliar(kinds, _) if *unfamiliar.get_or_insert(kinds.clone()) != kinds => {
                        return Ok(());
                    }
                    Answer::Refusal(text) | Answer::Unfamiliar(_, text) => refusal = Some(text),
                }
            }
            let took = self.now().since(began);
            if (round >= IDLE_ROUNDS || took >= limit) && !self.has_checker_asked() {
                return Ok(());
            } else if took >= limit {
                break;
            }
            self.sleep_until((self.now() + POLL_INTERVAL.max(took / 2)).min(began + limit)).await;
        }
        if refusal.is_some() || has_waited {
            self.cluster().tell(News::Abandoned(Some(doubt(&probes[0].1, refusal.as_deref(), limit))));
        } else {
            let (Command { text, line, .. }, seconds) = (&probes[0].1, limit.as_secs());
            let text = format!(
                "No progress after healing: no server answered `{text}` (line {line}) or any other command within \
                 {seconds} s (`progress-timeout`). The command exits with status 0 without an answer."
            );
            self.refute((Failure { text, symptom: "no answer after healing".to_owned() }, first_sign));
        }
        self.sleep_until(FOREVER).await;
        Ok(())
    }

    /// A command that has done all its work may no longer ask any server.
    fn has_checker_asked(&self) -> bool {
        self.cluster().engine.call((), |engine| {
            let network = engine.network();
            network.dials(CHECKER).0.is_some() || exchanged(&network.traffic(), |host| host == CHECKER)[0] > 0
        })
    }
}

fn doubt(Command { text, line, .. }: &Command, reply: Option<&str>, limit: Duration) -> String {
    let what = match reply {
        Some(reply) => format!(
            "got only replies such as \"{reply}\", unlike before them. Let the command exit with 75 if it is not \
             served, and set `unavailable = 75`"
        ),
        None => "waited in vain for a reply. Add a `check` that needs one".to_owned(),
    };
    let seconds = limit.as_secs();
    format!(
        "The system may not have recovered. For {seconds} s after the faults, `{text}` (line {line}) passed, but {what}."
    )
}

/// A command that ends sooner without a reply was turned away, and has not timed out.
const SHORTEST_WAIT: Duration = Duration::from_millis(100);
/// A command may choose at random whether it uses a server.
const IDLE_ROUNDS: u32 = 3;
