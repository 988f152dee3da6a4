//! `ovid-control`, by which a test uses the cluster's [controls](super::controls).
//!
//! Its requests come through the [`mailbox`], and are carried out one at a time.

mod request;

use std::io;
use std::time::Duration;

use clap::Parser as _;
use ovid_agent::text::printable;
use ovid_engine::links::Cut;

use self::request::{Direction, Request, Start};
use super::controls::Cause;
use super::mailbox::{Caller, DOCKER_NAMES, MISUSED, Reply};
use super::tasks::Context;
use super::{Cluster, FOREVER, News, PORT_WAIT};
use crate::blueprint::CONTROL_PROGRAM;

impl Context<'_> {
    pub(crate) async fn serve_controls(self) -> anyhow::Result<()> {
        loop {
            self.wait(FOREVER, |cluster| !cluster.control_requests.is_empty()).await;
            let (host, number) = self.cluster().control_requests.pop_front().expect("the wait has ended");
            let caller = Caller { disk: self.cluster().disk_of(host), number };
            let (directory, words) = self.cluster().take_request(caller)?;
            if words.first().is_some_and(|name| DOCKER_NAMES.contains(&name.as_str())) {
                self.spawn(self.clone().serve_docker(caller, directory, words));
                continue;
            }
            let admitted = self.cluster().admit_request(&words);
            let (request, groups) = match admitted {
                Ok(admitted) => admitted,
                Err(reply) => {
                    self.cluster().note_refusal(&words, &reply);
                    self.cluster().reply(caller, &reply)?;
                    continue;
                }
            };
            let ids = groups.concat();
            self.await_scripts(&ids).await;
            self.cluster().note_request(host, &words, &request, &ids);
            self.control(&request, &groups).await?;
            if matches!(request, Request::Start(Start { no_wait: false, .. }) | Request::Wipe(_)) {
                // A server may need another one, whose request is next, before it opens its port.
                self.spawn(self.clone().reply_when_open(caller, ids));
            } else {
                self.cluster().reply(caller, &Reply::default())?;
            }
        }
    }

    async fn control(&self, request: &Request, groups: &[Vec<u32>]) -> anyhow::Result<()> {
        let ids = groups.concat();
        for &id in &ids {
            self.cluster().control_server(request, id)?;
        }
        match request {
            Request::Stop(_) => drop(self.shut_down(None, &ids).await),
            Request::Start(start) => {
                for id in ids {
                    if self.cluster().order_start(id) {
                        self.cluster().orders(id).env.clone_from(&start.env);
                        self.spawn(self.clone().bring_up(id));
                    }
                }
            }
            Request::Wipe(_) => ids.into_iter().for_each(|id| self.spawn(self.clone().bring_up(id))),
            Request::Partition { .. } => self.cluster().partition(groups),
            Request::Heal => self.cluster().heal(),
            _ => {}
        }
        Ok(())
    }

    async fn reply_when_open(self, caller: Caller, ids: Vec<u32>) -> anyhow::Result<()> {
        for id in ids {
            let (server, mut since) = (self.blueprint().server(id), self.now());
            // A server with its own check need not have a port.
            let limit = if server.ready.is_some() { PORT_WAIT } else { self.blueprint().progress_timeout };
            while self.cluster().is_opening(id) {
                let mut pause = self.now().since(since) / 4;
                if self.cluster().is_held_up(id) {
                    (since, pause) = (self.now(), 10 * PORT_POLL_MIN);
                } else if self.now() >= since + limit {
                    if server.ready.is_some() {
                        break;
                    }
                    let (name, output) = (self.blueprint().name(id), self.cluster().last_output(id));
                    let why = format!(
                        "{name} has opened no port in {} s (`progress-timeout`). If it needs none, set \
                         `ready = \"true\"`.{output}",
                        limit.as_secs()
                    );
                    return Ok(self.cluster().reply(caller, &refusal(FAILED, &why))?);
                }
                let end = self.now() + pause.max(PORT_POLL_MIN);
                self.sleep_until(ovid_engine::whole_microseconds(end.min(since + limit).as_nanos())).await;
            }
        }
        Ok(self.cluster().reply(caller, &Reply::default())?)
    }
}

impl Cluster<'_> {
    /// Checks a request as a whole, so that one which is refused has no effect.
    fn admit_request(&mut self, words: &[String]) -> Result<(Request, Vec<Vec<u32>>), Reply> {
        if words.is_empty() {
            return Err(refusal(MISUSED, "the arguments have been deleted from /tmp, or exceed 64 KiB"));
        }
        let request = Request::try_parse_from(words).map_err(|error| match error.exit_code() {
            0 => Reply::text(&error.to_string()),
            status => Reply::error(status, error.to_string().trim_end()),
        })?;
        let find =
            |name: &str| self.docker.host_of(name).map_or_else(|| self.blueprint.layout.find(name), Ok);
        let groups = request.groups(find).map_err(|why| refusal(MISUSED, &why))?;
        for id in groups.concat() {
            let is_stopped = self.orders(id).is_stopped;
            let why = match &request {
                Request::Start(_) if self.blueprint.is_spare(id) => "is a container; use `docker start`",
                Request::Start(start) if !is_stopped && (start.fresh || !start.env.is_empty()) => {
                    "has been started already; stop it before using --env or --fresh"
                }
                Request::Pause(_) if is_stopped => "is stopped, so it cannot be paused",
                Request::PowerLoss(_) if !self.can_lose_writes(id) => {
                    self.seen.lacks_tracking = true;
                    self.tell(News::Abandoned(None));
                    "cannot lose power in this run"
                }
                _ => continue,
            };
            return Err(refusal(FAILED, &format!("{} {why}", self.blueprint.name(id))));
        }
        Ok((request, groups))
    }

    /// A wrong use is not the system's fault, and a test that ignores it may pass without its fault.
    /// So the run has no verdict.
    fn note_refusal(&mut self, words: &[String], reply: &Reply) {
        if reply.status == MISUSED {
            let line: String = printable(&words.join(" "), "").chars().take(LINE_CHARS_MAX).collect();
            self.misuse.get_or_insert(format!("The test has used {CONTROL_PROGRAM} wrongly: `{line}`."));
            self.seen.obstruction.get_or_insert("The wrong use may be the cause of the failure.".to_owned());
        }
    }

    /// Shows a request in the report and on the page. It is evidence only if it changes something.
    fn note_request(&mut self, host: u32, words: &[String], request: &Request, ids: &[u32]) {
        let has_effect = match request {
            Request::Start(_) => ids.iter().any(|&id| self.orders(id).is_stopped),
            Request::Resume(_) => ids.iter().any(|&id| self.orders(id).is_paused),
            Request::Connect(_) => {
                ids.iter().flat_map(|&id| Cause::around(id)).any(|it| self.cuts.contains_key(&it))
            }
            Request::Heal => self.cuts.keys().any(|cause| cause.is_of_test()),
            Request::Wipe(_) => ids.iter().any(|&id| self.node(id).is_installed),
            Request::Partition { groups } => groups.len() > 1 || ids.len() < self.blueprint.servers.len(),
            _ => ids.iter().any(|&id| self.is_running(id)),
        };
        if has_effect {
            *self.seen.controls.entry(words[1].clone()).or_default() += 1;
        }
        let note = if has_effect { "" } else { " (no effect)" };
        let line = words.join(" ");
        self.annotate(None, &format!("{}: {}{note}", self.blueprint.name(host), printable(&line, "")));
    }

    /// The part of a request that concerns one server and takes no time.
    fn control_server(&mut self, request: &Request, id: u32) -> io::Result<()> {
        if matches!(request, Request::Stop(_) | Request::Kill(_) | Request::PowerLoss(_)) {
            self.order_stop(id);
        }
        match request {
            Request::Kill(_) => self.stop(id),
            Request::PowerLoss(_) => self.cut_power(None, id)?,
            Request::Wipe(_) | Request::Start(Start { fresh: true, .. }) => self.wipe(id),
            Request::Pause(_) | Request::Resume(_) | Request::Stop(_) => {
                self.order_pause(id, matches!(request, Request::Pause(_)));
            }
            Request::Disconnect(_) => {
                let others = self.hosts().into_iter().filter(|&other| other != id);
                let links = others.flat_map(|other| [(id, other), (other, id)]).collect();
                self.cut_links(Cause::Disconnection(id), links, Cut::Drop);
            }
            Request::Cut { direction, .. } => {
                let (others, is_outgoing) = (self.hosts().into_iter(), *direction == Direction::From);
                let link = |other| if is_outgoing { (id, other) } else { (other, id) };
                let links = others.filter(|&other| other != id).map(link).collect();
                self.cut_links(Cause::OneWay(id, is_outgoing), links, Cut::Drop);
            }
            Request::Connect(_) => Cause::around(id).into_iter().for_each(|it| self.restore_links(it)),
            &Request::LoseReplies { count, .. } => self.lose_replies(id, count),
            Request::Delay { milliseconds, .. } => {
                self.conditions(id).ordered_delay_ms = *milliseconds;
                self.apply_delay(id);
            }
            Request::Reset(_) => {
                self.engine.call(id, move |engine| engine.network().reset(|(from, _)| from == id));
            }
            Request::Start(_) | Request::Partition { .. } | Request::Heal => {}
        }
        Ok(())
    }

    /// A new container must not inherit what the test has done to the links of its server.
    pub(super) fn forget_network_orders(&mut self, id: u32) {
        for cause in Cause::around(id) {
            self.restore_links(cause);
        }
        self.lose_replies(id, 0);
        if std::mem::take(&mut self.conditions(id).ordered_delay_ms) > 0 {
            self.apply_delay(id);
        }
    }

    fn lose_replies(&self, id: u32, count: u32) {
        self.engine.call((id, count), move |engine| engine.network().lose_replies(id, count));
    }

    fn partition(&mut self, groups: &[Vec<u32>]) {
        let all = || self.blueprint.servers.iter().map(|server| server.id);
        let group = |id| groups.iter().position(|group| group.contains(&id));
        let links = all().flat_map(|from| all().map(move |to| (from, to)));
        let links = links.filter(|&(from, to)| group(from) != group(to)).collect();
        self.cut_links(Cause::Partition, links, Cut::Drop);
    }

    fn heal(&mut self) {
        let causes: Vec<_> = self.cuts.keys().copied().filter(|cause| cause.is_of_test()).collect();
        for cause in causes {
            self.restore_links(cause);
        }
    }

    /// Whether a server is meant to serve, and has no port yet.
    fn is_opening(&mut self, id: u32) -> bool {
        !(self.is_suspended(id) || self.is_serving(id) && self.has_open_ports(id))
    }

    /// Whether its setup or a planned fault keeps a server from serving.
    fn is_held_up(&mut self, id: u32) -> bool {
        !self.is_serving(id) || self.conditions(id).paused_at.is_some() || self.conditions(id).holds > 0
    }
}

fn refusal(status: i32, why: &str) -> Reply {
    Reply::error(status, &format!("{CONTROL_PROGRAM}: {why}"))
}

const FAILED: i32 = 1;
const LINE_CHARS_MAX: usize = 200;
const PORT_POLL_MIN: Duration = Duration::from_millis(5);
