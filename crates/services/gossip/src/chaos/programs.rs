//! The workload: one client program per host, which registers and deregisters services and publishes events.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedSet;
use ovid_grid::http::{HttpError, request};
use ovid_testbed::chaos::members::hosts::Hosts;
use ovid_testbed::chaos::members::journal::Journal;
use ovid_testbed::chaos::members::name_of;
use ovid_testbed::chaos::workers::Workers;
use serde_json::{Value, json};

use super::agreement::{Offer, Offers};
use super::findings::Published;
use super::logs::EVENT;
use crate::daemon::model::Status;

/// A record of what the client programs have done, for comparison with the daemons' views.
#[derive(Debug, Default)]
pub(crate) struct WorkloadState {
    hosts: Vec<Mutex<Registered>>,
    events: Mutex<Vec<Published>>,
    next_event: AtomicU64,
    counts: Mutex<Counts>,
}

/// The services of one host.
#[derive(Debug, Default)]
struct Registered {
    offers: Offers,
    /// How many times the host's data was wiped.
    wipes: u64,
}

/// The outcomes of the programs' requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub registered: u64,
    pub removed: u64,
    /// Requests that got no response and may have taken effect.
    pub unknown: u64,
    /// Requests that could not be sent.
    pub unsent: u64,
}

/// The running programs.
#[derive(Debug)]
pub(crate) struct Programs {
    workers: Workers,
}

struct Program {
    member: usize,
    hosts: Arc<Hosts>,
    journal: Arc<Journal>,
    workload: Arc<WorkloadState>,
    rng: Rng,
    /// The services that the program may still modify. It never touches a service again after a change with
    /// an unknown outcome.
    ids: SortedSet<String>,
    ids_created: u64,
}

/// A frozen daemon never responds, so requests need a timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of modifiable services per program.
const SERVICES_MAX: usize = 6;
/// Every service has one of these names.
const NAMES: [&str; 4] = ["web", "db", "cache", "mail"];

impl WorkloadState {
    pub(crate) fn new(members: usize) -> Self {
        Self { hosts: (0..members).map(|_| Mutex::default()).collect(), ..Self::default() }
    }

    /// The possible states of a host's services, according to its client program.
    pub(crate) fn offers(&self, member: usize) -> Offers {
        self.registered(member).offers.clone()
    }

    pub(crate) fn events(&self) -> Vec<Published> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn counts(&self) -> Counts {
        *self.count()
    }

    /// Notes that a host's data, including its services, was wiped while its daemon was down.
    pub(crate) fn wipe(&self, member: usize) {
        let mut registered = self.registered(member);
        registered.wipes += 1;
        registered.offers.values_mut().for_each(|possible| *possible = vec![None]);
    }

    fn registered(&self, member: usize) -> MutexGuard<'_, Registered> {
        self.hosts[member].lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request that changes a service and records the outcome. Returns whether the service's state is
    /// now certain.
    fn change<T>(
        &self,
        member: usize,
        id: &str,
        new: Option<Offer>,
        request: impl FnOnce() -> Result<T, HttpError>,
    ) -> Result<bool, HttpError> {
        let wipes = self.registered(member).wipes;
        let result = request();
        let mut registered = self.registered(member);
        let is_wiped = registered.wipes != wipes;
        let possible = registered.offers.entry(id.to_owned()).or_insert_with(|| vec![None]);
        match result {
            Ok(_) if !is_wiped => *possible = vec![new],
            // The request may have been handled before or after the wipe.
            Ok(_) => *possible = vec![None, new],
            Err(HttpError::NoAnswer(_)) => {
                possible.push(new);
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
        Ok(!is_wiped)
    }
}

impl Programs {
    /// Starts a program on each host. Each sends `rate` requests per second on average.
    pub(crate) fn start(
        hosts: &Arc<Hosts>,
        journal: &Arc<Journal>,
        workload: &Arc<WorkloadState>,
        (mut rng, rate): (Rng, u32),
    ) -> anyhow::Result<Self> {
        let mut workers = Workers::default();
        for member in 0..hosts.count() {
            let program = Program {
                member,
                hosts: Arc::clone(hosts),
                journal: Arc::clone(journal),
                workload: Arc::clone(workload),
                rng: rng.fork(),
                ids: SortedSet::new(),
                ids_created: 0,
            };
            workers
                .spawn(&format!("program {}", name_of(member)), move |ending| program.run(rate, ending))?;
        }
        Ok(Self { workers })
    }

    /// Stops all programs once their current requests have finished.
    pub(crate) fn finish(self) -> anyhow::Result<()> {
        self.workers.finish()
    }
}

impl Program {
    fn run(mut self, rate: u32, is_ending: &AtomicBool) -> anyhow::Result<()> {
        self.hosts.enter(self.member)?;
        while !is_ending.load(Ordering::Relaxed) {
            let result = match self.rng.below(10) {
                0..5 => self.publish(),
                5..8 => self.register(),
                _ => self.remove(),
            };
            match result {
                Ok(()) => {}
                Err(HttpError::NoConnection(_)) => self.workload.count().unsent += 1,
                Err(HttpError::NoAnswer(_)) => self.workload.count().unknown += 1,
                // Even under faults, a daemon must accept valid requests.
                Err(HttpError::Refused { status, text }) => {
                    bail!("{} rejected a request with status {status}: {text}", name_of(self.member))
                }
            }
            let pause = self.rng.duration(Duration::ZERO, 2 * Duration::from_secs(1) / rate);
            thread::sleep(pause);
        }
        Ok(())
    }

    fn request(&self, method: &str, path: &str, body: impl Into<Bytes>) -> Result<Bytes, HttpError> {
        request(self.hosts.http(self.member), method, path, body.into(), REQUEST_TIMEOUT)
    }

    fn publish(&self) -> Result<(), HttpError> {
        let event = self.workload.next_event.fetch_add(1, Ordering::Relaxed);
        let (sent, life) = (self.journal.now(), self.hosts.life(self.member));
        self.request("POST", &format!("/api/event/{EVENT}{event}"), format!("event {event}"))?;
        let published = Published { event, by: self.member, life, sent, acknowledged: self.journal.now() };
        // If the daemon restarted in the meantime, we cannot tell whether the old or the new process accepted
        // the event.
        if self.hosts.life(self.member) == life {
            self.workload.events.lock().unwrap_or_else(PoisonError::into_inner).push(published);
        }
        Ok(())
    }

    /// Registers a new service or updates an existing one.
    fn register(&mut self) -> Result<(), HttpError> {
        let mut ids: Vec<String> = self.ids.iter().cloned().collect();
        if ids.len() < SERVICES_MAX {
            self.ids_created += 1;
            ids.push(format!("service{}", self.ids_created));
        }
        let id = self.rng.pick(&ids).cloned().expect("at least one");
        let (mut check, health) = self.check();
        // Use a new check id. A check that reused the old id would keep the old status until it next ran.
        check["CheckID"] = format!("check{}", self.rng.number()).into();
        let port = u16::try_from(self.rng.between(1..=65_535)).expect("a port");
        let name = self.rng.pick(&NAMES).copied().unwrap_or_default();
        let service = json!({ "ID": id, "Name": name, "Port": port, "Check": check });
        let path = "/v1/agent/service/register?replace-existing-checks=true";
        let request = || self.request("PUT", path, service.to_string());
        let is_known = self.workload.change(self.member, &id, Some(Offer { port, health }), request)?;
        self.note(id, is_known, |counts| &mut counts.registered);
        Ok(())
    }

    fn remove(&mut self) -> Result<(), HttpError> {
        let ids: Vec<String> = self.ids.iter().cloned().collect();
        let Some(id) = self.rng.pick(&ids).cloned() else { return Ok(()) };
        let request = || self.request("PUT", &format!("/v1/agent/service/deregister/{id}"), "");
        let is_known = self.workload.change(self.member, &id, None, request)?;
        self.note(id, is_known, |counts| &mut counts.removed);
        Ok(())
    }

    /// Counts a change of the service `id`. If its outcome is unknown, stops modifying that service.
    fn note(&mut self, id: String, is_known: bool, count: fn(&mut Counts) -> &mut u64) {
        let mut counts = self.workload.count();
        if is_known {
            *count(&mut counts) += 1;
            self.ids.insert(id);
        } else {
            counts.unknown += 1;
            self.ids.remove(&id);
        }
    }

    /// Picks a random check. Returns its definition and the status that it eventually reaches.
    fn check(&mut self) -> (Value, Status) {
        match self.rng.below(4) {
            0 => (json!({ "TTL": "1h", "Status": "passing" }), Status::Passing),
            // The program never updates this TTL check, so it expires.
            1 => (json!({ "TTL": "2s", "Status": "passing" }), Status::Critical),
            // This check passes by the end of the run, when all daemons are running. It connects to the first
            // daemon's HTTP port on loopback. With network namespaces, every daemon uses that port on its own
            // loopback interface, so the check reaches the local daemon.
            2 => (json!({ "TCP": self.hosts.http(0), "Interval": "2s" }), Status::Passing),
            _ => (json!({ "TCP": self.hosts.closed(), "Interval": "2s" }), Status::Critical),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_without_an_answer_leaves_several_possibilities() {
        let workload = WorkloadState::new(1);
        let offer = |port| Some(Offer { port, health: Status::Passing });
        let change = |new, result| workload.change(0, "web", new, || result);
        let offers = || workload.offers(0)["web"].clone();
        let no_answer = || Err(HttpError::NoAnswer(anyhow::anyhow!("none")));
        assert!(change(offer(1), Ok(())).expect("answered"));
        assert_eq!(offers(), [offer(1)]);
        assert!(!change(offer(2), no_answer()).expect("unknown"));
        assert_eq!(offers(), [offer(1), offer(2)]);
        assert!(change(None, Err(HttpError::NoConnection(std::io::Error::other("none")))).is_err());
        assert_eq!(offers(), [offer(1), offer(2)]);
        workload.wipe(0);
        assert_eq!(offers(), [None]);
        let wiped = workload.change(0, "web", offer(3), || {
            workload.wipe(0);
            Ok(())
        });
        assert!(!wiped.expect("answered"));
        assert_eq!(offers(), [None, offer(3)]);
    }
}
