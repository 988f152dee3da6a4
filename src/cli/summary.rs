//! The short help of commands with many flags. `-h` shows their common flags, which have no heading, and
//! names the headings under which `--help` shows the others.

use clap::Command;

/// A build that lacks one of these commands skips it. The Python scripts shorten their own help. Each command
/// needs a second paragraph somewhere in its help, or clap answers `--help` with the short help.
const COMMANDS: [&[&str]; 4] = [&["test"], &["maelstrom", "test"], &["server"], &["gossip", "serve"]];

pub(super) fn shorten(mut root: Command) -> Command {
    // A deferred command has no flags until it is built.
    root.build();
    for path in COMMANDS {
        let found = path.iter().try_fold(&mut root, |parent, name| parent.find_subcommand_mut(name));
        if let Some(command) = found {
            *command = with_common_flags(std::mem::take(command));
        }
    }
    root
}

fn with_common_flags(command: Command) -> Command {
    let mut headings = Vec::new();
    for heading in command.get_arguments().filter_map(|flag| flag.get_help_heading()) {
        if !headings.contains(&heading) {
            headings.push(heading);
        }
    }
    let more = format!("--help adds: {}.", headings.join("; "));
    command.after_help(more).after_long_help("").mut_args(|flag| {
        let is_rare = flag.get_help_heading().is_some();
        flag.hide_short_help(is_rare)
    })
}
