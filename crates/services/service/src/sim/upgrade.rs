//! Runs that upgrade the replicas. The model is always the new version, so the results of an old replica are
//! converted before they are compared. That tests `migrate` on every state of the run.

use serde_json::Value;

use super::cluster::Member;
use super::model::Failure;
use super::node::Node;
use crate::json;
use crate::machine::StateMachine;
use crate::state::{Execution, migrate};

pub(super) const UPGRADE: &str = "upgrade";

/// Creates a replica of the previous version.
pub(super) type Previous = fn(Member) -> Node;

/// Converts the results of an old replica to the types of `S`.
pub(super) fn convert<S: StateMachine>(execution: &mut Execution) -> Result<(), Failure> {
    if execution.program == S::VERSION {
        return Ok(());
    }
    let command = |text: &str| {
        let parsed =
            json::from_slice::<S::Command>(text.as_bytes()).and_then(|command| json::to_string(&command));
        parsed.map_err(|error| {
            (UPGRADE, format!("the new version cannot deserialize the command {text}: {error}"))
        })
    };
    let state = migrate::<S>(execution.program, execution.results["state"].clone())
        .and_then(|state| json::to_tree(&state).map_err(|error| error.to_string()));
    execution.results["state"] =
        state.map_err(|why| (UPGRADE, format!("`migrate` fails after {execution}: {why}")))?;
    for timer in execution.results["scheduled"].as_array_mut().into_iter().flatten() {
        timer[1] = command(timer[1].as_str().unwrap_or_default())?.into();
    }
    if execution.is_scheduled {
        execution.command = command(&execution.command)?;
    }
    Ok(())
}

/// Whether two replies are equal, apart from fields that only one version has and that are zero or empty.
pub(super) fn is_same_reply(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_same_reply(one, other))
        }
        (Value::Object(one), Value::Object(other)) => {
            [(one, other), (other, one)].iter().all(|(one, other)| {
                one.iter().all(|(name, value)| {
                    other.get(name).map_or_else(|| is_empty(value), |it| is_same_reply(value, it))
                })
            })
        }
        _ => one == other,
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
        _ => value.is_null() || *value == false || *value == "" || *value == 0.0,
    }
}
