//! A job queue in two versions, with the mistakes that an upgrade invites.

use std::collections::VecDeque;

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
            Command::Purge(_) => self.ready.pop_back().inspect(|id| assert!(self.jobs.remove(id).is_some())),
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
