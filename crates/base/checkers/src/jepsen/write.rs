//! Writes the history of a run as Maelstrom does: `history.edn` for programs and `history.txt` for people.

use std::io::{self, Write};

use clojure_reader::edn::Edn;
use ovid_agent::text::printable;
use ovid_agent::time::Time;
use serde_json::Value;

use super::edn;
use crate::history::{JepsenOperation, Outcome};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// The start of the operation with this index.
    Invoke(usize),
    Complete(usize),
    FaultsStart,
    FaultsStop,
}

/// Returns the events of `operations` and of the periods with faults, in order and with their times.
pub fn events(operations: &[JepsenOperation], faults: &[(Time, Time)]) -> Vec<(u64, Event)> {
    let mut events = Vec::new();
    for (index, operation) in operations.iter().enumerate() {
        events.push((operation.begun_ns, Event::Invoke(index)));
        events.extend(operation.ended_ns.map(|at_ns| (at_ns, Event::Complete(index))));
    }
    for (start, stop) in faults {
        events.extend([(start.as_nanos(), Event::FaultsStart), (stop.as_nanos(), Event::FaultsStop)]);
    }
    // A fault that never ended has the latest possible time as its end.
    events.retain(|(at_ns, _)| *at_ns < u64::MAX);
    events.sort_unstable();
    events
}

/// Writes one line per event to each of the two files.
pub fn history(
    operations: &[JepsenOperation],
    faults: &[(Time, Time)],
    edn_file: &mut impl Write,
    text_file: &mut impl Write,
) -> io::Result<()> {
    for (index, (at_ns, event)) in events(operations, faults).into_iter().enumerate() {
        write!(edn_file, "{{:index {index}, :time {at_ns}, ")?;
        let (Event::Invoke(number) | Event::Complete(number)) = event else {
            let f = if event == Event::FaultsStart { "start-faults" } else { "stop-faults" };
            writeln!(edn_file, ":type :info, :process :nemesis, :f :{f}, :value nil}}")?;
            writeln!(text_file, ":nemesis\t:info\t:{f}\tnil")?;
            continue;
        };
        let JepsenOperation { client, node, call, outcome, .. } = &operations[number];
        let (kind, value, error) = match outcome {
            _ if event == Event::Invoke(number) => ("invoke", &call.value, None),
            Outcome::Ok(value) => ("ok", value, None),
            Outcome::Failed(why) => ("fail", &call.value, Some(edn::string(why))),
            Outcome::Unsure(why) => ("info", &call.value, Some(edn::string(why))),
        };
        let (f, value) = (&call.f, self::value(&call.f, value));
        write!(edn_file, ":type :{kind}, :process {client}, :f :{f}, :value {value}, :node \"n{node}\"")?;
        write!(text_file, "{client}\t:{kind}\t:{f}\t{}", printable(&value, ""))?;
        if let Some(error) = error {
            write!(edn_file, ", :error {error}")?;
            write!(text_file, "\t{}", printable(&error.to_string(), ""))?;
        }
        writeln!(edn_file, "{}}}", if call.is_final { ", :final? true" } else { "" })?;
        writeln!(text_file)?;
    }
    Ok(())
}

/// Formats the value of a call of the function `f`.
pub fn value(f: &str, value: &Value) -> String {
    let mut form = edn::of_json(value, edn::string);
    // These functions take a list of steps, each of which starts with a keyword.
    if let ("txn" | "send" | "poll", Edn::Vector(steps)) = (f, &mut form) {
        for step in steps {
            if let Edn::Vector(parts) = step
                && let Some(Edn::Str(name)) = parts.first()
            {
                parts[0] = Edn::Key(name.clone());
            }
        }
    }
    form.to_string()
}
