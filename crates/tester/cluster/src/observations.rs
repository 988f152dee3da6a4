//! What a cluster collects during a run, for the verdict and the report.

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_checkers::sanitizers::Reports;
use serde::{Deserialize, Serialize};

use crate::blueprint::Kind;
use crate::properties::Properties;
use crate::signs::Signs;

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Observations {
    /// The numbers and times of the faults that have begun.
    pub faults: Vec<(u64, Time)>,
    /// The faults that have hit a running program.
    pub hits: Vec<(u64, Kind)>,
    /// The files of the first victim that were not synced at the last power loss.
    pub unsynced: Vec<u64>,
    /// How often each action of `ovid-control` or `docker` has had an effect.
    pub controls: SortedMap<String, usize>,
    /// Says how the test itself may have caused a failure, such as by keeping servers from their clients.
    pub obstruction: Option<String>,
    /// Set if a program has complained about the dates of a certificate.
    pub date_hint: Option<String>,
    pub properties: Properties,
    pub has_false_assertion: bool,
    pub has_asserting_server: bool,
    /// Whether the test has heard from a container through `docker`, and so without the network.
    pub has_container_output: bool,
    /// The test's hosts whose commands have used a server from inside a service.
    pub served_inside: SortedSet<u32>,
    /// The host of the first record that could not be read, and what was wrong.
    pub malformed: Option<(String, String)>,
    pub signs: Signs,
    /// How often a server or client has exited and been restarted.
    pub restarts: usize,
    /// By the names of the services.
    pub crashes: SortedMap<String, Crashes>,
    /// Whether a program has sent Antithesis's `setup_complete`.
    pub is_set_up: bool,
    /// Whether the system has failed to start, but has started in another order.
    pub depends_on_order: bool,
    /// Whether the run was abandoned because the test asked for a power loss, and unsynced writes were not
    /// tracked. It must be repeated with [`Cluster::track_all_writes`](crate::Cluster::track_all_writes).
    pub lacks_tracking: bool,
    /// What the run could not check.
    pub notes: Vec<String>,
    pub sanitizers: Reports,
    /// In a run that logs its system calls, a paragraph with the last failed ones of the program that failed.
    pub failed_calls: Option<String>,
}

/// The exits with an error after which a service was restarted.
#[derive(Clone, Serialize, Deserialize)]
pub struct Crashes {
    pub count: usize,
    /// The status and the last output of the first.
    pub first: String,
}
