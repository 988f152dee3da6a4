//! The first start of a Compose project, whose services may be slow, and may not cope with that.
//!
//! A service that fails then may have come too early, or may need something that virtual time lacks. So it
//! starts again when the others have made progress. If the whole system gets ready after that, the order was
//! the cause, and the system is to blame.

use std::rc::Rc;
use std::time::Duration;

use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_engine::Miss;
use ovid_images::compose::Condition;

use super::tasks::Context;
use super::{Cluster, FOREVER, News, POLL_INTERVAL};
use crate::signs::Sign;

/// How slowly a service starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    /// The time until its container runs. It applies only to the first start.
    pub delay: Duration,
    /// It then waits this long before each of its first `pauses` ports.
    pub pause: Duration,
    pub pauses: u32,
}

/// Takes a service and the number of its earlier starts.
type Pacer = dyn Fn(u32, u32) -> Pace;

#[derive(Default)]
pub(crate) struct Startup {
    pacer: Option<Rc<Pacer>>,
    /// The services that may still pause.
    slowed: SortedSet<u32>,
    /// Set while the servers start.
    deadline: Option<Time>,
    setbacks: Vec<Setback>,
}

/// A failure of a service during the first start.
struct Setback {
    id: u32,
    at: Time,
    /// How long the service had run.
    lifetime: Duration,
    text: String,
    misses: Vec<Miss>,
    /// Whether the service has not been started again yet.
    is_open: bool,
}

/// Something that a service has achieved, and for which another may wait.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mark {
    Runs,
    Port(u16),
    Ready,
}

impl Startup {
    /// After a setback, the run can no longer pass, and only looks for the cause.
    pub(super) fn has_setback(&self) -> bool {
        !self.setbacks.is_empty()
    }

    pub(super) fn is_late(&self, now: Time) -> bool {
        self.deadline.is_some_and(|deadline| now >= deadline)
    }
}

impl Context<'_> {
    /// Starts a service for the first time, at its own pace.
    pub(super) async fn start_at_pace(self, id: u32) -> anyhow::Result<()> {
        self.await_dependencies(id).await?;
        let pace = self.cluster().pace_of(id);
        if !pace.delay.is_zero() {
            let text = format!("{} starts {:.1} s late", self.blueprint().name(id), pace.delay.as_secs_f64());
            self.cluster().annotate(None, &text);
            self.cluster().postpone_deadline(pace.delay);
            self.sleep_until(self.now() + pace.delay).await;
        }
        self.clone().bring_up(id).await?;
        self.cluster().slow_down(id, pace);
        Ok(())
    }

    /// Gives the services that have had a setback the time to fail again, since one can look ready just
    /// before it does. Returns whether there were more setbacks than `confirmed`.
    pub(super) async fn await_relapse(&self, confirmed: &mut usize) -> bool {
        let lifetimes: Vec<_> = self.cluster().startup.setbacks.iter().map(|it| it.lifetime).collect();
        let Some(&longest) = lifetimes[*confirmed..].iter().max() else { return false };
        *confirmed = lifetimes.len();
        self.sleep_until(self.now() + longest + QUIET).await;
        self.cluster().renew_deadline();
        true
    }

    /// Call this when all servers are ready. It returns only if none has had a setback.
    pub(super) async fn conclude_start(&self) {
        if self.cluster().end_slow_starts() {
            // A server may have been about to open a further port.
            self.sleep_until(self.now() + POLL_INTERVAL).await;
        }
        let Some(text) = self.cluster().blame_order() else { return };
        self.cluster().tell(News::Failed(text));
        self.sleep_until(FOREVER).await;
    }

    /// After the exit of a service, waits until it is worth starting it again.
    pub(super) async fn await_second_chance(&self, id: u32) {
        let is_own = |it: &Setback| it.id == id && it.is_open;
        let Some(place) = self.cluster().startup.setbacks.iter().position(is_own) else { return };
        let (mut since, mut marks) = (self.now(), self.cluster().status(id).earlier_marks.clone());
        let earlier_count = marks.len();
        loop {
            self.sleep_until(self.now() + POLL_INTERVAL).await;
            let mut cluster = self.cluster();
            let (now, count) = (cluster.engine.now(), marks.len());
            marks.extend(cluster.marks().into_iter().filter(|&(other, _)| other != id));
            since = if marks.len() > count { now } else { since };
            if now < since + if cluster.have_others_settled() { QUIET } else { QUIET_MAX } {
                continue;
            }
            let Startup { setbacks, .. } = &cluster.startup;
            if marks.len() > earlier_count && setbacks.iter().filter(|it| it.id == id).count() <= RETRIES_MAX
            {
                cluster.startup.setbacks[place].is_open = false;
                return cluster.renew_deadline();
            } else if setbacks[place].misses.is_empty() && cluster.have_others_settled() {
                let text = setbacks[place].text.clone();
                cluster.tell(News::Failed(text));
            }
        }
    }
}

impl Cluster<'_> {
    /// Decides the pace of the starts that follow, except those that the test orders.
    pub fn set_pacer(&mut self, pacer: impl Fn(u32, u32) -> Pace + 'static) {
        self.startup.pacer = Some(Rc::new(pacer));
    }

    pub(super) fn begin_startup(&mut self) {
        self.startup.deadline = Some(self.engine.now() + self.blueprint.progress_timeout);
    }

    /// Starts a server or a client that a fault has stopped.
    pub(super) fn start_after_fault(&mut self, host: u32) -> anyhow::Result<()> {
        let (pace, starts) = (self.pace_of(host), self.nodes[&host].starts);
        self.start_service(host)?;
        if self.nodes[&host].starts > starts && !self.is_healed && !self.is_calm() {
            self.slow_down(host, pace);
        }
        Ok(())
    }

    /// Returns whether any start was slow.
    pub(super) fn end_slow_starts(&mut self) -> bool {
        let slowed = std::mem::take(&mut self.startup.slowed);
        slowed.iter().for_each(|&id| self.set_pauses(id, Pace::default()));
        !slowed.is_empty()
    }

    /// What the other services have achieved, if one that starts now may have a setback.
    pub(super) fn marks(&self) -> SortedSet<(u32, Mark)> {
        if !self.may_retry() {
            return SortedSet::new();
        }
        let ports = self.engine.call((), |engine| engine.network().open_ports().collect::<Vec<_>>());
        let mut marks: SortedSet<_> = ports.into_iter().map(|(id, port)| (id, Mark::Port(port))).collect();
        for server in self.blueprint.servers.iter().filter(|it| self.nodes[&it.id].starts > 0) {
            marks.extend(self.is_running(server.id).then_some((server.id, Mark::Runs)));
            marks.extend(self.unreadiness(server).is_none().then_some((server.id, Mark::Ready)));
        }
        marks
    }

    /// Reports that a service has failed, unless it gets a second chance.
    pub(super) fn fail_service(&mut self, id: u32, text: String) {
        if self.may_retry() {
            self.add_setback(id, text, true);
        } else {
            self.tell(News::Failed(text));
        }
    }

    /// Call this when a server has not got ready. Returns the failure, unless a service starts again.
    pub(super) fn fail_start(&mut self, id: u32, text: String) -> anyhow::Result<Option<News>> {
        if !self.may_retry() {
            return Ok(Some(News::Failed(text)));
        } else if let Some(setback) = self.startup.setbacks.iter().find(|it| it.is_open) {
            return Ok(Some(News::Failed(
                setback.text.clone() + &self.describe_misses(setback.id, &setback.misses),
            )));
        }
        let marks = self.marks();
        let is_due = |miss: &Miss| marks.contains(&(miss.peer, miss.port.map_or(Mark::Runs, Mark::Port)));
        let stuck =
            self.blueprint.servers.iter().filter(|it| it.id == id || !marks.contains(&(it.id, Mark::Ready)));
        let mut stuck = stuck.filter(|it| self.startup.setbacks.iter().all(|other| other.id != it.id));
        let Some(other) = stuck.find(|it| self.is_running(it.id) && self.misses(it.id).iter().any(is_due))
        else {
            return Ok(Some(News::Failed(text + &self.describe_misses(id, &self.misses(id)))));
        };
        self.add_setback(other.id, text, false);
        self.renew_deadline();
        self.annotate(
            None,
            &format!("{} is restarted, because it is not ready", self.blueprint.name(other.id)),
        );
        self.restart(other.id).map(|()| None)
    }

    fn may_retry(&self) -> bool {
        self.startup.deadline.is_some()
            && self.blueprint.compose.is_some()
            && self.blueprint.servers.len() > 1
    }

    fn pace_of(&self, id: u32) -> Pace {
        let pacer = self.startup.pacer.as_ref().filter(|_| !self.startup.has_setback());
        pacer.map_or_default(|pacer| pacer(id, self.nodes[&id].starts))
    }

    fn slow_down(&mut self, id: u32, pace: Pace) {
        if pace.pauses == 0 || self.startup.has_setback() {
            return;
        }
        self.set_pauses(id, pace);
        self.startup.slowed.insert(id);
        self.status(id).slack = pace.pause * pace.pauses;
        self.postpone_deadline(pace.pause * pace.pauses);
        let (name, seconds) = (self.blueprint.name(id), pace.pause.as_secs_f64());
        self.annotate(
            None,
            &format!("{name} starts slowly, and waits {seconds:.1} s before it opens a port"),
        );
    }

    fn set_pauses(&self, id: u32, Pace { pause, pauses, .. }: Pace) {
        self.engine.call((id, pause, pauses), move |engine| {
            engine.stepper(id).into_iter().for_each(|stepper| stepper.start_slowly(pause, pauses));
        });
    }

    fn postpone_deadline(&mut self, by: Duration) {
        self.startup.deadline = self.startup.deadline.map(|deadline| deadline + by);
    }

    fn renew_deadline(&mut self) {
        let earliest = self.engine.now() + self.blueprint.progress_timeout;
        self.startup.deadline = self.startup.deadline.map(|deadline| deadline.max(earliest));
    }

    pub(super) fn misses(&self, id: u32) -> Vec<Miss> {
        self.engine.call(id, move |engine| engine.network().misses(id))
    }

    fn add_setback(&mut self, id: u32, text: String, is_open: bool) {
        self.end_slow_starts();
        let at = self.engine.now();
        let lifetime = at.since(self.status(id).started_at);
        let setback = Setback { id, at, lifetime, text, misses: self.misses(id), is_open };
        self.startup.setbacks.push(setback);
    }

    /// Whether each server is ready, has failed, or waits for another.
    fn have_others_settled(&self) -> bool {
        self.blueprint.servers.iter().all(|server| {
            self.unreadiness(server).is_none()
                || self.startup.setbacks.iter().any(|it| it.id == server.id && it.is_open)
                || self.nodes[&server.id].starts == 0 && self.obstacle(server.id).is_some()
        })
    }

    /// Ends the first start, and describes its first setback.
    fn blame_order(&mut self) -> Option<String> {
        self.startup.deadline = None;
        if let Some(setback) = self.startup.setbacks.iter().find(|it| it.is_open) {
            return Some(setback.text.clone());
        }
        let Setback { id, at, text, misses, .. } = self.startup.setbacks.first()?;
        let name = self.blueprint.name(*id);
        let advice = match misses.last() {
            Some(miss) if self.awaits_health(*id, miss.peer) => format!(
                "The health check of {} passes too early: let it try what {name} needs.",
                self.blueprint.name(miss.peer)
            ),
            miss => format!(
                "Let it retry, or wait for {} with a `healthcheck` and `condition: service_healthy`.",
                miss.map_or("what it needs".to_owned(), |it| self.blueprint.name(it.peer))
            ),
        };
        let text = format!(
            "{name} {}depends on the order in which the services start. {text}{}\nIt stayed up when it was \
             started again later. {advice}",
            if misses.is_empty() { "probably " } else { "" },
            self.describe_misses(*id, misses)
        );
        let sign = Sign::At(*id, misses.last().map_or(*at, |it| it.at), "the failed start of");
        self.seen.signs.failures = vec![sign];
        self.seen.depends_on_order = true;
        Some(text)
    }

    fn awaits_health(&self, id: u32, peer: u32) -> bool {
        let service = |id| self.blueprint.servers.iter().find(|it| it.id == id)?.service.as_ref();
        service(id).zip(service(peer)).is_some_and(|(own, other)| {
            own.dependencies.iter().any(|it| it.service == other.name && it.condition == Condition::Healthy)
        })
    }

    fn describe_misses(&self, id: u32, misses: &[Miss]) -> String {
        let describe = |&Miss { peer, port, at }: &Miss| {
            let (name, peer) = (self.blueprint.name(id), self.blueprint.name(peer));
            let what = match port {
                Some(port) => format!("{peer} refused the connection from {name} to port {port}"),
                None => format!("{name} could not resolve the name of {peer}, which was not running"),
            };
            format!("\nAt {:.1} s, {what}.", at.since(Time::ZERO).as_secs_f64())
        };
        misses.iter().map(describe).collect()
    }
}

/// How long the other services must have made no progress, if they have settled and otherwise.
const QUIET: Duration = Duration::from_secs(3);
const QUIET_MAX: Duration = Duration::from_secs(15);
const RETRIES_MAX: usize = 5;
