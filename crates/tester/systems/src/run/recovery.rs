//! Confirms that a system serves the test's commands again after the faults.
//!
//! Exit statuses do not show that, because a command that tolerates faults also passes if it is refused. A
//! server that closes every connection unanswered has failed. A command that waits in vain may be reading an
//! empty queue, so such a system gets no verdict. What an [`Answer`] means is not known here. If it has
//! stayed the same since the faults and is new, one of the [`control_runs`](super::control_runs) looks for
//! it.

use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_cluster::hosts::{self, CHECKER};
use ovid_cluster::{FOREVER, Kind, News, POLL_INTERVAL};
use ovid_shell::Command;
use ovid_suites::Failure;

use super::answers::Answer;
use super::commands::{Launched, Turn, failure_of};
use super::{Control, Tester};
use crate::file::Role;
use crate::run::evidence::exchanged;

impl<'a> Tester<'a> {
    /// The commands that can show the recovery. There are none if answers prove nothing in this run, as in a
    /// protocol without replies, or if a workload shows it.
    pub(super) fn recovery_probes(&self) -> Vec<&'a (Role, Command)> {
        let has_hits = !self.cluster().seen.hits.is_empty();
        let is_needed = has_hits || matches!(self.control, Some(Control::WithoutFaults));
        if !is_needed || !self.compares_answers() || self.bytes_received(|host| host > CHECKER) == 0 {
            return Vec::new();
        }
        let drivers = self.system.test.drivers(self.seed).into_iter().filter(|it| !it.is_suite());
        let mut texts = SortedSet::new();
        drivers.flat_map(|it| it.commands).filter(|(_, command)| texts.insert(&command.text)).collect()
    }

    /// Runs one start of a driver, and keeps its answer if no fault has come before its end.
    pub(super) async fn launch_request(
        &self,
        host: u32,
        command: &Command,
        number: u64,
    ) -> anyhow::Result<Launched> {
        if self.compares_answers() && self.is_untouched() {
            Ok(self.ask(host, command, number).await?.0)
        } else {
            self.launch(host, command, None, Turn::Request(number)).await
        }
    }

    /// Repeats the probes until one is served. Returns only if the system may have recovered. `number` is
    /// that of the latest request.
    pub(super) async fn confirm_service(
        &self,
        probes: &[&'a (Role, Command)],
        mut number: u64,
    ) -> anyhow::Result<()> {
        if self.cluster().is_obstructed() {
            return Ok(());
        }
        let (began, limit) = (self.now(), self.system.progress_timeout);
        let (mut lasting, mut first_sign, mut has_waited) = (SortedMap::new(), None, false);
        for round in 1.. {
            for (place, &(role, command)) in probes.iter().enumerate() {
                number += 1;
                self.install_import_watch(CHECKER)?;
                let launched = self.now();
                let (Launched { ending, sign, .. }, answer) = self.ask(CHECKER, command, number).await?;
                if self.is_unavailable(*role, &ending) {
                    continue;
                }
                if let Some(failure) = failure_of(command, &ending, None) {
                    self.refute((failure, Some(sign)));
                    self.sleep_until(FOREVER).await;
                    return Ok(());
                }
                first_sign.get_or_insert(sign);
                let Some(answer) = answer else {
                    has_waited |= self.now().since(launched) >= SHORTEST_WAIT;
                    continue;
                };
                // With `unavailable`, status 0 says that the command was served.
                if !self.system.test.unavailable.is_empty()
                    || self.log().answers.usual.contains(&answer.digest())
                    || *lasting.entry(place).or_insert(answer.clone()) != answer
                {
                    return Ok(());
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
        if !lasting.is_empty() {
            let all =
                lasting.iter().map(|(&place, it)| (it.digest(), doubt(&probes[place].1, Some(it), limit)));
            self.log().answers.lasting = all.collect();
            return Ok(());
        } else if has_waited {
            self.cluster().tell(News::Abandoned(Some(doubt(&probes[0].1, None, limit))));
        } else {
            self.refute((lack_of_answers(&probes[0].1, limit), first_sign));
        }
        self.sleep_until(FOREVER).await;
        Ok(())
    }

    /// What some hosts have received from the servers so far.
    pub(super) fn bytes_received(&self, is_counted: fn(u32) -> bool) -> u64 {
        exchanged(&self.cluster().engine.call((), |engine| engine.network().traffic()), is_counted)[1]
    }

    async fn ask(
        &self,
        host: u32,
        command: &Command,
        number: u64,
    ) -> anyhow::Result<(Launched, Option<Answer>)> {
        self.cluster().engine.call(host, move |engine| engine.network().begin_tap(host));
        let launched = self.launch(host, command, None, Turn::Request(number)).await?;
        let answer = self.cluster().engine.call(host, move |engine| {
            let all = engine.network().end_tap(host).into_iter();
            let streams = all.filter(|&(sender, _)| hosts::is_server(sender)).map(|(_, bytes)| bytes);
            Answer::of(&streams.collect::<Vec<_>>())
        });
        if launched.ending.code == Some(0) && self.is_untouched() {
            self.log().answers.usual.extend(answer.as_ref().map(Answer::digest));
        }
        Ok((launched, answer))
    }

    /// Inside a service, the commands have no traffic of their own.
    fn compares_answers(&self) -> bool {
        let system = self.system;
        system.has_servers() && !system.has_workload() && !system.test.is_inside()
    }

    /// Whether no fault has begun, other than the skews that clocks have from the start.
    fn is_untouched(&self) -> bool {
        let seen = &self.cluster().seen;
        seen.faults.len() == seen.hits.iter().filter(|&&(_, kind)| kind == Kind::ClockSkew).count()
    }

    /// A command that has done all its work may no longer ask any server.
    fn has_checker_asked(&self) -> bool {
        self.cluster().engine.call((), |engine| {
            let network = engine.network();
            network.dials(CHECKER).0.is_some() || exchanged(&network.traffic(), |host| host == CHECKER)[0] > 0
        })
    }
}

fn lack_of_answers(Command { text, line, .. }: &Command, limit: Duration) -> Failure {
    let text = format!(
        "No progress after healing: no server answered `{text}` (line {line}) or any other command within {} s \
         (`progress-timeout`). The command exits with status 0 without an answer.",
        limit.as_secs()
    );
    Failure { text, symptom: "no answer after healing".to_owned() }
}

fn doubt(Command { text, line, .. }: &Command, answer: Option<&Answer>, limit: Duration) -> String {
    let what = match answer {
        Some(answer) => format!(
            "always got the answer \"{answer}\", which it does not get without faults. Let the command exit \
             with 75 if it is not served, and set `unavailable = 75`"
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
