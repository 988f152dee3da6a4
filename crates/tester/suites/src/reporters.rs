//! Gets results from reporters inside the interpreters of Python, Node.js, Ruby and Perl.
//!
//! The output of their runners depends on flags and plugins, and is mixed with that of the tests. A variable
//! therefore makes each interpreter load a reporter, which reaches a runner behind any script. The reporter
//! asks the runner for `JUnit` XML if that says enough, and otherwise listens to the runner's own events.
//! Only the outermost runner reports, because its reporter removes [`VARIABLE`].

use std::path::Path;

use ovid_shell::{self as shell, Command, excerpt, quotation};
use serde::Deserialize;

use crate::output::Output;
use crate::reading::{Grading, Mark, Outcome, Reading};
use crate::runner::Runner;
use crate::{FOLDER, junit};

/// A line that a reporter writes.
#[derive(Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum Event {
    /// A runner is about to load its tests. `Begin` or `Junit` must follow.
    Launch,
    Begin,
    /// The run is going to have so many tests.
    Plan {
        count: usize,
    },
    Start {
        name: String,
        /// A reading of the monotonic clock.
        ns: Option<u64>,
    },
    /// A subtest has ended. A reporter may leave out those that follow another event closely.
    Subtest {
        ns: Option<u64>,
    },
    /// The test that has started will be reported under another name.
    Rename {
        name: String,
        ns: Option<u64>,
    },
    /// A test has ended whose runner reports it only later, and never if another test hangs.
    Stop {
        name: String,
        outcome: Outcome,
        message: String,
        ns: Option<u64>,
    },
    /// The runner shuffles its tests.
    Shuffle,
    /// All that keeps a process of Node.js from ending.
    Wait {
        process: u32,
        reasons: Vec<String>,
    },
    Result {
        name: String,
        outcome: Outcome,
        message: String,
        ns: Option<u64>,
        #[serde(default)]
        grading: Grading,
    },
    Error {
        message: String,
    },
    /// Some tests have not run, although the runner reports success.
    Exit {
        message: String,
    },
    End,
    /// A whole run.
    Junit {
        xml: String,
    },
}

/// Counts the announced tests that have not begun.
#[derive(Default)]
struct Plan {
    /// Those of the runs before the latest.
    earlier: usize,
    announced: usize,
    begun: usize,
}

impl Plan {
    /// `reading` does not have the event yet.
    fn follow(&mut self, event: &Event, reading: &Reading) {
        match event {
            Event::Plan { count } => *self = Self { earlier: self.not_run(), announced: *count, begun: 0 },
            Event::Start { .. } => self.begun += 1,
            // Its result will look like that of a test without a start.
            Event::Rename { .. } => self.begun = self.begun.saturating_sub(1),
            Event::Result { name, .. } => {
                let has_result = reading.tests.last().is_some_and(|last| last.name == *name);
                self.begun += usize::from(!has_result && !reading.unfinished.contains(name));
            }
            _ => {}
        }
    }

    fn not_run(&self) -> usize {
        self.earlier.saturating_add(self.announced.saturating_sub(self.begun))
    }
}

/// Makes the interpreters of `runner` that a command starts load their reporter.
pub(crate) fn attach(command: &mut Command, runner: Runner) {
    if load(command, runner) {
        command.env.insert(VARIABLE.to_owned(), format!("/tmp/{FOLDER}"));
    }
}

/// Makes Python's reporter name the tests instead of running them.
pub(crate) fn only_list(command: &mut Command) {
    command.env.insert("OVID_LISTING".to_owned(), "1".to_owned());
}

/// Makes Python notice an upload that ends the process, or starts a runner, while it is imported.
pub(crate) fn watch_imports(command: &mut Command) {
    // Python ignores the second entry if its reporter is attached too.
    load(command, Runner::Python);
    command.text.insert_str(0, &format!("export {GRADED_FOLDER}=\"$PWD\"; "));
}

/// The same for a command outside the suite. Messages quote its text, and it always runs in `folder`.
pub fn watch_imports_in(command: &mut Command, folder: &str) {
    load(command, Runner::Python);
    command.env.insert(GRADED_FOLDER.to_owned(), folder.to_owned());
}

/// The names and the contents of the files that such a command needs in [`FOLDER`].
pub fn files_for_imports(lab_files: &[String]) -> Vec<(&'static str, String)> {
    let python =
        FILES.into_iter().filter(|(name, _)| Path::new(name).extension().is_some_and(|it| it == "py"));
    python.map(|(name, text)| (name, text.to_owned())).chain([(LAB_FILES, lab_files.join("\0"))]).collect()
}

/// Only reports the test files of `node --test` that exit early, and leaves the runner's reporters alone.
pub(crate) fn watch_node_files(command: &mut Command) {
    load(command, Runner::Node);
    command.env.insert("OVID_TEST_FILES".to_owned(), "1".to_owned());
}

/// Only reports the tests of Jest, Vitest and Mocha that pass in a later try. It needs [`watch_node_files`].
pub(crate) fn watch_node_tries(command: &mut Command) {
    command.env.insert("OVID_TRIES".to_owned(), "1".to_owned());
}

pub(crate) fn read(events: &str) -> Reading {
    let mut reading = Reading::default();
    let (mut launches, mut open_runs) = (0_usize, 0);
    let (mut plan, mut stopped) = (Plan::default(), Reading::default());
    for line in events.lines() {
        let event = serde_json::from_str(line);
        if let Ok(event) = &event {
            plan.follow(event, &reading);
        }
        match event {
            Ok(Event::Plan { .. }) => {}
            Ok(Event::Subtest { ns }) => reading.subtest_steps.push(ns.map(Mark::Clock)),
            Ok(Event::Launch) => launches += 1,
            Ok(Event::Begin) => {
                launches = launches.saturating_sub(1);
                open_runs += 1;
            }
            Ok(Event::Start { name, ns }) => {
                reading.begin_span(&name, ns.map(Mark::Clock));
                reading.unfinished.insert(name);
            }
            Ok(Event::Rename { name, ns }) => {
                reading.end_span(&name, ns.map(Mark::Clock));
                reading.unfinished.remove(&name);
            }
            Ok(Event::Stop { name, outcome, message, ns }) => {
                reading.end_span(&name, ns.map(Mark::Clock));
                reading.unfinished.remove(&name);
                stopped.add(&name, outcome, &message);
            }
            Ok(Event::Shuffle) => reading.is_shuffled = true,
            Ok(Event::Wait { process, reasons }) => _ = reading.waits.insert(process, reasons),
            Ok(Event::Result { name, outcome, message, ns, grading }) => {
                reading.end_span(&name, ns.map(Mark::Clock));
                reading.add(&name, outcome, &message);
                reading.tests.last_mut().expect("it was just added").grading = grading;
            }
            Ok(Event::Error { message }) => reading.error = Some(message),
            Ok(Event::Exit { message }) => (reading.error, reading.is_cut_short) = (Some(message), true),
            Ok(Event::End) => {
                open_runs -= 1;
                reading.has_ended = true;
            }
            Ok(Event::Junit { xml }) => {
                if let Ok(found) = junit::read(&xml) {
                    launches = launches.saturating_sub(1);
                    for test in &found.tests {
                        reading.unfinished.remove(&test.name);
                    }
                    reading.append("", found);
                }
            }
            Err(error) => reading.error = Some(format!("A result cannot be read: {error}.")),
        }
    }
    let ends: Vec<_> = stopped.tests.iter().map(|test| test.name.clone()).collect();
    if launches > 0 || open_runs != 0 {
        reading.tests.extend(stopped.tests);
    }
    reading.sort_like(&ends);
    if open_runs != 0 && reading.unfinished.is_empty() {
        reading.error = Some("The runner did not report its end.".to_owned());
    }
    reading.not_run = plan.not_run();
    reading.has_silent_runner = launches > 0;
    reading.is_cut_short |= launches > 0 || open_runs != 0 || !reading.unfinished.is_empty();
    reading
}

/// Looks in a script's output for the failure of a runner whose results have not arrived.
pub(crate) fn unreported_failure(outputs: &[Output]) -> Option<String> {
    outputs.iter().flat_map(Output::plain_lines).find_map(|line| {
        let is_of_python =
            line.starts_with("FAILED (") || line.starts_with("FAILED ") && line.contains(".py::");
        let advice = if is_of_python {
            "A script may extend PYTHONPATH, but not replace it."
        } else if line.starts_with("test result: FAILED. ") {
            "A script must pass on all the output of `cargo test`."
        } else {
            return None;
        };
        let line = quotation(&excerpt(&line));
        Some(format!("A runner has printed a failure that ovid was not told of. {advice}{line}"))
    })
}

/// Puts the reporter first in its variable, whether the line sets that, or the file, or the user's shell.
/// Returns whether the runner has a reporter.
fn load(command: &mut Command, runner: Runner) -> bool {
    let (name, own, separator) = match runner {
        Runner::Python => ("PYTHONPATH", format!("/tmp/{FOLDER}"), ":"),
        Runner::Node => ("NODE_OPTIONS", format!("--require=/tmp/{FOLDER}/preload.cjs"), " "),
        Runner::Ruby => ("RUBYOPT", format!("-r/tmp/{FOLDER}/reporter.rb"), " "),
        Runner::Perl => ("PERL5OPT", format!("-I/tmp/{FOLDER} -MOvidReporter"), " "),
        _ => return false,
    };
    command.text = with_prefix(&command.text, name, &format!("{own}{separator}"));
    if let Some(value) = command.env.get_mut(name) {
        value.insert_str(0, &format!("{own}{separator}"));
    } else if command.service.is_none() && std::env::var_os(name).is_some() {
        // Only the host's shell knows whether the value is inherited.
        command.text.insert_str(0, &format!("export {name}=\"{own}${{{name}:+{separator}${name}}}\"; "));
    } else {
        command.env.insert(name.to_owned(), own);
    }
    true
}

/// Inserts a prefix into each value that a line gives to a variable.
fn with_prefix(line: &str, name: &str, prefix: &str) -> String {
    let assignment = format!("{name}=");
    let commands = shell::commands(line);
    // An argument of `env` may be quoted as a whole. Any other assignment is read by a shell.
    let wrappers = commands.iter().flat_map(|words| &words[..words.len() - shell::program(words).len()]);
    let in_quotes: Vec<_> = wrappers.map(|word| word.span.start + 1).collect();
    let mut result = line.to_owned();
    let is_whole =
        |&(at, _): &(usize, &str)| !line[..at].ends_with(|it: char| it.is_alphanumeric() || it == '_');
    for (at, _) in line.rmatch_indices(&assignment).filter(is_whole) {
        let is_quoted = in_quotes.contains(&at) && line[..at].ends_with(['\'', '"']);
        let prefix = if is_quoted { prefix.to_owned() } else { prefix.replace(' ', "\\ ") };
        result.insert_str(at + assignment.len(), &prefix);
    }
    result
}

pub(crate) const FILES: [(&str, &str); 17] = [
    ("sitecustomize.py", include_str!("reporters/sitecustomize.py")),
    ("ovid_reporter.py", include_str!("reporters/ovid_reporter.py")),
    ("ovid_order.py", include_str!("reporters/ovid_order.py")),
    ("ovid_gradescope.py", include_str!("reporters/ovid_gradescope.py")),
    ("ovid_stand_ins.py", include_str!("reporters/ovid_stand_ins.py")),
    ("ovid_imports.py", include_str!("reporters/ovid_imports.py")),
    ("preload.cjs", include_str!("reporters/preload.cjs")),
    ("node_reporter.cjs", include_str!("reporters/node_reporter.cjs")),
    ("node_tests.cjs", include_str!("reporters/node_tests.cjs")),
    ("node_tries.cjs", include_str!("reporters/node_tries.cjs")),
    ("node_waits.cjs", include_str!("reporters/node_waits.cjs")),
    ("jest_reporter.cjs", include_str!("reporters/jest_reporter.cjs")),
    ("mocha_reporter.cjs", include_str!("reporters/mocha_reporter.cjs")),
    ("vitest_reporter.mjs", include_str!("reporters/vitest_reporter.mjs")),
    ("vitest_setup.mjs", include_str!("reporters/vitest_setup.mjs")),
    ("reporter.rb", include_str!("reporters/reporter.rb")),
    ("OvidReporter.pm", include_str!("reporters/OvidReporter.pm")),
];
/// The message of a test of which Node's reporters know only that it has needed another try.
pub(crate) const REPEATED: &str = "It passed only when it was repeated.";
/// The reporters read the first of these files, and write the second.
pub(crate) const SETTINGS: &str = "settings";
pub(crate) const EVENTS: &str = "events.jsonl";
/// For [`watch_imports`]: their names, separated by NUL.
pub(crate) const LAB_FILES: &str = "lab-files";
const GRADED_FOLDER: &str = "OVID_GRADED_FOLDER";
const VARIABLE: &str = "OVID_REPORTER";
