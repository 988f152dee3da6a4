//! Checks that the NATS servers fsync a message before they acknowledge it. The client protocol reveals only
//! the server version, so the `sync_interval` setting is read from `/varz` on each monitoring port. The
//! endpoint is polled, because a server may restart with a different setting.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Done, Fetch, Work};
use serde_json::Value;

use crate::jetstream::Problem;
use crate::replicated::HostRequest;

#[derive(Debug)]
pub(in crate::jetstream) struct Monitors {
    all: Vec<Monitor>,
    requests: Vec<HostRequest>,
}

#[derive(Debug)]
struct Monitor {
    url: String,
    /// Identifies the HTTP request. The service that runs on the log also uses such tokens, so this one is
    /// random to avoid collisions.
    token: u64,
    /// The time of the next poll, or `None` while a request is in flight.
    poll_at: Option<Time>,
    /// Whether the server syncs. An error explains why this is unknown.
    syncs: Result<bool, String>,
}

impl Monitors {
    pub(in crate::jetstream) fn new(urls: &[String], rng: &mut Rng) -> Self {
        let monitor = |url: &String| Monitor {
            url: format!("{}/varz", url.trim_end_matches('/')),
            token: rng.number(),
            poll_at: Some(Time::ZERO),
            syncs: Err("no answer yet".to_owned()),
        };
        Self { all: urls.iter().map(monitor).collect(), requests: Vec::new() }
    }

    pub(in crate::jetstream) fn tick(&mut self, clock: Time) {
        for monitor in &mut self.all {
            if monitor.poll_at.take_if(|at| *at <= clock).is_some() {
                let fetch = Fetch { body_bytes_max: PAGE_BYTES_MAX, ..Fetch::new("GET", &monitor.url) };
                self.requests
                    .push(HostRequest::Compute { token: monitor.token, work: Work::Fetch(fetch.into()) });
            }
        }
    }

    pub(in crate::jetstream) fn next_request(&mut self) -> Option<HostRequest> {
        self.requests.pop()
    }

    /// Handles the result of a poll. Returns `false` if the token is not a monitor's.
    pub(in crate::jetstream) fn on_response(&mut self, token: u64, done: &Done, clock: Time) -> bool {
        let Some(monitor) = self.all.iter_mut().find(|monitor| monitor.token == token) else { return false };
        let syncs = match done {
            Done::Fetched(response) => syncs(&response.body).ok_or("the response has no JetStream settings"),
            Done::Failed(why) => Err(why.as_str()),
            _ => Err("no response"),
        };
        monitor.poll_at = Some(clock + if syncs == Ok(true) { INTERVAL } else { INTERVAL / 10 });
        // A server that is known to sync stays trusted while it is down.
        if syncs.is_ok() || monitor.syncs != Ok(true) {
            monitor.syncs = syncs.map_err(str::to_owned);
        }
        true
    }

    /// Succeeds if a majority of the servers is known to sync, and no server is known not to sync.
    pub(in crate::jetstream) fn verdict(&self) -> Result<(), Problem> {
        if let Some(Monitor { url, .. }) = self.all.iter().find(|monitor| monitor.syncs == Ok(false)) {
            return Err(Problem::Permanent(format!(
                "the server at {url} acknowledges messages before they are on disk: it needs `sync_interval: always` and version 2.10.23 or later"
            )));
        }
        let unknown =
            || self.all.iter().filter_map(|monitor| Some((&monitor.url, monitor.syncs.as_ref().err()?)));
        match unknown().next() {
            Some((url, why)) if 2 * unknown().count() >= self.all.len() => {
                Err(Problem::Transient(format!("cannot check at {url} whether the server syncs: {why}")))
            }
            _ => Ok(()),
        }
    }
}

fn syncs(page: &[u8]) -> Option<bool> {
    let page: Value = serde_json::from_slice(page).ok()?;
    Some(page["jetstream"].get("config")?["sync_always"] == true && can_sync(page["version"].as_str()?))
}

/// Whether the given version of nats-server also applies `sync_interval: always` to a stream's Raft log.
/// `version` looks like `2.11.0-RC.1`.
pub fn can_sync(version: &str) -> bool {
    version.split(['.', '-']).map_while(|part| part.parse::<u32>().ok()).ge([2, 10, 23])
}

const INTERVAL: Duration = Duration::from_secs(10);
const PAGE_BYTES_MAX: usize = 1024 * 1024;
