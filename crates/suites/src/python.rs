//! Gets the results of pytest and unittest from a reporter inside the interpreter. Their own output depends
//! on flags and plugins, and is mixed with that of the tests.

use ovid_shell::{Command, excerpt, quotation};
use serde::Deserialize;

use crate::FOLDER;
use crate::reading::{Reading, TestResult};

/// A line that `ovid_reporter.py` writes.
#[derive(Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum Event {
    Begin,
    Start { name: String },
    Result(TestResult),
    Failure { unix_ns: u64 },
    Error { message: String },
    End,
}

/// Makes the interpreters that a command starts load the reporter.
pub(crate) fn attach(command: &mut Command) {
    let folder = format!("/tmp/{FOLDER}");
    command.text = command.text.replace("PYTHONPATH=", &format!("PYTHONPATH={folder}:"));
    let path = command.env.get("PYTHONPATH").map_or(folder.clone(), |own| format!("{folder}:{own}"));
    command.env.insert("PYTHONPATH".to_owned(), path);
    command.env.insert("OVID_REPORTER".to_owned(), folder);
}

pub(crate) fn read(events: &str) -> Reading {
    let mut reading = Reading::default();
    let mut open_runs = 0;
    for line in events.lines() {
        match serde_json::from_str(line) {
            Ok(Event::Begin) => open_runs += 1,
            Ok(Event::Start { name }) => reading.unfinished.push(name),
            Ok(Event::Result(test)) => reading.add(&test.name, test.outcome, &test.message),
            Ok(Event::Failure { unix_ns }) => _ = reading.first_failure_unix_ns.get_or_insert(unix_ns),
            Ok(Event::Error { message }) => reading.error = Some(message),
            Ok(Event::End) => {
                open_runs -= 1;
                reading.has_ended = true;
            }
            Err(error) => reading.error = Some(format!("A result cannot be read: {error}.")),
        }
    }
    if open_runs != 0 && reading.unfinished.is_empty() {
        reading.error = Some("The runner did not report its end.".to_owned());
    }
    reading
}

/// Looks in a script's output for the failure of a runner that has not loaded the reporter.
pub(crate) fn unreported_failure(outputs: &[&str]) -> Option<String> {
    let mut lines = outputs.iter().flat_map(|output| output.lines());
    let line =
        lines.find(|it| it.starts_with("FAILED (") || it.starts_with("FAILED ") && it.contains(".py::"))?;
    Some(format!(
        "A runner has printed a failure that ovid was not told of. A script may extend PYTHONPATH, but not \
         replace it.{}",
        quotation(&excerpt(line))
    ))
}

pub(crate) const MODULES: [(&str, &str); 2] = [
    ("sitecustomize.py", include_str!("sitecustomize.py")),
    ("ovid_reporter.py", include_str!("ovid_reporter.py")),
];
/// The reporter reads the first of these files, and writes the second.
pub(crate) const CHOSEN: &str = "chosen.json";
pub(crate) const EVENTS: &str = "events.jsonl";
