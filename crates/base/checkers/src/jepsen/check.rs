//! Translates the operations of a Jepsen history for the checker of their workload.

use ovid_agent::sorted::{SortedMap, SortedSet};
use serde_json::{Value, json};

use super::aliases::Aliases;
use super::events::{History, name};
use crate::history::{
    CounterCall, JepsenCall, JepsenOperation, Model, Operation, Outcome, RegisterAnswer, RegisterCall,
    SetCall, Step, TransactionKind, Verdict, describe, shorten,
};
use crate::workloads as checkers;

/// The checkers that can be applied to a history file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checker {
    Echo,
    UniqueIds,
    Set,
    Counter,
    Registers,
    Transactions(TransactionKind),
}

pub const NO_KAFKA: &str =
    "kafka histories cannot be checked, because they do not record the offsets that each poll asked for";

impl Checker {
    /// Infers the checker from the functions and values in a history.
    pub fn of(history: &History) -> Result<Self, String> {
        let calls = || history.operations.iter().map(|operation| &operation.call);
        let has = |f: &str| calls().any(|call| call.f == f);
        let mut steps = calls().filter_map(|call| call.value.as_array()).flatten();
        let reads_number = |one: &JepsenOperation| {
            one.call.f == "read" && matches!(one.outcome, Outcome::Ok(Value::Number(_)))
        };
        Ok(if has("txn") {
            let appends = steps.any(|step| name(&step[0]) == Some("append"));
            Self::Transactions(if appends { TransactionKind::ListAppend } else { TransactionKind::Register })
        } else if has("write") || has("cas") {
            Self::Registers
        } else if has("add") && history.operations.iter().any(reads_number) {
            Self::Counter
        } else if has("add") || has("broadcast") {
            Self::Set
        } else if has("generate") {
            Self::UniqueIds
        } else if has("echo") {
            Self::Echo
        } else if has("poll") || has("send") {
            return Err(NO_KAFKA.to_owned());
        } else {
            let functions = Vec::from_iter(calls().map(|call| call.f.as_str()).collect::<SortedSet<_>>());
            let functions = shorten(&functions.join(", :"));
            return Err(format!(
                "cannot infer a workload from the functions :{functions}; name one with --workload"
            ));
        })
    }
}

pub struct Check<'a> {
    history: &'a History,
    aliases: Aliases,
    /// The check's assumptions and observations.
    pub remarks: Vec<String>,
}

impl<'a> Check<'a> {
    pub fn new(history: &'a History) -> Self {
        Self { history, aliases: Aliases::default(), remarks: Vec::new() }
    }

    /// Checks the history. Fails if an operation does not belong to the workload, because a verdict that
    /// ignored it would mean nothing.
    pub fn run(&mut self, checker: Checker, model: Model, search_limit: u64) -> Result<Verdict, String> {
        let mut verdict = match checker {
            Checker::Echo => checkers::echo(&self.convert(|_, one| echo(one))?),
            Checker::UniqueIds => checkers::unique_ids(&self.convert(|_, one| unique_id(one))?),
            Checker::Set => self.set()?,
            Checker::Counter => self.counter()?,
            Checker::Registers => {
                let has_keys = self.history.operations.iter().all(|one| has_key(&one.call));
                let history = self.convert(|aliases, one| register(aliases, one, has_keys))?;
                checkers::registers_within(&history, search_limit)
            }
            Checker::Transactions(kind) => {
                let mut written = SortedSet::new();
                let history = self.convert(|aliases, one| transaction(aliases, one, kind, &mut written))?;
                checkers::transactions_within(&history, model, kind, search_limit)
            }
        };
        for finding in &mut verdict.findings {
            finding.what = self.aliases.restore(&finding.what);
        }
        if !self.history.has_times && !verdict.findings.is_empty() {
            self.remarks
                .push("The history has no :time, so the times above count 1 ms per event.".to_owned());
        }
        self.note_functions_without_success();
        Ok(verdict)
    }

    /// Describes an operation for the user.
    pub fn describe(&self, operation: usize) -> String {
        let text = Aliases::default().restore(&describe(&self.history.operations[operation]));
        format!("line {:<5} {text}", self.history.lines[operation])
    }

    fn convert<C, R>(
        &mut self,
        mut convert: impl FnMut(&mut Aliases, &JepsenOperation) -> Result<Operation<C, R>, String>,
    ) -> Result<Vec<Operation<C, R>>, String> {
        let operations = self.history.operations.iter().zip(&self.history.lines);
        operations
            .map(|(one, line)| convert(&mut self.aliases, one).map_err(|why| format!("line {line}: {why}")))
            .collect()
    }

    fn set(&mut self) -> Result<Verdict, String> {
        let (final_reads, present) = self.final_reads();
        let mut added = SortedSet::new();
        let history = self.convert(|_, one| match one.call.f.as_str() {
            "add" | "broadcast" if added.insert(one.call.value.to_string()) => {
                one.convert(SetCall::Add(one.call.value.clone()), |_| Ok(Vec::new()))
            }
            "add" | "broadcast" => Err(repeated(&one.call.value)),
            "read" => {
                one.convert(
                    SetCall::Read { last: final_reads.contains(&one.begun_ns) },
                    |values| match values {
                        Value::Null => Ok(Vec::new()),
                        Value::Array(values) => Ok(values.clone()),
                        other => Err(expected("a read of a collection", other)),
                    },
                )
            }
            _ => Err(foreign(one, ":add, :broadcast or :read")),
        })?;
        Ok(checkers::set(&history, &present))
    }

    fn counter(&mut self) -> Result<Verdict, String> {
        let (final_reads, present) = self.final_reads();
        let integer = |value: &Value| value.as_i64().ok_or_else(|| expected("an integer", value));
        let history = self.convert(|_, one| match one.call.f.as_str() {
            "add" => one.convert(CounterCall::Add(integer(&one.call.value)?), |_| Ok(0)),
            "read" => one.convert(CounterCall::Read { last: final_reads.contains(&one.begun_ns) }, integer),
            _ => Err(foreign(one, ":add or :read")),
        })?;
        Ok(checkers::counter(&history, &present))
    }

    /// Returns the final reads, identified by their start times, and the nodes that they were sent to.
    fn final_reads(&mut self) -> (SortedSet<u64>, Vec<u32>) {
        let operations = &self.history.operations;
        let mut reads: Vec<&JepsenOperation> = operations.iter().filter(|one| one.call.is_final).collect();
        if reads.is_empty() {
            let adds = operations.iter().filter(|one| one.call.f != "read");
            let added_ns = adds.map(|add| add.ended_ns.unwrap_or(add.begun_ns)).max();
            let later = operations.iter().filter(|one| Some(one.begun_ns) > added_ns);
            reads =
                later.map(|read| (read.client, read)).collect::<SortedMap<_, _>>().into_values().collect();
            let remark =
                "No read is marked :final?, so each process's last read after all additions counts as final.";
            self.remarks.push(remark.to_owned());
        }
        let nodes: SortedSet<u32> = reads.iter().map(|read| read.node).collect();
        (reads.iter().map(|read| read.begun_ns).collect(), nodes.into_iter().collect())
    }

    fn note_functions_without_success(&mut self) {
        let mut functions: SortedMap<&str, bool> = SortedMap::new();
        for operation in &self.history.operations {
            *functions.entry(&operation.call.f).or_default() |= matches!(operation.outcome, Outcome::Ok(_));
        }
        let failed = functions.into_iter().filter(|(_, has_succeeded)| !has_succeeded);
        self.remarks.extend(failed.map(|(f, _)| format!("No :{f} succeeded.")));
    }
}

fn echo(one: &JepsenOperation) -> Result<Operation<Value, Value>, String> {
    if one.call.f != "echo" {
        return Err(foreign(one, ":echo"));
    }
    // Maelstrom records the whole body of the reply.
    one.convert(one.call.value.clone(), |reply| Ok(reply.get("echo").unwrap_or(reply).clone()))
}

fn unique_id(one: &JepsenOperation) -> Result<Operation<(), Value>, String> {
    if one.call.f != "generate" {
        return Err(foreign(one, ":generate"));
    }
    one.convert((), |id| Ok(id.clone()))
}

/// Whether the request's value has the form `[key, value]`.
fn has_key(call: &JepsenCall) -> bool {
    pair(&call.value).is_ok_and(|(_, value)| call.f != "cas" || value.is_array())
}

fn register(
    aliases: &mut Aliases,
    one: &JepsenOperation,
    has_keys: bool,
) -> Result<Operation<RegisterCall, RegisterAnswer>, String> {
    let only_key = json!(0);
    let (key, value) = if has_keys { pair(&one.call.value)? } else { (&only_key, &one.call.value) };
    let (asked, key) = (key, aliases.number(key));
    let mut number = |value: &Value| match value {
        Value::Null => {
            Err("nil stands for an unset register, so it cannot be written or compared".to_owned())
        }
        _ => Ok(aliases.number(value).cast_signed()),
    };
    match one.call.f.as_str() {
        "read" => one.convert(RegisterCall::Read { key }, |reply| {
            let (answered, found) = if has_keys { pair(reply)? } else { (asked, reply) };
            if answered != asked {
                return Err(format!("this read was invoked for key {asked}, but returns key {answered}"));
            }
            Ok(RegisterAnswer::Read(number(found).ok()))
        }),
        "write" => {
            one.convert(RegisterCall::Write { key, value: number(value)? }, |_| Ok(RegisterAnswer::Written))
        }
        "cas" => {
            let (from, to) = pair(value)?;
            one.convert(RegisterCall::Cas { key, from: number(from)?, to: number(to)? }, |_| {
                Ok(RegisterAnswer::Swapped)
            })
        }
        _ => Err(foreign(one, ":read, :write or :cas")),
    }
}

/// `written` has the keys and values that earlier transactions wrote.
fn transaction(
    aliases: &mut Aliases,
    one: &JepsenOperation,
    kind: TransactionKind,
    written: &mut SortedSet<(u64, u64)>,
) -> Result<Operation<Vec<Step>, Vec<Step>>, String> {
    let mut steps = |steps: &Value| -> Result<Vec<Step>, String> {
        let steps = steps.as_array().ok_or_else(|| expected("a transaction such as [[:r 1 nil]]", steps))?;
        steps.iter().map(|one| step(aliases, one, kind)).collect()
    };
    let call = steps(&one.call.value)?;
    for (index, step) in call.iter().enumerate() {
        if let Step::Write { key, value } | Step::Append { key, value } = step
            && !written.insert((*key, *value))
        {
            return Err(repeated(&one.call.value[index]));
        }
    }
    one.convert(call, steps)
}

fn step(aliases: &mut Aliases, step: &Value, kind: TransactionKind) -> Result<Step, String> {
    let is_list = kind == TransactionKind::ListAppend;
    let wanted =
        if is_list { "[:r key list] or [:append key value]" } else { "[:r key value] or [:w key value]" };
    let Some([f, key, value]) = step.as_array().map(Vec::as_slice) else {
        return Err(expected(wanted, step));
    };
    let key = aliases.number(key);
    Ok(match (name(f), value) {
        (Some("r"), Value::Null) => Step::Read { key, found: Value::Null },
        (Some("r"), Value::Array(values)) if is_list => {
            Step::Read { key, found: values.iter().map(|value| aliases.number(value)).collect() }
        }
        (Some("r"), _) if !is_list => Step::Read { key, found: aliases.number(value).into() },
        (Some("w"), _) if !is_list && !value.is_null() => Step::Write { key, value: aliases.number(value) },
        (Some("append"), _) if is_list => Step::Append { key, value: aliases.number(value) },
        _ => return Err(expected(wanted, step)),
    })
}

fn pair(value: &Value) -> Result<(&Value, &Value), String> {
    match value.as_array().map(Vec::as_slice) {
        Some([one, other]) => Ok((one, other)),
        _ => Err(expected("a pair", value)),
    }
}

fn expected(wanted: &str, found: &Value) -> String {
    format!("expected {wanted}, not {}", shorten(&found.to_string()))
}

fn foreign(operation: &JepsenOperation, wanted: &str) -> String {
    format!("expected {wanted} in this workload, not :{}", shorten(&operation.call.f))
}

fn repeated(value: &Value) -> String {
    format!(
        "{} occurs a second time, but this checker needs each written value to be unique",
        shorten(&value.to_string())
    )
}
