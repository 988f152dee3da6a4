//! The part of Docker's command line that the stand-in carries out.

mod compose;

use std::net::Ipv4Addr;
use std::num::ParseIntError;
use std::ops::Range;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use ovid_images::container::{Restart, signal};

pub(super) use self::compose::{Compose, ComposeVerb, Run, Up};
use super::template::Template;

/// The stand-in for Docker under `ovid test`
#[derive(Parser)]
#[command(name = "docker", display_name = "Docker", version = VERSION, args_override_self = true)]
pub(super) enum Request {
    #[command(flatten)]
    Plain(ContainerVerb),
    #[command(subcommand)]
    Container(Prunable<ContainerVerb>),
    #[command(subcommand)]
    Network(NetworkVerb),
    #[command(flatten)]
    PlainImage(ImageVerb),
    #[command(subcommand)]
    Image(Prunable<ImageVerb>),
    Compose(Compose),
    #[command(subcommand)]
    System(PruneVerb),
    #[command(subcommand)]
    Volume(PruneVerb),
    /// Continues `compose logs --follow`.
    #[command(name = CONTINUE_LOGS, hide = true)]
    ContinueLogs(ServiceLogs),
    #[command(alias = "info")]
    Version,
}

#[derive(Subcommand)]
pub(super) enum Prunable<T: Subcommand> {
    #[command(flatten)]
    Other(T),
    Prune(Prune),
}

#[derive(Subcommand)]
pub(super) enum ContainerVerb {
    Run {
        #[arg(short, long)]
        detach: bool,
        #[command(flatten)]
        create: Box<Create>,
    },
    Create(Box<Create>),
    #[command(flatten)]
    Change(Change),
    #[command(aliases = ["ls", "list"])]
    Ps(Listing),
    Inspect {
        #[arg(short, long)]
        format: Option<Template>,
        #[arg(required = true)]
        names: Vec<String>,
    },
    Logs {
        #[arg(short, long)]
        follow: bool,
        #[arg(short = 'n', long)]
        tail: Option<usize>,
        name: String,
    },
    Exec(Exec),
    Wait {
        name: String,
    },
    Port {
        name: String,
        #[arg(value_parser = tcp_port)]
        port: Option<u16>,
    },
    Cp {
        #[arg(short, long)]
        quiet: bool,
        source: String,
        target: String,
    },
    /// Continues `run` or `logs --follow` after the output that has been printed.
    #[command(name = CONTINUE, hide = true)]
    Continue(Position),
}

#[derive(Args, Clone)]
pub(super) struct Position {
    /// Whether the command ends with the container's status
    #[arg(long = "attached")]
    pub(super) is_attached: bool,
    pub(super) place: usize,
    pub(super) out_bytes: u64,
    pub(super) error_bytes: u64,
}

/// The verbs that Compose has too.
#[derive(Subcommand)]
pub(crate) enum Change {
    Start(Names),
    Stop(Stop),
    Restart(Stop),
    Kill {
        #[arg(short, long, value_parser = signal, default_value = "KILL")]
        signal: i32,
        names: Vec<String>,
    },
    Pause(Names),
    Unpause(Names),
    #[command(alias = "remove")]
    Rm {
        #[arg(short, long)]
        force: bool,
        #[arg(short, long)]
        volumes: bool,
        /// Only for Compose
        #[arg(short, long)]
        stop: bool,
        names: Vec<String>,
    },
}

#[derive(Args)]
pub(crate) struct Names {
    pub(super) names: Vec<String>,
}

#[derive(Args)]
pub(crate) struct Stop {
    #[arg(short, long, alias = "time", value_parser = seconds)]
    pub(super) timeout: Option<Duration>,
    pub(super) names: Vec<String>,
}

#[derive(Args, Default)]
#[command(disable_help_flag = true)]
pub(super) struct Create {
    #[arg(long)]
    pub(super) rm: bool,
    #[arg(long)]
    pub(super) name: Option<String>,
    #[arg(short, long)]
    pub(super) hostname: Option<String>,
    #[arg(long, alias = "net", default_value = "bridge")]
    pub(super) network: Vec<String>,
    #[arg(long, alias = "net-alias")]
    pub(super) network_alias: Vec<String>,
    #[arg(long)]
    pub(super) ip: Option<Ipv4Addr>,
    #[arg(short, long, value_parser = publication)]
    pub(super) publish: Vec<(u16, u16)>,
    #[arg(short, long)]
    pub(super) label: Vec<String>,
    #[arg(long)]
    pub(super) entrypoint: Option<String>,
    #[arg(long)]
    pub(super) init: bool,
    #[arg(long, conflicts_with = "rm")]
    pub(super) restart: Option<Restart>,
    #[arg(long, value_parser = signal)]
    pub(super) stop_signal: Option<i32>,
    #[arg(long, value_parser = seconds)]
    pub(super) stop_timeout: Option<Duration>,
    #[command(flatten)]
    pub(super) process: Process,
}

#[derive(Args)]
#[group(skip)]
pub(crate) struct Exec {
    #[arg(short, long)]
    pub(super) interactive: bool,
    #[command(flatten)]
    pub(super) process: Process,
}

#[derive(Args, Clone, Default)]
pub(crate) struct Process {
    #[arg(short, long, value_parser = crate::cluster::mailbox::variable)]
    pub(super) env: Vec<(String, String)>,
    #[arg(short, long)]
    pub(super) user: Option<String>,
    #[arg(short, long)]
    pub(super) workdir: Option<String>,
    /// The image or the container, and then the command
    #[arg(required = true, trailing_var_arg = true)]
    pub(super) words: Vec<String>,
}

#[derive(Args)]
pub(crate) struct Listing {
    #[arg(short, long)]
    pub(super) all: bool,
    #[arg(short, long)]
    pub(super) quiet: bool,
    #[arg(long)]
    pub(super) no_trunc: bool,
    #[arg(short, long, value_parser = crate::cluster::mailbox::variable)]
    pub(super) filter: Vec<(String, String)>,
    #[arg(long, value_parser = super::template::with_escapes)]
    pub(super) format: Option<Template>,
}

#[derive(Subcommand)]
pub(super) enum NetworkVerb {
    Create {
        #[arg(long, value_parser = ovid_images::compose::parse_subnet)]
        subnet: Option<Range<u32>>,
        #[arg(short, long, value_parser = ["bridge"])]
        driver: Option<String>,
        name: String,
    },
    #[command(alias = "remove")]
    Rm {
        #[arg(short, long)]
        force: bool,
        names: Vec<String>,
    },
    Connect {
        #[arg(long)]
        ip: Option<Ipv4Addr>,
        #[arg(long)]
        alias: Vec<String>,
        network: String,
        container: String,
    },
    Disconnect {
        #[arg(short, long)]
        force: bool,
        network: String,
        container: String,
    },
    #[command(alias = "list")]
    Ls(Listing),
    Prune(Prune),
}

#[derive(Subcommand)]
pub(super) enum ImageVerb {
    Build {
        #[arg(short, long, required = true)]
        tag: Vec<String>,
        #[arg(short, long)]
        file: Option<String>,
        #[arg(long)]
        no_cache: bool,
        #[arg(short, long)]
        quiet: bool,
        context: String,
    },
    Pull {
        name: String,
    },
    Rmi {
        #[arg(short, long)]
        force: bool,
        names: Vec<String>,
    },
}

#[derive(Subcommand)]
pub(super) enum PruneVerb {
    Prune(Prune),
}

#[derive(Args)]
pub(super) struct Prune {
    /// Without it, Docker would ask
    #[arg(short, long, required = true)]
    force: bool,
    #[arg(short, long)]
    all: bool,
    #[arg(long)]
    pub(super) volumes: bool,
}

#[derive(Args)]
pub(super) struct ServiceLogs {
    #[arg(long)]
    pub(super) no_log_prefix: bool,
    #[arg(value_parser = position)]
    pub(super) positions: Vec<Position>,
}

impl ServiceLogs {
    /// Makes this the next request.
    pub(super) fn script(&self) -> String {
        let flag = if self.no_log_prefix { "--no-log-prefix" } else { "" };
        let words =
            self.positions.iter().map(|it| format!("{}:{}:{}", it.place, it.out_bytes, it.error_bytes));
        format!("set -- {CONTINUE_LOGS} {flag} {}", words.collect::<Vec<_>>().join(" "))
    }
}

impl Position {
    pub(super) fn start_of(place: usize) -> Self {
        Self { is_attached: false, place, out_bytes: 0, error_bytes: 0 }
    }

    /// Makes this the next request.
    pub(super) fn script(&self) -> String {
        let flag = if self.is_attached { "--attached" } else { "" };
        format!("set -- {CONTINUE} {flag} {} {} {}", self.place, self.out_bytes, self.error_bytes)
    }
}

impl Change {
    pub(super) fn names(&self) -> &[String] {
        match self {
            Self::Start(Names { names })
            | Self::Pause(Names { names })
            | Self::Unpause(Names { names })
            | Self::Stop(Stop { names, .. })
            | Self::Restart(Stop { names, .. })
            | Self::Kill { names, .. }
            | Self::Rm { names, .. } => names,
        }
    }
}

/// The test's port, or 0 for any, and the container's.
pub(super) fn publication(text: &str) -> Result<(u16, u16), &'static str> {
    let text = text.trim_start_matches("127.0.0.1:").trim_start_matches("0.0.0.0:");
    match text.split_once(':').unwrap_or(("", text)) {
        ("" | "0", inner) => Ok((0, tcp_port(inner)?)),
        (outer, inner) => Ok((tcp_port(outer)?, tcp_port(inner)?)),
    }
}

fn position(text: &str) -> Result<Position, &'static str> {
    let numbers: Option<Vec<u64>> = text.split(':').map(|it| it.parse().ok()).collect();
    let Some(&[place, out_bytes, error_bytes]) = numbers.as_deref() else {
        return Err("expected a position");
    };
    Ok(Position { out_bytes, error_bytes, ..Position::start_of(place.try_into().unwrap_or(usize::MAX)) })
}

fn tcp_port(text: &str) -> Result<u16, &'static str> {
    text.trim_end_matches("/tcp").parse().ok().filter(|&port| port > 0).ok_or("expected one TCP port")
}

fn seconds(text: &str) -> Result<Duration, ParseIntError> {
    Ok(Duration::from_secs(text.parse::<u32>()?.into()))
}

/// The version whose messages the stand-in follows.
pub(super) const VERSION: &str = "version 20.10.24, build ovid";
pub(super) const CONTINUE: &str = "ovid-continue";
const CONTINUE_LOGS: &str = "ovid-continue-logs";

#[cfg(test)]
mod tests {
    #[test]
    fn no_verb_has_conflicting_options() {
        <super::Request as clap::CommandFactory>::command().debug_assert();
    }
}
