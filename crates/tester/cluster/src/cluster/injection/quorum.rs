//! Plays a [quorum schedule](ovid_engine::quorum) among a fault's victims.
//!
//! The test sends its own requests and reads, so the schedule's are left out.

use std::time::Duration;

use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_engine::links::Cut;
use ovid_engine::quorum::{Move, Permissions, Schedule, Step};

use crate::cluster::Cluster;
use crate::cluster::controls::Cause;
use crate::cluster::tasks::Context;
use crate::fault::Fault;
use crate::steps::{Action, Activity};

/// A schedule that waits for a step or for an answer.
pub(crate) struct Awaiting {
    schedule: Schedule,
    servers: Vec<u32>,
    is_over: bool,
}

impl Context<'_> {
    pub(super) async fn play_quorums(&self, fault: &Fault, end: Time) -> anyhow::Result<()> {
        let crashes = |&id: &u32| self.blueprint().server(id).crashes().next().is_some();
        let permissions = Permissions::new(true, fault.victims.iter().all(crashes));
        let mut schedule = Schedule::new(fault.seed, fault.victims.clone(), u64::MAX, permissions);
        while self.now() < end && !self.cluster().is_calm() {
            let moves = schedule.next_moves();
            if moves.is_empty() {
                return Ok(()); // A majority has stayed silent, and the schedule has healed everything.
            }
            for it in moves {
                match it {
                    Move::Sleep(ms) => self.last_until(end.min(self.now() + Duration::from_millis(ms))).await,
                    Move::Await(ms) => {
                        let deadline = end.min(self.now() + Duration::from_millis(ms));
                        schedule = self.await_step(schedule, fault, deadline).await;
                    }
                    _ => self.cluster().make_move(fault, it)?,
                }
            }
        }
        schedule.finish().into_iter().try_for_each(|it| self.cluster().make_move(fault, it))
    }

    async fn await_step(&self, schedule: Schedule, fault: &Fault, deadline: Time) -> Schedule {
        let awaiting = Awaiting { schedule, servers: fault.victims.clone(), is_over: false };
        assert!(self.cluster().quorum.replace(awaiting).is_none(), "faults of one kind never overlap");
        self.wait(deadline, |it| it.is_calm() || it.quorum.as_ref().is_some_and(|it| it.is_over)).await;
        self.cluster().quorum.take().expect("only this task takes it").schedule
    }
}

impl Cluster<'_> {
    /// Shows a step to the schedule that waits, if one does.
    pub(crate) fn show_to_quorum(&mut self, host: u32, action: Action<'_>) {
        let Some(Awaiting { schedule, servers, is_over }) = &mut self.quorum else { return };
        if *is_over || !servers.contains(&host) {
            return;
        }
        *is_over = match action {
            Action::Acknowledgement => schedule.note_answer(host),
            Action::Activity(Activity { messages, shape, disk_use, .. }) => {
                let peers = messages.iter().filter(|(receiver, _)| servers.contains(receiver)).count();
                // Only a client can tell whether a write has succeeded. Without one, any reply counts.
                let is_answer = peers < messages.len() && self.blueprint.server(host).client.is_none();
                is_answer && schedule.note_answer(host)
                    || schedule.observe(Step::new(host, peers, shape, disk_use.is_some()))
            }
            _ => false,
        };
        self.has_changed |= *is_over;
    }

    fn make_move(&mut self, fault: &Fault, it: Move) -> anyhow::Result<()> {
        let (servers, cause) = (&fault.victims, Cause::Fault(fault.number));
        match it {
            Move::Partition(members) => {
                let names = listed(members[1..].iter().map(|&id| self.blueprint.name(id)));
                self.annotate(
                    Some(fault),
                    &format!("{} talks only to {names}", self.blueprint.name(members[0])),
                );
                let mut cuts = links(servers, servers);
                cuts.retain(|(from, to)| !(members.contains(from) && members.contains(to)));
                self.cut_links(cause, cuts, Cut::Reject);
                // A round is too short for a backoff that earlier rounds have built up.
                self.skip_backoffs();
            }
            Move::Delay(ms) => self.delay_links(links(servers, servers), Duration::from_millis(ms)),
            Move::Park => {
                let links = links(servers, servers);
                self.engine.call(links.clone(), move |engine| engine.network().park(links.iter().copied()));
            }
            Move::Unpark(senders, receivers) => self.unpark(links(&senders, &receivers)),
            Move::Reset(one, other) => self.engine.call((one, other), move |engine| {
                engine.network().reset(|ends| ends == (one, other));
            }),
            Move::Heal => {
                self.restore_links(cause);
                self.delay_links(links(servers, servers), Duration::ZERO);
                self.unpark(links(servers, servers));
            }
            Move::Pause(id) => self.set_paused(id, true),
            Move::Resume(id) => self.set_paused(id, false),
            Move::Restart(id) => {
                let kind =
                    self.blueprint.server(id).crashes().max().expect("the schedule has the permission");
                self.annotate(Some(fault), &format!("{} crashes and restarts", self.blueprint.name(id)));
                for id in self.strike(&Fault { kind, victims: vec![id], ..fault.clone() })? {
                    self.start_service(id)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn delay_links(&mut self, links: Vec<(u32, u32)>, delay: Duration) {
        self.engine.call((links.clone(), delay), move |engine| {
            engine.network().change_links(links.iter().copied(), |_, faults| faults.delay = delay);
        });
    }

    fn unpark(&mut self, links: Vec<(u32, u32)>) {
        self.engine.call(links.clone(), move |engine| engine.network().unpark(links.iter().copied()));
    }
}

fn links(senders: &[u32], receivers: &[u32]) -> Vec<(u32, u32)> {
    let pairs = senders.iter().flat_map(|&from| receivers.iter().map(move |&to| (from, to)));
    pairs.filter(|(from, to)| from != to).collect()
}
