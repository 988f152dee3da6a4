//! Reduces a violated invariant to the few commands that matter. An invariant concerns only the state
//! machine, so the commands are replayed on one state, without a cluster.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use ovid_sim::shrink_list;
use serde_json::Value;

use super::{Invariant, Step};
use crate::json;
use crate::machine::{self, Context, StateMachine, catch};
use crate::state::Execution;

/// A moment at which the scheduled commands that are due run, followed by a client's command if there is one.
#[derive(Clone)]
struct Moment {
    now_ms: u64,
    version: u8,
    command: Option<String>,
}

/// Integers in commands, each with the JSON pointer of its field.
type Numbers = BTreeSet<(String, u64)>;

/// Lists the commands that still violate `invariant`. `history` ends with the execution that has violated it.
pub(super) fn describe<S: StateMachine>(history: &[Execution], invariant: &Invariant<S>) -> Option<String> {
    let key = &history.last()?.key;
    let moments = history.iter().filter(|execution| execution.key == *key).map(|execution| {
        let command = (!execution.is_scheduled).then(|| execution.command.trim_end().to_owned());
        Moment { now_ms: execution.now_ms, version: execution.version, command }
    });
    let fails = |moments: &[Moment]| replay(moments, invariant).is_some();
    let mut moments: Vec<Moment> = moments.collect();
    let sent = moments.iter().filter_map(|moment| serde_json::from_str(moment.command.as_ref()?).ok());
    let seen: Numbers = sent.flat_map(|command| numbers(&command, "")).collect();
    loop {
        moments =
            shrink_list(moments, 1, |lists| ControlFlow::Continue(lists.iter().position(|it| fails(it))));
        let Some(shorter) = renumbered(&moments, 3, &seen, &fails) else { break };
        moments = shorter;
    }
    Some(format!("\nthese commands are enough:{}", replay(&moments, invariant)?))
}

/// Commands often refer to earlier ones by a number, such as the ID of a job. So this removes up to `count`
/// moments together, and lowers one number in the last command by one. The new number must be among those
/// that clients have sent in that field, so that the list stays a run that the workload could produce.
fn renumbered(
    moments: &[Moment],
    count: usize,
    seen: &Numbers,
    fails: &dyn Fn(&[Moment]) -> bool,
) -> Option<Vec<Moment>> {
    let (last, earlier) = moments.split_last().filter(|_| count > 0 && moments.len() <= RENUMBERED_MAX)?;
    let command: Value = serde_json::from_str(last.command.as_ref()?).ok()?;
    let commands: Vec<String> =
        std::iter::once(command.clone()).chain(lowered(&command, seen)).map(|it| it.to_string()).collect();
    (0..earlier.len()).find_map(|position| {
        let rest = [&moments[..position], &moments[position + 1..]].concat();
        let with = |command: &String| {
            [&rest[..rest.len() - 1], &[Moment { command: Some(command.clone()), ..last.clone() }]].concat()
        };
        commands.iter().map(with).find(|it| fails(it)).or_else(|| renumbered(&rest, count - 1, seen, fails))
    })
}

/// Every copy of `command` in which one integer is lower by one, and is among those `seen`.
fn lowered(command: &Value, seen: &Numbers) -> Vec<Value> {
    let lower = |(pointer, number): (String, u64)| {
        let (pointer, number) = seen.get(&(pointer, number.checked_sub(1)?))?;
        let mut copy = command.clone();
        *copy.pointer_mut(pointer)? = (*number).into();
        Some(copy)
    };
    numbers(command, "").into_iter().filter_map(lower).collect()
}

/// The integers in the objects of `value`, which is at `pointer`.
fn numbers(value: &Value, pointer: &str) -> Numbers {
    let fields = value.as_object().into_iter().flatten();
    let inner = fields.flat_map(|(name, field)| numbers(field, &format!("{pointer}/{name}")));
    inner.chain(value.as_u64().map(|number| (pointer.to_owned(), number))).collect()
}

/// Applies the commands to the default state. If the invariant is violated, returns one line per command.
fn replay<S: StateMachine>(moments: &[Moment], invariant: &Invariant<S>) -> Option<String> {
    let (mut state, mut timers, mut lines) = (S::default(), Vec::<(u64, String)>::new(), Vec::new());
    for Moment { now_ms, version, command } in moments {
        let mut sent = command.clone();
        loop {
            timers.sort_by_key(|(due_ms, _)| *due_ms);
            let is_scheduled = timers.first().is_some_and(|(due_ms, _)| due_ms <= now_ms);
            let Some(command) = (if is_scheduled { Some(timers.remove(0).1) } else { sent.take() }) else {
                break;
            };
            let before: S = json::from_slice(json::to_string(&state).ok()?.as_bytes()).ok()?;
            let effect = machine::apply(&mut state, &command, Context::new(*now_ms, *version)).ok()?;
            let parsed = json::from_slice(command.as_bytes()).ok()?;
            let step = Step {
                before: &before,
                command: &parsed,
                after: &state,
                reply: &effect.reply,
                now_ms: *now_ms,
            };
            let (holds, reply) =
                (catch(|| invariant(&step)).ok()?, serde_json::to_string(&effect.reply).ok()?);
            let origin = if is_scheduled { "scheduled " } else { "" };
            lines.push(format!("\n  at {} ms: {origin}{command} -> {reply}", now_ms - moments[0].now_ms));
            if !holds {
                return Some(lines.concat());
            }
            timers.extend(effect.scheduled);
        }
    }
    None
}

/// Renumbering takes cubic time, so longer lists are left as they are.
const RENUMBERED_MAX: usize = 14;
