//! The sequential specification: one copy of the state per key, which is never snapshotted or moved.
//!
//! A command takes effect when the first replica applies it, and the model applies it at the same moment. The
//! `clients` module checks that each reply matches the model at some moment between request and response.
//! Those moments are the linearization points, so the check needs no search and always reaches a verdict.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use super::upgrade::{UPGRADE, is_same_reply};
use super::{Step, Workload};
use crate::machine::{self, Context, StateMachine, catch};
use crate::state::Execution;
use crate::{digest, json};

/// The name of the violated property, and a description.
pub(super) type Failure = (&'static str, String);

pub(super) const DETERMINISTIC: &str = "deterministic";
pub(super) const SERIALIZABLE: &str = "snapshot";
pub(super) const SCHEDULED: &str = "scheduled";

#[derive(Default)]
pub(super) struct Model<S> {
    states: BTreeMap<Arc<str>, S>,
    /// The time of the last command for each key.
    times: BTreeMap<Arc<str>, u64>,
    /// The commands that are scheduled and not yet applied, by key, each with the time at which it is due.
    scheduled: BTreeMap<Arc<str>, Vec<(u64, String)>>,
    /// The applied commands, including one that has violated an invariant.
    pub(super) history: Vec<Execution>,
}

impl<S: StateMachine> Model<S> {
    /// Applies a command that `replica` was the first to apply, and checks the results.
    pub(super) fn apply(
        &mut self,
        workload: &Workload<S>,
        replica: &str,
        execution: &Execution,
    ) -> Result<(), Failure> {
        self.check_time(execution).map_err(|what| (SCHEDULED, format!("{execution}: {what}")))?;
        let Execution { key, command, now_ms, version, .. } = execution;
        let state = self.states.entry(Arc::clone(key)).or_default();
        let before = round_trip(state)?;
        let applied = machine::apply(state, command, Context::new(*now_ms, *version));
        let effect = applied.map_err(|what| (DETERMINISTIC, what))?;
        let results = effect.results(state).map_err(|what| (SERIALIZABLE, what))?;
        round_trip(state).map_err(|(name, what)| (name, format!("after {execution}, {what}")))?;
        let own = Execution { program: S::VERSION, results: results.clone(), ..execution.clone() };
        compare::<S>(replica, execution, "a second execution", &own)?;
        self.history.push(execution.clone());
        let parsed = json::from_slice(command.as_bytes()).expect("it has just been applied");
        let step =
            Step { before: &before, command: &parsed, after: state, reply: &effect.reply, now_ms: *now_ms };
        if let Some((name, _)) = workload.invariants.iter().find(|(_, holds)| !holds(&step)) {
            let before = json::to_tree(&before).unwrap_or_default();
            let ((before, after), reply) = (difference(&before, &results["state"]), &results["reply"]);
            let what = format!("{execution} changed {before} to {after} and replied {reply}");
            return Err((name, what));
        }
        for (_, later) in &effect.scheduled {
            if machine::key_of::<S>(later).is_ok_and(|other| !other.is_empty() && other != *key) {
                let what = format!(
                    "{execution} scheduled {later}, which has a different key but would be applied to the \
                     state of {key:?}. All data that a command changes must be under the same key"
                );
                return Err((SCHEDULED, what));
            }
        }
        self.scheduled.entry(Arc::clone(key)).or_default().extend(effect.scheduled);
        Ok(())
    }

    pub(super) fn query(&self, key: &str, query: &str) -> Value {
        let default = S::default();
        let state = self.states.get(key).unwrap_or(&default);
        let reply = serde_json::from_str(query).ok().and_then(|query| catch(|| state.query(query)).ok());
        reply.and_then(|reply| json::to_value(&reply).ok()).unwrap_or_default()
    }

    /// The earliest scheduled command that has not been applied.
    pub(super) fn next_scheduled(&self) -> Option<&(u64, String)> {
        self.scheduled.values().flatten().min()
    }

    /// Checks that time does not go back, and that scheduled commands run once, in order and on time.
    fn check_time(&mut self, execution: &Execution) -> Result<(), &'static str> {
        let Execution { key, command, now_ms, is_scheduled, .. } = execution;
        if self.times.insert(Arc::clone(key), *now_ms).is_some_and(|before| before > *now_ms) {
            return Err("the time of `cx.now_ms()` has decreased");
        }
        let scheduled = self.scheduled.entry(Arc::clone(key)).or_default();
        scheduled.sort_by_key(|(due_ms, _)| *due_ms);
        match scheduled.first().filter(|(due_ms, _)| due_ms <= now_ms) {
            Some((_, due)) if *is_scheduled && due == command => drop(scheduled.remove(0)),
            Some(_) => return Err("it overtook a scheduled command"),
            None if *is_scheduled => return Err("it was not due"),
            None => {}
        }
        Ok(())
    }
}

/// Checks that `other` got the same results as `replica`.
pub(super) fn compare<S: StateMachine>(
    replica: &str,
    execution: &Execution,
    other: &str,
    repeated: &Execution,
) -> Result<(), Failure> {
    let (results, is_mixed) = (&repeated.results, execution.program != repeated.program);
    // Equal states can have different JSON, if they contain a `HashSet`.
    let parse = |results: &Value| json::from_tree::<S>(&results["state"]).ok();
    let has_same_state =
        || parse(results).zip(parse(&execution.results)).is_some_and(|(one, other)| is_same(&one, &other));
    let is_equivalent = |part: &str| match part {
        "state" => has_same_state(),
        "reply" => is_mixed && is_same_reply(&execution.results[part], &results[part]),
        _ => false,
    };
    let differs = |part: &&str| execution.results[part] != results[part] && !is_equivalent(part);
    let Some(part) = ["state", "reply", "scheduled"].into_iter().find(differs) else { return Ok(()) };
    let (first, second) = difference(&execution.results[part], &results[part]);
    if is_mixed {
        let what = format!(
            "after {execution}, version {} has {part} {first}, but version {} has {second}. `apply` must \
             keep its old behaviour while `cx.version()` is {}, and `migrate` must yield the state that it \
             computes",
            execution.program, repeated.program, execution.version
        );
        return Err((UPGRADE, what));
    }
    let what = format!(
        "the results of {execution} differ: {replica} has {part} {first}, but {other} has {second}. `apply` \
         must not depend on a clock, random numbers, a global variable or the order of a HashMap or HashSet"
    );
    Err((DETERMINISTIC, what))
}

/// Shortens two long objects to the fields in which they differ.
fn difference(one: &Value, other: &Value) -> (Value, Value) {
    let (mut one, mut other) = (one.clone(), other.clone());
    if one.to_string().len() > SHOWN_BYTES
        && let (Value::Object(one), Value::Object(other)) = (&mut one, &mut other)
    {
        let count = one.len();
        one.retain(|name, first| match other.get_mut(name) {
            Some(second) if second == first => other.remove(name).is_none(),
            Some(second) => {
                (*first, *second) = difference(first, second);
                true
            }
            None => true,
        });
        if one.len() < count {
            for fields in [one, other] {
                fields.insert("...".to_owned(), "equal fields".into());
            }
        }
    }
    (one, other)
}

/// Copies a state through JSON, as a snapshot does, and checks that nothing is lost.
fn round_trip<S: StateMachine>(state: &S) -> Result<S, Failure> {
    let json = json::to_string(state).map_err(|error| (SERIALIZABLE, error.to_string()))?;
    let why = match json::from_slice(json.as_bytes()) {
        Ok(copy) if is_same(&copy, state) => return Ok(copy),
        Ok(_) => "the copy is different, for example because serde skips a field".to_owned(),
        Err(error) => error.to_string(),
    };
    Err((SERIALIZABLE, format!("the state cannot be restored from its JSON, {json}: {why}")))
}

/// A state with a NaN does not even equal itself, so only its digest can be compared.
fn is_same<S: StateMachine>(one: &S, other: &S) -> bool {
    let has_nan = || json::is_plain(one, json::DEPTH_MAX).is_ok_and(|is_plain| !is_plain) && one.ne(one);
    one == other || has_nan() && digest::of(one) == digest::of(other)
}

const SHOWN_BYTES: usize = 100;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_long_states_lose_their_equal_fields() {
        let state = |name: &str, count: u8| json!({"name": name, "count": count});
        assert_eq!(difference(&state("a", 1), &state("a", 2)), (state("a", 1), state("a", 2)));
        let (long, short) =
            ("a".repeat(200), |count: u8| json!({"in": {"...": "equal fields", "count": count}}));
        let shown = difference(&json!({"in": state(&long, 1)}), &json!({"in": state(&long, 2)}));
        assert_eq!(shown, (short(1), short(2)));
    }
}
