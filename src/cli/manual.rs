//! `ovid completions` and `ovid man`, which are generated from the definition of the command line.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use clap_complete::Shell;
use ovid_agent::text::print_result;

use super::guide::documented;

#[derive(Debug, Args)]
pub(super) struct CompletionsArgs {
    /// The shell to complete for
    #[arg(value_enum)]
    shell: Shell,
}

#[derive(Debug, Args)]
pub(super) struct ManArgs {
    /// The folder to write the pages to; created if needed
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

/// A wrapper around the generated bash script that enables file name completion. Where a file is expected,
/// the generated script offers flags, and bash falls back to file names only if there is no other candidate.
/// The wrapper therefore drops the candidates that start with `-`, unless the current word does too.
const FILES_IN_BASH: &str = r#"
_ovid_or_files() {
    _ovid "$@"
    [[ ${COMP_WORDS[COMP_CWORD]} == -* ]] && return
    local word names=()
    for word in "${COMPREPLY[@]}"; do
        [[ $word == -* ]] || names+=("$word")
    done
    COMPREPLY=("${names[@]}")
}
complete -F _ovid_or_files -o bashdefault -o default ovid
"#;

pub(super) fn print_completions(args: &CompletionsArgs) -> anyhow::Result<ExitCode> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut documented(), "ovid", &mut script);
    if args.shell == Shell::Bash {
        script.extend_from_slice(FILES_IN_BASH.as_bytes());
    }
    let script = String::from_utf8(script).context("completions are text")?;
    print_result(&script).context("cannot write to standard output")?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn write_pages(args: &ManArgs) -> anyhow::Result<ExitCode> {
    fs::create_dir_all(&args.folder).with_context(|| args.folder.display().to_string())?;
    clap_mangen::generate_to(documented(), &args.folder)
        .with_context(|| format!("cannot write into {}", args.folder.display()))?;
    Ok(ExitCode::SUCCESS)
}
