//! The parts of the help that clap cannot derive: the grouping of commands by audience, the flags of the
//! Python scripts behind `ovid grade` and `ovid master`, and tips for users who type a command that does not
//! exist.
//!
//! These parts are added only after parsing has failed or help was requested, so a normal start does not pay
//! for them.

use std::fmt::Write as _;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use clap::{Arg, ArgAction, Command, CommandFactory as _};

use super::Cli;
use super::summary::shorten;

const GROUPS: [(&str, &[&str]); 4] = [
    (
        "Students and teachers",
        &["lab", "grade", "slurm", "master", "maelstrom", "trace", "killall", "server"],
    ),
    ("Building and testing services", &["new", "grid", "test", "sim", "chaos", "bench"]),
    ("Running services", &["gossip", "chat", "herd", "backup", "log", "cert"]),
    ("Help", &["help", "man", "completions"]),
];

const START: &str =
    "  ovid lab init mine         write the first assignment and starter code to the folder `mine`
  ovid grade mine            build that submission and run the lab's tests
  ovid test --init           write an example that shows how to test any server
  ovid test                  run it in virtual time, inject faults and check the results
";
const START_SIMULATOR: &str =
    "  ovid sim raft --runs 10    test Raft in a deterministic simulation with fault injection\n";

const IS_FULL: bool = cfg!(feature = "full");
const NEEDS_FULL: &str = "this build has only the commands for testing and grading; `cargo install --locked \
                          --path .` installs the full program";

/// The flags of the Python scripts, one per line: command, heading, flag, value name and help,
/// separated by tabs. `tests/python/project/test_script_flags.py` generates the file from the scripts and
/// checks that it is current.
const SCRIPT_FLAGS: &str = include_str!("script_flags.tsv");

/// Nonexistent commands that users are likely to try, each with a tip about the command that they probably
/// want.
const GUESSES: [(&[&str], &str); 6] = [
    (&["demo"], "`ovid chat demo` starts a replicated chat"),
    (
        &["init"],
        "`ovid lab init DIR` starts a lab, `ovid new NAME` starts a replicated service, `ovid grid init` \
         writes a configuration, and `ovid chat init` writes the nodes file of a chat",
    ),
    (&["version"], "`ovid --version` prints the version"),
    (&["up", "start", "run", "status"], "`ovid grid --help` lists the commands that run and inspect a grid"),
    (&["serve", "agent"], "the servers are `ovid gossip serve`, `ovid chat serve` and `ovid herd serve`"),
    (
        &["kvs", "kv", "store"],
        "`ovid grid init --example replicated` configures a replicated key-value store",
    ),
];

/// The command line definition from which help pages and completions are generated. It includes the Python
/// scripts' flags and is not used to parse arguments, because the scripts parse those flags themselves.
pub(super) fn documented() -> Command {
    Cli::command()
        .help_template(overview())
        .mut_subcommand("grade", with_script_flags)
        .mut_subcommand("slurm", with_script_flags)
        .mut_subcommand("master", with_script_flags)
}

/// Improves a clap error. A help page is replaced by the fuller one from [`documented`], and other errors get
/// a tip where one applies.
pub(super) fn explain(mut error: Error) -> Error {
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let first = words.get(1).map_or("", String::as_str);
    let tip = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            return shorten(documented()).try_get_matches().err().unwrap_or(error);
        }
        ErrorKind::InvalidSubcommand if is_left_out(first) => Some(NEEDS_FULL),
        ErrorKind::InvalidSubcommand => {
            GUESSES.iter().find(|(guesses, _)| guesses.contains(&first)).map(|(_, tip)| *tip)
        }
        ErrorKind::MissingRequiredArgument if first == "sim" => {
            let counts_nodes = |word: &String| word.starts_with("--nodes") || word.starts_with("--members");
            Some(if words.iter().any(counts_nodes) {
                "`--servers COUNT` sets the size of a scenario; --nodes and --members apply to experiments"
            } else {
                "`ovid sim list` lists the scenarios"
            })
        }
        _ => None,
    };
    if let Some(tip) = tip {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// Whether only the full program has this command.
fn is_left_out(name: &str) -> bool {
    !IS_FULL
        && name != "help"
        && GROUPS.iter().any(|(_, names)| names.contains(&name))
        && Cli::command().find_subcommand(name).is_none()
}

/// The template of `ovid --help`.
fn overview() -> StyledStr {
    let mut root = Cli::command();
    // `build` adds clap's own command `help`, which the page must list.
    root.build();
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let mut page =
        format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{header}Start here:{header:#}\n{START}");
    if IS_FULL {
        page += START_SIMULATOR;
    }
    for (audience, names) in GROUPS {
        if names.iter().all(|name| is_left_out(name)) {
            continue;
        }
        write!(page, "\n{header}{audience}:{header:#}\n").expect("writing to a string cannot fail");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().cloned().unwrap_or_default());
            writeln!(page, "  {literal}{name:<11}{literal:#}  {about}")
                .expect("writing to a string cannot fail");
        }
    }
    format!("{page}\n{header}Options:{header:#}\n{{options}}").into()
}

/// Adds the flags of a Python script to the help of the command that runs the script.
#[expect(clippy::needless_pass_by_value, reason = "`mut_subcommand` passes the command by value")]
fn with_script_flags(original: Command) -> Command {
    let rows = SCRIPT_FLAGS
        .lines()
        .filter_map(|line| <[&str; 5]>::try_from(line.split('\t').collect::<Vec<_>>()).ok());
    let mut rows = rows.filter(|[name, ..]| *name == original.get_name()).peekable();
    let name = rows.peek().expect("the file has the flags of each script")[0];
    let mut command = Command::new(name)
        .disable_version_flag(true)
        .about(original.get_about().cloned().unwrap_or_default());
    for [_, heading, flag, value, help] in rows {
        let argument = match (flag.strip_prefix("--"), flag.strip_prefix('-')) {
            (Some(long), _) => Arg::new(flag).long(long),
            (None, Some(short)) => Arg::new(flag).short(short.chars().next()),
            (None, None) => Arg::new(flag),
        };
        let argument = if value.is_empty() {
            argument.action(ArgAction::SetTrue)
        } else {
            argument.value_names(value.split(' '))
        };
        command = command.arg(argument.help(help).help_heading((!heading.is_empty()).then_some(heading)));
    }
    command
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let mut root = documented();
        root.build();
        let grouped: Vec<&str> = GROUPS
            .iter()
            .flat_map(|(_, names)| names.iter().copied())
            .filter(|name| !is_left_out(name))
            .collect();
        let listed = root.get_subcommands().filter(|command| !command.is_hide_set());
        let commands: BTreeSet<&str> = listed.map(Command::get_name).collect();
        assert_eq!(grouped.len(), commands.len());
        assert_eq!(BTreeSet::from_iter(grouped), commands);
    }
}
