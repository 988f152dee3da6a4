//! What a run has really tested.
//!
//! **Invariant.** A checker only says that it has seen no violation. The command reports success only if the
//! evidence has no [`Gap`], and blames the system only for what ovid cannot have caused.

use std::collections::BTreeMap;
use std::fmt;

use ovid_agent::text::listed;
use serde::Serialize;

use crate::file::{CLIENT_HOSTS, Kind};
use ovid_maelstrom::cli::report::Report;
use ovid_maelstrom::cli::virtual_time::recording;
use ovid_maelstrom::history::{Finding, Validity};

#[derive(Clone, Default, Serialize)]
pub(crate) struct Evidence {
    /// The number of faults of each kind that hit a running server.
    pub(crate) faults_hit: BTreeMap<Kind, usize>,
    /// The traffic of all clients since the load began.
    pub(crate) bytes_to_servers: u64,
    pub(crate) bytes_from_servers: u64,
    /// The rounds of final reads, and the virtual seconds that they took.
    pub(crate) final_rounds: u32,
    pub(crate) final_seconds: f64,
    /// What the run could not test or control.
    pub(crate) notes: Vec<String>,
    #[serde(skip)]
    pub(crate) gap: Option<Gap>,
    /// Whether the servers and clients became ready for the load.
    #[serde(skip)]
    pub(crate) has_started: bool,
    /// The calls that virtual time has refused, each as a sentence.
    #[serde(skip)]
    pub(crate) refusals: Vec<String>,
}

/// A reason why a history without violations proves nothing. The numbers are those of the clients' servers.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Gap {
    NoFault,
    SilentClients(Vec<u32>),
    CachedFinalReads(Vec<u32>),
}

/// The sender, the receiver and the delivered bytes of each link, at one moment.
pub(crate) type Traffic = Vec<(u32, u32, u64)>;

impl Evidence {
    /// `marks` are from the start of the load, from the start of the final reads if there were any, and from
    /// the end.
    pub(crate) fn count_traffic(&mut self, clients: &[u32], marks: &[Traffic]) {
        let [first, middle @ .., last] = marks else {
            self.gap = Some(Gap::SilentClients(clients.to_vec()));
            return;
        };
        let since = |mark: &Traffic, client: u32| {
            let ([sent, received], before) = (exchanged(last, client), exchanged(mark, client));
            [sent - before[0], received - before[1]]
        };
        self.bytes_to_servers = clients.iter().map(|&client| since(first, client)[0]).sum();
        self.bytes_from_servers = clients.iter().map(|&client| since(first, client)[1]).sum();
        let find = |is_silent: &dyn Fn(u32) -> bool| {
            Some(clients.iter().copied().filter(|&client| is_silent(client)).collect::<Vec<_>>())
                .filter(|found| !found.is_empty())
        };
        self.gap = find(&|client| since(first, client).contains(&0)).map(Gap::SilentClients).or_else(|| {
            find(&|client| middle.iter().any(|mark| since(mark, client)[1] == 0)).map(Gap::CachedFinalReads)
        });
    }
}

impl recording::Evidence for Evidence {
    /// A violation in the history always counts. Any other failure is inconclusive if the test never began,
    /// or if a refused call may have caused it.
    fn assign_blame(&self, report: &mut Report) {
        if report.validity != Validity::Invalid || report.has_violation {
            return;
        }
        let what = if !self.refusals.is_empty() {
            format!("Virtual time has refused a call, which may be the cause: {}", self.refusals.join(" "))
        } else if !self.has_started {
            "The system did not start, so nothing was tested. If it starts without ovid, it may need something \
             that a host in virtual time lacks: see \"Differences from a real host\" in docs/build/systems.md."
                .to_owned()
        } else {
            return;
        };
        report.remarks.retain(|remark| !self.refusals.contains(remark));
        report.validity = Validity::Unknown;
        report.findings.push(Finding { what, operations: Vec::new() });
    }
}

/// The bytes that the client of a server has sent to servers, and received from them.
fn exchanged(traffic: &Traffic, client: u32) -> [u64; 2] {
    let sum = |ends: fn(u32, u32) -> (u32, u32)| {
        let is_wanted = |(own, other)| own == CLIENT_HOSTS + client && other < CLIENT_HOSTS;
        traffic.iter().filter(|&&(from, to, _)| is_wanted(ends(from, to))).map(|&(.., bytes)| bytes).sum()
    };
    [sum(|from, to| (from, to)), sum(|from, to| (to, from))]
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clients = |nodes: &[u32]| {
            let plural = if nodes.len() == 1 { "" } else { "s" };
            format!("The client{plural} of {}", listed(nodes.iter().map(|node| format!("n{node}"))))
        };
        match self {
            Self::NoFault => f.write_str(
                "No fault hit a running server. Raise `time-limit` or --seeds, or lower `fault-interval`.",
            ),
            Self::SilentClients(nodes) => write!(
                f,
                "{} exchanged no data with any server, so the replies say nothing about the servers. Check \
                 the client's address, and turn off any cache or mock.",
                clients(nodes)
            ),
            Self::CachedFinalReads(nodes) => write!(
                f,
                "{} answered the final reads without data from any server, so a loss would go unseen. Turn \
                 off the client's cache.",
                clients(nodes)
            ),
        }
    }
}
