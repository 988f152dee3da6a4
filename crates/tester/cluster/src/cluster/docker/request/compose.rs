//! The part of Compose's command line that the stand-in carries out. A private field has no effect.

#![expect(clippy::struct_excessive_bools, reason = "they are flags")]

use std::time::Duration;

use clap::{Args, Subcommand};

use super::{Change, Exec, Listing, Process, seconds};

#[derive(Args)]
pub(crate) struct Compose {
    #[arg(short, long)]
    pub(crate) file: Vec<String>,
    #[arg(short, long)]
    pub(crate) project_name: Option<String>,
    #[arg(long)]
    pub(crate) profile: Vec<String>,
    #[arg(long)]
    pub(crate) env_file: Vec<String>,
    #[arg(long)]
    ansi: Option<String>,
    #[arg(long)]
    progress: Option<String>,
    #[command(subcommand)]
    pub(crate) verb: ComposeVerb,
}

#[derive(Subcommand)]
pub(crate) enum ComposeVerb {
    #[command(flatten)]
    Change(Change),
    Up(Up),
    Down {
        #[arg(short, long)]
        volumes: bool,
        #[arg(long)]
        remove_orphans: bool,
        #[arg(long)]
        rmi: Option<String>,
        #[arg(short, long, value_parser = seconds)]
        timeout: Option<Duration>,
        names: Vec<String>,
    },
    Run(Run),
    Exec {
        #[arg(short = 'T', long = "no-tty", alias = "no-TTY")]
        no_tty: bool,
        #[arg(long, default_value_t = 1)]
        index: u32,
        #[command(flatten)]
        exec: Exec,
    },
    Ps {
        #[command(flatten)]
        listing: Listing,
        #[arg(long)]
        services: bool,
        #[arg(long)]
        status: Vec<String>,
        names: Vec<String>,
    },
    Logs {
        #[arg(short, long)]
        follow: bool,
        #[arg(long)]
        no_color: bool,
        #[arg(long)]
        no_log_prefix: bool,
        #[arg(short = 'n', long)]
        tail: Option<usize>,
        names: Vec<String>,
    },
    Port {
        name: String,
        port: u16,
    },
    Wait {
        #[arg(required = true)]
        names: Vec<String>,
    },
    Cp {
        source: String,
        target: String,
    },
    Config {
        #[arg(long, value_parser = ["json"])]
        format: Option<String>,
        #[arg(short, long)]
        quiet: bool,
        #[arg(long)]
        services: bool,
        #[arg(long)]
        images: bool,
        #[arg(long)]
        no_path_resolution: bool,
    },
    Build {
        #[arg(long)]
        pull: bool,
        #[arg(long)]
        no_cache: bool,
        #[arg(long)]
        parallel: bool,
        #[arg(short, long)]
        quiet: bool,
        names: Vec<String>,
    },
    Pull {
        #[arg(short, long)]
        quiet: bool,
        #[arg(long, alias = "ignore-pull-failures")]
        ignore_buildable: bool,
        names: Vec<String>,
    },
    Version {
        #[arg(long)]
        short: bool,
    },
}

#[derive(Args)]
pub(crate) struct Up {
    #[arg(short, long, required_unless_present_any = ["wait", "abort_on_container_exit", "exit_code_from"])]
    detach: bool,
    #[arg(long)]
    pub(crate) wait: bool,
    #[arg(long, value_parser = seconds)]
    pub(crate) wait_timeout: Option<Duration>,
    #[arg(long, conflicts_with_all = ["detach", "wait"])]
    pub(crate) abort_on_container_exit: bool,
    #[arg(long, conflicts_with_all = ["detach", "wait"])]
    pub(crate) exit_code_from: Option<String>,
    #[arg(long)]
    pub(crate) force_recreate: bool,
    #[arg(long)]
    pub(crate) no_deps: bool,
    #[arg(short, long, value_parser = seconds)]
    pub(crate) timeout: Option<Duration>,
    #[arg(long, aliases = ["no-build", "quiet-build", "quiet-pull", "no-recreate", "no-color", "remove-orphans"])]
    build: bool,
    #[arg(long)]
    pull: Option<String>,
    pub(crate) names: Vec<String>,
}

#[derive(Args)]
pub(crate) struct Run {
    #[arg(short, long)]
    pub(crate) detach: bool,
    #[arg(long)]
    pub(crate) rm: bool,
    #[arg(long)]
    pub(crate) no_deps: bool,
    #[arg(long)]
    pub(crate) name: Option<String>,
    #[arg(long)]
    pub(crate) entrypoint: Option<String>,
    #[arg(short = 'T', long = "no-tty", aliases = ["no-TTY", "build", "quiet-pull", "remove-orphans"])]
    no_tty: bool,
    #[command(flatten)]
    pub(crate) process: Process,
}
