//! The program's environment variables.

use std::ffi::{OsStr, OsString};

use ovid_sorted::SortedMap;

use crate::{Program, WORKING_DIRECTORY};

pub(crate) fn variables(program: &Program) -> SortedMap<OsString, OsString> {
    let given = program.environment.clone().unwrap_or_else(|| std::env::vars_os().collect());
    // A container inherits nothing from the session.
    let has_root = program.host.as_ref().is_some_and(|host| host.root.is_some());
    let mut variables = if has_root { given.into_iter().collect() } else { crate::without_session(given) };
    if program.host.is_some() {
        variables.remove(OsStr::new("PWD"));
    } else {
        variables.insert("PWD".into(), WORKING_DIRECTORY.into());
        variables.insert("TMPDIR".into(), "/dev/shm".into());
    }
    if !program.is_users_test {
        // Python then prints its stacks when it crashes. An empty value turns it off.
        variables.entry("PYTHONFAULTHANDLER".into()).or_insert_with(|| "1".into());
        // Otherwise the first run could write bytecode caches, and later runs would read them.
        variables.insert("PYTHONDONTWRITEBYTECODE".into(), "1".into());
    }
    let java = variables.entry("JAVA_TOOL_OPTIONS".into()).or_default();
    java.push(if java.is_empty() { "" } else { " " });
    java.push(JAVA_OPTIONS);
    variables
}

/// Whether a write to standard error is the line in which a JVM repeats our options, and no others. Without
/// ovid it prints nothing, so a test that compares its output would fail.
pub(crate) fn is_java_notice(length: u64, bytes: impl FnOnce() -> Option<Vec<u8>>) -> bool {
    let parts = ["Picked up JAVA_TOOL_OPTIONS: ", JAVA_OPTIONS, "\n"];
    length == parts.iter().map(|part| part.len() as u64).sum::<u64>()
        && bytes().is_some_and(|bytes| bytes == parts.concat().as_bytes())
}

/// The JVM shares its performance counters with other JVMs through files in /tmp. A hot loop must wait for
/// its compiler, which it could otherwise keep from running until the real clock preempts it. And only
/// interpreted code has places for preemption; the default thresholds are 200, 100 and 2000.
const JAVA_OPTIONS: &str = "-XX:-UsePerfData -XX:-BackgroundCompilation -XX:Tier3InvocationThreshold=4000 \
                            -XX:Tier3MinInvocationThreshold=2000 -XX:Tier3CompileThreshold=12000";
