//! `ovid grid init`: writes an example configuration.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};

use super::{shell_quote, show};

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// The file to write; an existing file is never overwritten
    #[arg(value_name = "FILE", default_value = super::FILE)]
    path: PathBuf,
    /// The service to run on the grid
    #[arg(long, value_enum, default_value_t = Example::Store)]
    example: Example,
}

/// The texts of the example configurations.
#[derive(Debug)]
pub struct Examples {
    pub store: &'static str,
    pub replicated: &'static str,
    pub chat: &'static str,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Example {
    /// A key-value store on one box, and its terminal on another
    Store,
    /// A key-value store that is replicated on three boxes
    Replicated,
    /// A chat between three users on three boxes
    Chat,
}

impl Example {
    fn text(self, examples: &Examples) -> &'static str {
        match self {
            Self::Store => examples.store,
            Self::Replicated => examples.replicated,
            Self::Chat => examples.chat,
        }
    }

    /// The example's terminal agent, which the user is told to attach to.
    fn terminal(self) -> &'static str {
        match self {
            Self::Store | Self::Replicated => "terminal",
            Self::Chat => "alice-tty",
        }
    }
}

pub(super) fn run(args: &InitArgs, examples: &Examples) -> anyhow::Result<ExitCode> {
    let path = args.path.display();
    let mut file = match OpenOptions::new().write(true).create_new(true).open(&args.path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            bail!("{path} already exists: choose another file name")
        }
        opened => opened.with_context(|| format!("cannot write {path}"))?,
    };
    file.write_all(args.example.text(examples).as_bytes()).with_context(|| format!("cannot write {path}"))?;
    let quoted = shell_quote(&args.path);
    let attach = format!("ovid grid attach {quoted} {}", args.example.terminal());
    show(&[
        format!("wrote {path}. Next:"),
        format!(
            "  {:<width$}  # until Ctrl-C",
            format!("ovid grid up {quoted}"),
            width = attach.chars().count()
        ),
        format!("  {attach}  # in another terminal"),
    ])?;
    Ok(ExitCode::SUCCESS)
}
