//! Checks that the NATS servers fsync a message before they acknowledge it. The client protocol reveals only
//! the server version, so the `sync_interval` setting is read from `/varz` on each monitoring port. The
//! endpoint is polled, because a server may restart with a different setting.
//!
//! The check would be worthless if the monitoring ports belonged to unrelated servers. So the list must
//! include the port of the connected server, and of each server that stores the stream.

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
    /// The ID of the connected server, if it runs JetStream. A server gets a new ID at each start.
    connected: Option<String>,
}

#[derive(Debug)]
struct Monitor {
    url: String,
    /// Identifies the HTTP request. The service that runs on the log also uses such tokens, so this one is
    /// random to avoid collisions.
    token: u64,
    /// The time of the next poll, or `None` while a request is in flight.
    poll_at: Option<Time>,
    /// Whether the server fsyncs before it acknowledges, or the reason why that is unknown.
    syncs: Result<bool, String>,
    /// The server that answered the last poll. `None` if there was no answer, or if the answer may be
    /// outdated.
    server: Option<Identity>,
}

#[derive(Debug)]
struct Identity {
    id: String,
    name: String,
}

impl Monitors {
    pub(in crate::jetstream) fn new(urls: &[String], rng: &mut Rng) -> Self {
        let monitor = |url: &String| Monitor {
            url: format!("{}/varz", url.trim_end_matches('/')),
            token: rng.number(),
            poll_at: Some(Time::ZERO),
            syncs: Err("no answer yet".to_owned()),
            server: None,
        };
        Self { all: urls.iter().map(monitor).collect(), requests: Vec::new(), connected: None }
    }

    pub(in crate::jetstream) fn on_connected(&mut self, server_id: Option<String>, clock: Time) {
        self.connected = server_id;
        if !self.knows_server() {
            for monitor in &mut self.all {
                (monitor.server, monitor.poll_at) = (None, monitor.poll_at.map(|_| clock));
            }
        }
    }

    /// Whether one of the monitoring ports is known to belong to the connected server. Also true if no ports
    /// are configured, or if that server does not run JetStream.
    pub(in crate::jetstream) fn knows_server(&self) -> bool {
        self.all.is_empty()
            || self.connected.as_ref().is_none_or(|id| self.servers().any(|server| server.id == *id))
    }

    /// Checks that each server in `names` has a monitoring port in the list. The check passes as long as any
    /// port is unidentified, because that port may belong to the missing server.
    pub(in crate::jetstream) fn check_replicas(&self, names: &[String]) -> Result<(), Problem> {
        match names.iter().find(|name| self.servers().all(|server| server.name != **name)) {
            Some(name) if !self.all.is_empty() && self.first_unidentified().is_none() => {
                Err(Problem::Permanent(format!(
                    "the NATS server {} stores the stream, but none of the \"monitors\" belongs to it: list \
                 the monitoring port of every server",
                    name.escape_debug()
                )))
            }
            _ => Ok(()),
        }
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
        let Some(place) = self.all.iter().position(|monitor| monitor.token == token) else { return false };
        let page = match done {
            Done::Fetched(response) => {
                Ok(serde_json::from_slice::<Value>(&response.body).unwrap_or_default())
            }
            Done::Failed(why) => Err(why.as_str()),
            _ => Err("no response"),
        };
        let server = page.as_ref().ok().and_then(identity);
        // If the connected server's monitoring port stops answering, keep the identity that it last reported.
        // The open connection shows that the server has not restarted.
        if server.is_some()
            || self.all[place].server.as_ref().map(|server| &server.id) != self.connected.as_ref()
        {
            self.all[place].server = server;
        }
        let syncs = page.and_then(|page| syncs(&page).ok_or("the response has no JetStream settings"));
        let interval = if syncs == Ok(true) && self.knows_server() { INTERVAL } else { INTERVAL / 10 };
        let monitor = &mut self.all[place];
        monitor.poll_at = Some(clock + interval);
        // A server that is known to sync stays trusted while it is down.
        if syncs.is_ok() || monitor.syncs != Ok(true) {
            monitor.syncs = syncs.map_err(str::to_owned);
        }
        true
    }

    /// Succeeds if a majority of the monitored servers is known to fsync, none is known to skip the fsync,
    /// and the connected server is one of the monitored servers.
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
            _ if self.knows_server() => Ok(()),
            _ => Err(match self.first_unidentified() {
                Some(Monitor { url, .. }) => Problem::Transient(format!(
                    "cannot check whether the connected NATS server syncs: {url} does not answer"
                )),
                None => Problem::Permanent(
                    "none of the \"monitors\" belongs to the connected NATS server: \"servers\" and \
                     \"monitors\" must list the same servers"
                        .to_owned(),
                ),
            }),
        }
    }

    fn servers(&self) -> impl Iterator<Item = &Identity> {
        self.all.iter().filter_map(|monitor| monitor.server.as_ref())
    }

    /// A monitor whose server is unknown.
    fn first_unidentified(&self) -> Option<&Monitor> {
        self.all.iter().find(|monitor| monitor.server.is_none())
    }
}

fn identity(page: &Value) -> Option<Identity> {
    let text = |field: &str| page[field].as_str().map(str::to_owned);
    Some(Identity { id: text("server_id")?, name: text("server_name").unwrap_or_default() })
}

fn syncs(page: &Value) -> Option<bool> {
    Some(page["jetstream"].get("config")?["sync_always"] == true && can_sync(page["version"].as_str()?))
}

/// Whether the given version of nats-server also applies `sync_interval: always` to a stream's Raft log.
/// `version` looks like `2.11.0-RC.1`.
pub fn can_sync(version: &str) -> bool {
    version.split(['.', '-']).map_while(|part| part.parse::<u32>().ok()).ge([2, 10, 23])
}

const INTERVAL: Duration = Duration::from_secs(10);
const PAGE_BYTES_MAX: usize = 1024 * 1024;

#[cfg(test)]
mod tests {
    use ovid_agent::HttpResponse;
    use serde_json::json;

    use super::*;

    /// Answers one monitor's poll with the response of a server that fsyncs.
    fn answer(monitors: &mut Monitors, place: usize, id: &str, name: &str) {
        let config = json!({"config": {"sync_always": true}});
        let page = json!({"server_id": id, "server_name": name, "version": "2.11.0", "jetstream": config});
        let response = HttpResponse { body: page.to_string().into(), ..HttpResponse::empty(200) };
        monitors.on_response(monitors.all[place].token, &Done::Fetched(response), Time::ZERO);
    }

    #[test]
    fn the_monitors_must_belong_to_the_connected_server_and_to_the_replicas_of_the_stream() {
        let mut monitors = Monitors::new(&["a".to_owned(), "b".to_owned()], &mut Rng::new(1));
        answer(&mut monitors, 0, "A", "n1");
        answer(&mut monitors, 1, "B", "n2");
        monitors.on_connected(Some("A2".to_owned()), Time::ZERO);
        answer(&mut monitors, 1, "B", "n2");
        assert!(matches!(monitors.verdict(), Err(Problem::Transient(_))), "the server may have restarted");
        assert_eq!(monitors.check_replicas(&["n1".to_owned()]), Ok(()));
        answer(&mut monitors, 0, "A", "n1");
        assert!(matches!(monitors.verdict(), Err(Problem::Permanent(_))));
        answer(&mut monitors, 0, "A2", "n1");
        assert_eq!(monitors.check_replicas(&["n1".to_owned(), "n2".to_owned()]), Ok(()));
        assert!(monitors.check_replicas(&["n3".to_owned()]).unwrap_err().text().contains("server n3 stores"));
        monitors.on_response(monitors.all[0].token, &Done::Failed("refused".to_owned()), Time::ZERO);
        assert_eq!(monitors.verdict(), Ok(()));
    }
}
