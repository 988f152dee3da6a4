//! A job queue in two versions, with the mistakes that an upgrade invites.

use std::collections::VecDeque;

use ovid_agent::{HttpRequest, Peer};
use ovid_sim::{Service as _, World};
use serde_json::Value;

use super::*;

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Queue<const VERSION: u8, const BUG: u8> {
    pushed: u64,
    /// Counts finished jobs in version 1, and two for each in version 2.
    points: u64,
    ready: VecDeque<u64>,
    /// The attempts of each job, and whether it is taken.
    jobs: Table<u64, (u32, bool)>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
enum Command<const VERSION: u8> {
    Push { urgent: bool },
    Take { visibility_ms: u64 },
    Ack { id: u64, attempt: u32 },
    Expire { id: u64, attempt: u32 },
    Purge(Since2<VERSION>),
    Clear(InSchema2<VERSION>),
}

/// Like [`Since2`], but the schema of version 1 shows that it is unknown, as it does for a new variant.
#[derive(Serialize, Deserialize)]
struct InSchema2<const VERSION: u8>(Since2<VERSION>);

impl<const VERSION: u8> JsonSchema for InSchema2<VERSION> {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "InSchema2".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        (VERSION >= 2).into()
    }
}

/// A value that version 1 cannot deserialize.
#[derive(Serialize, JsonSchema)]
struct Since2<const VERSION: u8>;

impl<'de, const VERSION: u8> Deserialize<'de> for Since2<VERSION> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <()>::deserialize(deserializer)?;
        if VERSION >= 2 { Ok(Self) } else { Err(serde::de::Error::custom("unknown variant")) }
    }
}

const IGNORES_VERSION: u8 = 1;
const WRONG_MIGRATE: u8 = 2;
const UNDECLARED_COMMAND: u8 = 3;
const STALE_ACK: u8 = 4;
const HANGS: u8 = 5;

impl<const V: u8, const BUG: u8> StateMachine for Queue<V, BUG> {
    type Command = Command<V>;
    type Query = ();
    type Reply = Option<u64>;
    const VERSION: u8 = V;

    fn apply(&mut self, command: Command<V>, cx: &mut Context<Command<V>>) -> Option<u64> {
        match command {
            Command::Push { urgent } => {
                self.pushed += 1;
                self.jobs.insert(self.pushed, (0, false));
                let is_first = urgent && (cx.version() >= 2 || BUG == IGNORES_VERSION);
                self.ready.insert(if is_first { 0 } else { self.ready.len() }, self.pushed);
                Some(self.pushed)
            }
            Command::Take { .. } if BUG == HANGS => loop {
                std::thread::park();
            },
            Command::Take { visibility_ms } => {
                let id = self.ready.pop_front()?;
                let attempt = self.jobs[&id].0 + 1;
                self.jobs.insert(id, (attempt, true));
                cx.schedule(Duration::from_millis(visibility_ms), Command::Expire { id, attempt });
                Some(id)
            }
            Command::Ack { id, attempt } => {
                let (current, _) = *self.jobs.get(&id).filter(|(_, is_taken)| *is_taken)?;
                (attempt == current || BUG == STALE_ACK && attempt < current).then_some(())?;
                self.points += u64::from(V);
                self.jobs.remove(&id).map(|_| id)
            }
            Command::Expire { id, attempt } => {
                self.jobs.get_mut(&id).filter(|job| **job == (attempt, true))?.1 = false;
                self.ready.push_back(id);
                None
            }
            Command::Purge(_) | Command::Clear(_) => {
                self.ready.pop_back().inspect(|id| assert!(self.jobs.remove(id).is_some()))
            }
        }
    }

    fn query(&self, (): ()) -> Option<u64> {
        Some(self.points / u64::from(V))
    }

    fn is_private(command: &Command<V>) -> bool {
        matches!(command, Command::Expire { .. })
    }

    fn version_of(command: &Command<V>) -> u8 {
        if matches!(command, Command::Purge(_)) && BUG != UNDECLARED_COMMAND { 2 } else { 1 }
    }

    fn migrate(_: u8, mut state: Value) -> Result<Value, String> {
        let factor = if BUG == WRONG_MIGRATE { 3 } else { 2 };
        state["points"] = (state["points"].as_u64().unwrap() * factor).into();
        Ok(state)
    }
}

fn queue<const BUG: u8>() -> Simulation<Queue<2, BUG>> {
    Simulation::<Queue<2, BUG>>::new("test", THREE, |rng| match rng.below(10) {
        0..2 => Command::Push { urgent: rng.below(3) == 0 },
        2..5 => Command::Take { visibility_ms: rng.between(1..=2000) },
        5 => Command::Purge(Since2),
        _ => Command::Ack { id: rng.between(1..=6), attempt: [1, 2][rng.index(2)] },
    })
    .invariant("only the holder finishes a job", |step| match (step.command, step.reply) {
        (Command::Ack { id, attempt }, Some(_)) => step.before.jobs[id].0 == *attempt,
        _ => true,
    })
}

fn upgrade<const BUG: u8>() -> Simulation<Queue<2, BUG>> {
    queue().upgrade_from::<Queue<1, CORRECT>>()
}

#[test]
fn a_careful_upgrade_passes() {
    upgrade::<CORRECT>().test(runs(12));
}

#[test]
fn each_mistake_of_an_upgrade_is_found() {
    for (violation, text) in [
        (first_violation(&upgrade::<IGNORES_VERSION>()), "\"urgent\":true}}, version "),
        (first_violation(&upgrade::<WRONG_MIGRATE>()), "\"points\":3"),
        (first_violation(&upgrade::<UNDECLARED_COMMAND>()), "cannot deserialize the command {\"Purge\""),
    ] {
        assert!(violation.what.contains(text), "{violation:?}");
    }
}

/// Upgrades the replica `upgraded` of three, sends `commands`, and returns the status of the last response
/// and the health problems that each replica reports.
fn half_upgraded<const BUG: u8>(upgraded: usize, commands: &[&str]) -> (u16, Vec<Vec<String>>) {
    let simulation = upgrade::<BUG>();
    let plan = Plan { seed: 1, faults: BTreeSet::new(), ..simulation.default_plan() };
    let mut cluster = Cluster::new(&simulation, Layout::new(&simulation, &plan).unwrap(), &plan);
    let mut world = World::new(cluster.settings(&plan));
    cluster.build(&mut world, &plan);
    let wait = |world: &mut World<node::Node>| world.run_until(world.now() + Duration::from_secs(5));
    wait(&mut world);
    let log = |world: &World<node::Node>, peer| world.agent(peer)?.0.log_status();
    let (replicas, fronts): (Vec<Peer>, Vec<Peer>) =
        world.peers().partition(|peer| log(&world, *peer).is_some());
    cluster.upgrade(&mut world, replicas[upgraded]);
    wait(&mut world);
    let mut status = 0;
    for command in commands {
        let request = HttpRequest::new("POST", "/command").with_body((*command).to_owned());
        status = world.fetch(fronts[0], clients::PORT, request).unwrap().status;
    }
    wait(&mut world);
    let problems = |peer: &Peer| {
        assert_eq!(world.agent(*peer).unwrap().0.halted(), None);
        let log = log(&world, *peer).unwrap();
        // A follower knows only its own progress.
        let own = log.members.iter().find(|member| member.stored.is_some()).unwrap();
        log.problems(&own.name).into_iter().map(|problem| problem.text).collect()
    };
    (status, replicas.iter().map(problems).collect())
}

#[test]
fn every_replica_reports_the_first_record_at_which_one_has_diverged() {
    let (push, urgent) = (r#"{"Push": {"urgent": false}}"#, r#"{"Push": {"urgent": true}}"#);
    let take = r#"{"Take": {"visibility_ms": 900000}}"#;
    for upgraded in 0..3 {
        assert!(half_upgraded::<CORRECT>(upgraded, &[push, urgent, take]).1.concat().is_empty());
        let record = |commands: &[&str]| {
            let (_, mut reports) = half_upgraded::<IGNORES_VERSION>(upgraded, commands);
            // If both followers differ from their leader, it loses its quorum.
            for report in reports.iter_mut().filter(|report| report.len() > 2) {
                assert!(report.remove(0).ends_with("knows no leader"));
            }
            assert!(!reports[0].is_empty() && reports.iter().all(|it| *it == reports[0]), "{reports:?}");
            let (_, rest) = reports[0][0].split_once("first at record ").unwrap();
            rest.split(':').next().unwrap().parse::<u64>().unwrap()
        };
        // The first `Take` is the first command whose replies differ.
        assert_eq!(record(&[push, urgent, take, take]) + 1, record(&[push, urgent, push, take]));
    }
}

#[test]
fn a_command_of_the_new_version_is_refused_while_an_old_replica_runs() {
    // `version_of` names only the first command, and only the schema rejects the second.
    for command in [r#"{"Purge": null}"#, r#"{"Clear": null}"#] {
        for upgraded in 0..3 {
            let (status, reports) = half_upgraded::<CORRECT>(upgraded, &[command]);
            assert_eq!((status, reports.concat()), (503, Vec::new()));
        }
    }
}

/// Runs itself in a second process, which the simulation has to end.
#[test]
fn an_apply_that_never_returns_ends_the_process() {
    if std::env::var_os("OVID_HANG").is_some() {
        return queue::<HANGS>().test(1);
    }
    let mut itself = std::process::Command::new(std::env::current_exe().unwrap());
    let output = itself.arg("an_apply_that_never_returns").env("OVID_HANG", "1").output().unwrap();
    let report = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{report}");
    for text in ["seed 1 failed: `apply` has not returned", "the command {\"Take\"", "replay: cargo run"] {
        assert!(report.contains(text), "{report}");
    }
}

#[test]
fn a_violated_invariant_is_reduced_to_the_commands_that_matter() {
    let what = first_violation(&queue::<STALE_ACK>()).what;
    let commands: Vec<&str> = what.lines().skip(2).filter_map(|line| line.split('"').nth(1)).collect();
    assert_eq!(commands, ["Push", "Take", "Expire", "Take", "Ack"], "{what}");
}

#[test]
fn a_client_cannot_send_a_private_command() {
    let expire = |_: &mut Rng| Command::Expire { id: 1, attempt: 1 };
    let what = first_violation(&Simulation::<Queue<2, CORRECT>>::new("test", THREE, expire)).what;
    assert!(what.contains("got status 403"), "{what}");
}
