//! Experiments on gossip clusters with thousands of members. They measure failure detection time, false
//! positives and bandwidth.
//!
//! The members start with a complete membership table. A [`Unit`] is one run with one seed, and units can run
//! in parallel. This module reads no clock and starts no thread; the command-line layer does that.

mod beliefs;
mod network;

use std::time::Duration;

use ovid_agent::rng::Probability;
use ovid_agent::time::Time;
use ovid_overlay::sim::experiments::{Report, Sample, Samples, Table, Unit, float};

use self::network::{Faults, Network, Traffic};

/// The parameters of an experiment.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) members: usize,
    /// The first seed. `seeds` is the number of seeds.
    pub(crate) seed: u64,
    pub(crate) seeds: u64,
    /// The mean one-way latency. Each packet takes between 0.5 and 1.5 times this mean.
    pub(crate) latency: Duration,
}

/// An experiment. It is repeated at each of its levels. A level is the strength of the fault, such as a loss
/// rate.
pub(crate) struct Experiment {
    pub(crate) name: &'static str,
    /// A description of the procedure.
    method: &'static str,
    levels: fn(&Setup) -> &'static [u64],
    /// The label of a level, with `{}` for its value.
    level: &'static str,
    run: fn(&mut Network, u64) -> Vec<Sample>,
}

/// All experiments.
pub(crate) const ALL: [Experiment; 7] = [
    Experiment {
        name: "rest",
        method: "The cluster is idle for a minute.",
        levels: |_| &[0],
        level: "",
        run: |network, _| {
            let start = (network.traffic, network.now());
            network.run(MINUTE);
            traffic_since(network, start)
        },
    },
    Experiment {
        name: "detection",
        method: "Three members are killed, one at a time, with 5 s between a detection and the next kill.",
        levels: |_| &[0],
        level: "",
        run: |network, _| {
            network.beliefs.begin();
            let mut samples = Vec::new();
            for _ in 0..3 {
                samples.push(detection(network));
                network.run(Duration::from_secs(5));
            }
            samples.push(false_positives(network));
            samples
        },
    },
    Experiment {
        name: "news",
        method: "A random member publishes a 100-byte value. This is done three times, with 5 s in between.",
        levels: |_| &[0],
        level: "",
        run: |network, _| {
            let mut samples = Vec::new();
            for number in 0..3 {
                let member = network.any_live();
                network.publish(member, vec![number; 100]);
                let time = network.run_until(MINUTE, Network::all_informed);
                samples.push(measured("s until all members have it", seconds(time)));
                network.run(Duration::from_secs(5));
            }
            samples
        },
    },
    Experiment {
        name: "loss",
        method: "Packets are lost for a minute. Then a member is killed while the loss continues.",
        levels: |_| &[1, 5, 10],
        level: "{} % of the packets lost",
        run: |network, percent| {
            network.faults.loss = Probability::percent(u32::try_from(percent).expect("a percentage"));
            faulty_minute(network)
        },
    },
    Experiment {
        name: "one-way",
        method: "Links work in one direction only, for a minute. Then a member is killed while the fault \
            continues.",
        levels: |_| &[1, 10],
        level: "{} % of the links one-way",
        run: |network, percent| {
            // Each pair has two directions, so cut each direction with half the probability.
            network.faults.one_way = Probability::millionths(u32::try_from(percent * 5_000).expect("small"));
            faulty_minute(network)
        },
    },
    Experiment {
        name: "pause",
        method: "1 % of the members are paused at the same time. Their incoming packets are queued.",
        levels: |_| &[2, 5, 10],
        level: "paused for {} s",
        run: |network, seconds| paused(network, Duration::from_secs(seconds), 100),
    },
    Experiment {
        name: "partition",
        method: "Some members are partitioned from the rest for a minute.",
        // Only small clusters are split in half. Every member processes every failure, so simulating such a
        // split of 10,000 members would take hours.
        levels: |setup| if setup.members > HALVED_MAX { &[1] } else { &[1, 50] },
        level: "{} % of the members cut off",
        run: partitioned,
    },
];

/// The largest cluster that is split in half.
const HALVED_MAX: usize = 2_000;
const MINUTE: Duration = Duration::from_secs(60);
/// Measurement starts only after this time, because members exchange larger packets at first.
const WARM_UP: Duration = Duration::from_secs(15);

impl Experiment {
    pub(crate) fn units(&self, setup: &Setup) -> Vec<Unit> {
        let seeds = |level: u64| {
            (0..setup.seeds).map(move |number| Unit { seed: setup.seed.wrapping_add(number), level })
        };
        (self.levels)(setup).iter().copied().flat_map(seeds).collect()
    }

    pub(crate) fn run(&self, setup: &Setup, unit: Unit) -> Vec<Sample> {
        let mut network = Network::new(setup, unit.seed);
        network.run(WARM_UP);
        let mut samples = (self.run)(&mut network, unit.level);
        for sample in &mut samples {
            sample.at = unit.level;
        }
        samples
    }

    pub(crate) fn report(&self, setup: &Setup, samples: &Samples) -> Report {
        let mut table = Table::new(["", "median", "worst"]);
        for level in (self.levels)(setup) {
            for what in samples.values().keys() {
                let metric = label_of(what);
                let label = match self.level {
                    "" => metric.to_owned(),
                    level_text => format!("{}: {metric}", level_text.replace("{}", &level.to_string())),
                };
                let [median, worst] = [samples.median(what, *level), samples.max(what, *level)].map(cell);
                table.row([label, median, worst]);
            }
        }
        Report { method: vec![self.method.to_owned()], tables: vec![table], ..Report::default() }
    }
}

fn detection(network: &mut Network) -> Sample {
    let member = network.any_live();
    network.kill(member);
    let time = network.run_until(MINUTE, |network| network.beliefs.all_know(member));
    measured("s until all know that a killed member is dead", seconds(time))
}

fn false_positives(network: &Network) -> Sample {
    measured("living members that were called dead", float(network.beliefs.false_positives(|_| true) as u64))
}

/// Measures traffic and false positives for one minute under the current faults. Then kills a member and
/// measures the detection time.
fn faulty_minute(network: &mut Network) -> Vec<Sample> {
    let start = (network.traffic, network.now());
    network.run(MINUTE);
    let mut samples = traffic_since(network, start);
    samples.push(false_positives(network));
    samples.push(measured(
        "s that one was called dead at most",
        network.beliefs.longest(network.now()).as_secs_f64(),
    ));
    samples.push(detection(network));
    samples
}

/// Pauses one in every `one_of` members for `time`.
fn paused(network: &mut Network, time: Duration, one_of: usize) -> Vec<Sample> {
    let mut members = network.live();
    network.rng.shuffle(&mut members);
    members.truncate(members.len().div_ceil(one_of));
    for member in &members {
        network.pause(*member, time);
    }
    network.run(time);
    let back = network.run_until(MINUTE, |network| network.beliefs.are_accurate());
    // Wait for late suspicions.
    network.run(Duration::from_secs(20));
    let count =
        |is_paused| network.beliefs.false_positives(|member| members.contains(&member) == is_paused) as u64;
    vec![
        measured(
            "% of the paused members called dead",
            100.0 * float(count(true)) / float(members.len() as u64),
        ),
        measured("other members called dead", float(count(false))),
        measured("s until all are known to be alive again", seconds(back)),
    ]
}

fn partitioned(network: &mut Network, percent: u64) -> Vec<Sample> {
    let members = network.live().len();
    let cut_off = members * usize::try_from(percent).expect("a percentage") / 100;
    let mut sides: Vec<bool> = (0..members).map(|member| member < cut_off.max(1)).collect();
    network.rng.shuffle(&mut sides);
    network.faults.sides = sides;
    network.run(MINUTE);
    network.faults = Faults::default();
    let healed = network.run_until(MINUTE * 2, |network| network.beliefs.are_accurate());
    vec![measured("s until all know that all are alive", seconds(healed))]
}

fn traffic_since(network: &Network, (traffic, start): (Traffic, Time)) -> Vec<Sample> {
    let share = float(network.beliefs.live() as u64) * network.now().since(start).as_secs_f64();
    vec![
        measured(
            "IP bytes that a member sends in a second",
            float(network.traffic.bytes - traffic.bytes) / share,
        ),
        measured(
            "packets that a member sends in a second",
            float(network.traffic.packets - traffic.packets) / share,
        ),
    ]
}

/// Creates a sample. `what` is also its key in the JSON output. `Experiment::run` fills in the level.
fn measured(what: &str, value: f64) -> Sample {
    Sample::new(what, 0, value)
}

/// A metric's label in the table. The JSON keys cannot be reworded, because programs depend on them.
fn label_of(key: &str) -> &str {
    match key {
        "s until all members have it" => "time to reach all members, s",
        "s until all know that a killed member is dead" => "time until all members detect a crash, s",
        "living members that were called dead" => "live members declared dead",
        "s that one was called dead at most" => "longest time a live member was considered dead, s",
        "% of the paused members called dead" => "paused members declared dead, %",
        "other members called dead" => "other members declared dead",
        "s until all are known to be alive again" | "s until all know that all are alive" => {
            "time until all members see each other again, s"
        }
        "IP bytes that a member sends in a second" => "IP bytes sent per member per second",
        "packets that a member sends in a second" => "packets sent per member per second",
        _ => key,
    }
}

/// Converts to seconds. A timeout counts as infinity.
fn seconds(time: Option<Duration>) -> f64 {
    time.map_or(f64::INFINITY, |time| time.as_secs_f64())
}

fn cell(value: Option<f64>) -> String {
    match value {
        None => "-".to_owned(),
        Some(value) if value.is_infinite() => "timed out".to_owned(),
        Some(value) if value == 0.0 || value >= 100.0 => format!("{value:.0}"),
        Some(value) if value >= 10.0 => format!("{value:.1}"),
        Some(value) => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs an experiment with one seed and returns the worst value of the metric `what`.
    fn worst(members: usize, name: &str, level: u64, what: &str) -> f64 {
        let setup = Setup { members, seed: 1, seeds: 1, latency: Duration::from_micros(500) };
        let experiment = ALL.iter().find(|experiment| experiment.name == name).expect("one of them");
        let samples = experiment.run(&setup, Unit { seed: setup.seed, level });
        let values = samples.iter().filter(|sample| sample.what.contains(what)).map(|sample| sample.value);
        values.reduce(f64::max).expect("it was measured")
    }

    #[test]
    fn an_update_reaches_all_members_without_anti_entropy() {
        let time = worst(400, "news", 0, "s until");
        assert!(time < 0.2, "{time} s");
    }

    #[test]
    #[ignore = "slow, so a release runs it"]
    fn lost_packets_cause_few_suspicions_however_many_members_there_are() {
        let samples = ["called dead", "IP bytes"].map(|what| worst(200, "loss", 10, what));
        assert!(samples[0] == 0.0 && samples[1] < 450.0, "{samples:?}");
    }

    #[test]
    #[ignore = "slow, so a release runs it"]
    fn many_members_that_stop_for_two_seconds_can_all_refute() {
        let setup = Setup { members: 300, seed: 1, seeds: 1, latency: Duration::from_micros(500) };
        let mut network = Network::new(&setup, setup.seed);
        let samples = paused(&mut network, Duration::from_secs(2), 3);
        assert!(samples.iter().all(|sample| sample.value == 0.0), "{samples:?}");
    }

    #[test]
    fn equal_seeds_give_equal_figures() {
        let setup = Setup {
            members: ovid_sim::tiers::size(12, 30),
            seed: 3,
            seeds: 1,
            latency: Duration::from_millis(1),
        };
        let run = |experiment: &Experiment| experiment.run(&setup, Unit { seed: 3, level: 1 });
        for experiment in &ALL {
            assert_eq!(run(experiment), run(experiment), "{}", experiment.name);
        }
    }
}
