//! Measures the success rate, latency and cost of searches under realistic churn.

mod network;

use std::time::Duration;

use ovid_agent::rng::Probability;
use ovid_overlay::sim::experiments::{
    Experiment, Goal, Report, Sample, Samples, Setup, Table, Unit, float, shown,
};

use self::network::{Conditions, Measured};

/// The DHT experiments.
pub(crate) fn all() -> [&'static dyn Experiment; 2] {
    [&Churn { name: "sessions", hostile: 0 }, &Churn { name: "hostile", hostile: 20 }]
}

/// An experiment in which nodes continually join and leave.
struct Churn {
    name: &'static str,
    /// The percentage of malicious nodes.
    hostile: u32,
}

/// The median session lengths (how long a node stays online), in seconds.
const SESSIONS_S: [u64; 3] = [84, 600, 3_600];
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);
const WARM_UP: Duration = Duration::from_secs(120);
const MEASURED: Duration = Duration::from_secs(60);

impl Experiment for Churn {
    fn name(&self) -> &'static str {
        self.name
    }

    fn levels(&self) -> Vec<u64> {
        SESSIONS_S.to_vec()
    }

    fn run(&self, setup: &Setup, unit: Unit) -> Vec<Sample> {
        let measured = network::measure(Conditions {
            nodes: setup.nodes,
            session: Duration::from_secs(unit.level),
            hostile: Probability::percent(self.hostile),
            search_interval: SEARCH_INTERVAL,
            warm_up: WARM_UP,
            measured: MEASURED,
            seed: unit.seed,
        });
        samples(&measured, unit.level)
    }

    fn report(&self, _: &Setup, samples: &Samples) -> Report {
        let mut found = Table::new([
            "median session",
            "searches",
            "found, %",
            "median, ms",
            "95 %, ms",
            "99 %, ms",
            "joining, ms",
        ]);
        let mut cost = Table::new([
            "median session",
            "packets/s per node",
            "B/s per node",
            "contacts",
            "lookups",
            "records",
        ]);
        let mut goals = Vec::new();
        for session in SESSIONS_S {
            let name = minutes(session);
            let mean = |what: &str, digits| shown(samples.mean(what, session), digits);
            let sum = |what: &str| samples.all(what, session).iter().sum::<f64>();
            let searches = sum("found") + sum("missed");
            let share = (searches > 0.0).then(|| 100.0 * sum("found") / searches);
            found.row([
                name.clone(),
                format!("{searches:.0}"),
                shown(share, 3),
                mean("median", 0),
                mean("95", 0),
                mean("99", 0),
                mean("joined", 0),
            ]);
            cost.row([
                name.clone(),
                mean("packets", 1),
                mean("bytes", 0),
                mean("contacts", 0),
                mean("lookups", 0),
                mean("records", 0),
            ]);
            if let Some(limit) = self.goal(session) {
                goals.push(Goal::at_least(
                    format!("searches that find a value, sessions of {name}"),
                    limit,
                    " %",
                    share,
                ));
            }
            if self.hostile == 0 {
                goals.push(Goal::at_most(
                    format!("bytes per node per second, sessions of {name}"),
                    900.0,
                    " B",
                    samples.mean("bytes", session),
                ));
            }
        }
        let method = format!(
            "Session lengths are exponentially distributed, and a node with a new key replaces each node \
             that leaves. {} Each node publishes one value after joining, and each honest node searches \
             for the value of a random live node once a minute. Packets take 10 to 150 ms, and 1 % are \
             lost. The network grows for {} s, runs for {} s, and is then measured for {} s. Traffic \
             counts sent bytes, including 28 bytes of IP and UDP headers per packet.",
            self.about_hostile(),
            network::FOUNDING.as_secs(),
            WARM_UP.as_secs(),
            MEASURED.as_secs()
        );
        Report { method: vec![method], tables: vec![found, cost], goals, plots: Vec::new() }
    }
}

impl Churn {
    /// The minimum percentage of searches that must find their value.
    fn goal(&self, session_s: u64) -> Option<f64> {
        match (self.hostile, session_s) {
            (0, 84) => Some(99.0),
            (0, _) => Some(99.9),
            (_, 600) => Some(95.0),
            _ => None,
        }
    }

    fn about_hostile(&self) -> String {
        if self.hostile == 0 {
            return String::new();
        }
        format!(
            "{} % of the nodes are hostile and collude: they return only other hostile nodes, \
             return no values, and drop the records that they acknowledge.",
            self.hostile
        )
    }
}

fn samples(measured: &Measured, session: u64) -> Vec<Sample> {
    let mut found_ms = measured.found_ms.clone();
    let mut joined_ms = measured.joined_ms.clone();
    found_ms.sort_unstable();
    joined_ms.sort_unstable();
    let rates = |counts: [u64; 3]| counts.map(|count| float(count) / measured.node_seconds);
    let (packets, bytes) = (rates(measured.packets), rates(measured.bytes));
    let values = [
        ("found", float(found_ms.len() as u64)),
        ("missed", float(measured.missed)),
        ("packets", packets.iter().sum()),
        ("bytes", bytes.iter().sum()),
        ("contacts", bytes[0]),
        ("lookups", bytes[1]),
        ("records", bytes[2]),
    ];
    let times = [
        ("median", quantile(&found_ms, 50)),
        ("95", quantile(&found_ms, 95)),
        ("99", quantile(&found_ms, 99)),
        ("joined", quantile(&joined_ms, 50)),
    ];
    let times = times.into_iter().filter_map(|(what, time)| Some((what, float(time?))));
    values.into_iter().chain(times).map(|(what, value)| Sample::new(what, session, value)).collect()
}

fn quantile(sorted: &[u64], percent: usize) -> Option<u64> {
    sorted.get(sorted.len() * percent / 100).copied()
}

fn minutes(seconds: u64) -> String {
    if seconds.is_multiple_of(60) {
        format!("{} min", seconds / 60)
    } else {
        format!("{:.1} min", float(seconds) / 60.0)
    }
}
