//! Builds the command that repeats a case.

use std::ffi::OsString;

use ovid_search::{Case, RunHash};
use ovid_shell::quoted;

use crate::cli::args::TestArgs;

/// Rewrites the user's command line, `words`, so that it runs only `case`.
pub(super) fn repeating(
    words: impl Iterator<Item = OsString>,
    args: &TestArgs,
    case: &Case,
    hash: Option<&RunHash>,
) -> anyhow::Result<String> {
    let mut flags = vec![format!("--time-limit {}", case.time_limit_s)];
    let settings = args.settings(case.seed)?;
    if !settings.faults.is_empty() {
        // The default interval depends on the time limit, which shrinking changes.
        flags.push(format!("--nemesis-interval {}", settings.nemesis_interval.as_secs_f64()));
    }
    flags.push(format!("--seed {}", case.seed));
    flags.extend(case.selection.requests.iter().map(|numbers| format!("--only-requests {numbers}")));
    flags.extend(case.selection.faults.iter().map(|numbers| format!("--only-faults {numbers}")));
    flags.extend(case.holds.map(|count| format!("--holds {count}")));
    flags.extend(case.hold_point.map(|point| format!("--hold-point {point}")));
    flags.extend(hash.map(|hash| format!("--hash {hash}")));
    Ok(with_flags(words.map(|word| word.to_string_lossy().into_owned()), flags))
}

fn with_flags(mut words: impl Iterator<Item = String>, flags: Vec<String>) -> String {
    let mut kept = Vec::new();
    while let Some(word) = words.next() {
        if word == "--" {
            kept.extend(flags.into_iter().chain([word]).chain(words.map(|word| quoted(&word))));
            return kept.join(" ");
        }
        if REPLACED.contains(&word.as_str()) {
            words.next();
        } else if !word.split_once('=').is_some_and(|(flag, _)| REPLACED.contains(&flag)) {
            kept.push(quoted(&word));
        }
    }
    kept.extend(flags);
    kept.join(" ")
}

/// The flags that choose cases. Each takes a value.
const REPLACED: [&str; 11] = [
    "--holds",
    "--hold-point",
    "--hash",
    "--time-limit",
    "--nemesis-interval",
    "--seed",
    "--only-requests",
    "--only-faults",
    "--test-count",
    "--jobs",
    "--shrink-limit",
];

#[cfg(test)]
mod tests {
    #[test]
    fn flags_are_replaced_but_the_arguments_of_the_nodes_are_kept() {
        let words = ["ovid", "--seed=1", "--bin", "my node", "--test-count", "9", "--", "--seed", "$x"];
        let command = super::with_flags(words.into_iter().map(String::from), vec!["--seed 5".to_owned()]);
        assert_eq!(command, "ovid --bin 'my node' --seed 5 -- --seed '$x'");
    }
}
