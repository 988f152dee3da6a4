//! `ovid grid run`: runs one box (a server that hosts agents) of a configuration in this process.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use log::{info, warn};
use ovid_agent::grid::{BoxAddress, hosts};
use ovid_agent::time::Time;
use ovid_agent::{Registry, Secret, SecretText};
use ovid_server::cli::names::resolve_own_address;
use ovid_server::config::{AgentId, Configuration, TlsSettings};
use ovid_server::reactor::{Credentials, ListenAddresses, Reactor};
use ovid_server::server::{
    BoxSetup, CONTROL_TOKEN_VARIABLE, LinkSettings, ReplyFraming, Roster, Server, Settings,
};
use ring::rand::{SecureRandom as _, SystemRandom};

use super::faults::FaultArgs;

#[derive(Debug, Args)]
pub struct RunArgs {
    /// The configuration, in JSON or TOML
    pub(super) file: PathBuf,
    /// The address of the box to run
    #[arg(value_name = "BOX", value_parser = BoxAddress::read)]
    pub(super) on: BoxAddress,
    #[command(flatten)]
    pub(super) faults: FaultArgs,
    /// The folder for persistent data, instead of the configured one
    #[arg(long, value_name = "DIR")]
    pub data: Option<String>,
    /// The address of the control port, instead of the configured one
    #[arg(long, value_name = "ADDRESS")]
    pub(super) control: Option<SocketAddr>,
    /// Send standard input to this agent [default: in a terminal, the box's agent of type `tty` if there is
    /// exactly one]
    #[arg(long, value_name = "AGENT")]
    pub(super) attach: Option<AgentId>,
    /// Write a trace to this file, for `ovid trace`
    #[arg(long, value_name = "FILE")]
    pub(super) trace: Option<PathBuf>,
    /// Log more to standard error: -v for agents and boxes, -vv for each message, -vvv for bytes; `RUST_LOG`
    /// overrides this
    #[arg(short, long, action = clap::ArgAction::Count)]
    pub(super) verbose: u8,
    /// Exit when standard input, a pipe from the parent process, is closed
    #[arg(long, hide = true)]
    pub die_with_parent: bool,
}

impl RunArgs {
    /// The arguments for running the box at `on` from the configuration `file`, with default options.
    pub fn plain(file: PathBuf, on: BoxAddress) -> Self {
        Self {
            file,
            on,
            faults: FaultArgs::default(),
            data: None,
            control: None,
            attach: None,
            trace: None,
            verbose: 0,
            die_with_parent: false,
        }
    }
}

pub(super) fn run(args: &RunArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    ovid_server::cli::start_log(args.verbose);
    run_box(args, super::file::read(&args.file, registry)?, registry)
}

/// Runs a box of a configuration.
pub fn run_box(
    args: &RunArgs,
    mut configuration: Configuration,
    registry: &Registry,
) -> anyhow::Result<ExitCode> {
    if !configuration.boxes().contains(&args.on) {
        let known: Vec<String> = configuration.boxes().iter().map(ToString::to_string).collect();
        bail!("{} has no box {}; its boxes are {}", args.file.display(), args.on, known.join(", "));
    }
    let console = console(args, &configuration)?;
    let mut own = configuration.settings_of(args.on);
    args.faults.apply(&mut own);
    let seed = own.seed.unwrap_or_else(random_seed);
    let data = PathBuf::from(args.data.clone().unwrap_or_else(|| own.data.clone()));
    let experiment = args.faults.setup();
    configuration.settings.insert(args.on, own);
    let place = resolve_own_address(args.on.socket());
    let settings = settings(args, place, &configuration)?;
    let mut own = configuration.settings_of(args.on);
    own.control = args.control.or(own.control);
    let errors = configuration.plaintext_errors(args.on, place.ip(), &own, registry);
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    let token = control_token(own.control)?;
    crate::backup::check_start(&data, &configuration, args.on)?;

    let mut reactor = Reactor::new(&ListenAddresses { links: place, masters: None })?;
    // Without TLS, nothing authenticates links but the kernel, which knows only local connections.
    if !own.plain && !own.encrypts_links() {
        reactor.reserve_links_for_owner();
    }
    let control = open_control_port(&mut reactor, args, &configuration)?;
    // This process now holds the box's port, so no other process can be running the same box.
    super::data::prepare(&data, &args.file, &configuration, args.on)?;
    reactor.keep_logs_in(data);
    if let Some(tls) = configuration.settings_of(args.on).tls {
        reactor.use_tls(load_credentials(args.on, place.ip(), &tls, &args.file)?);
    }
    if let Some(path) = &args.trace {
        ovid_server::cli::write_trace(&mut reactor, path, &args.on.to_string())?;
    }
    if args.die_with_parent {
        super::parent::die_with_parent()?;
    }
    if let Some(page) = configuration.page_of(args.on) {
        print_page(&page);
    }
    let unix_ms_at_start = unix_ms_at(reactor.now());
    let registry = registry.clone();
    let (address, secret) = (args.on, Some(secret()?));
    let setup = BoxSetup { address, configuration, registry, seed, secret, unix_ms_at_start, experiment };
    let mut server = Server::of_box(settings, setup, reactor.now());
    server.require_encryption();
    if let Some(token) = token {
        server.use_control_token(token);
    }
    let control = control.map_or_else(|| "none".to_owned(), |address| address.to_string());
    info!("server: started box={} control={control} seed={seed}", args.on);
    if let Some(agent) = console {
        let conn = reactor.open_console(&mut server)?;
        server.attach(conn, &agent);
    }
    ovid_server::cli::run_server(&mut reactor, &mut server)
}

/// The token for the control port at `control`. Fails if the port needs one, or if it is easy to guess.
fn control_token(control: Option<SocketAddr>) -> anyhow::Result<Option<SecretText>> {
    let Some(control) = control else { return Ok(None) };
    let remedy = format!(
        "set {CONTROL_TOKEN_VARIABLE} for the box and its commands, for example to the output of `openssl rand \
         -hex 16`"
    );
    match super::control::token() {
        Some(token) if !TOKEN_BYTES.contains(&token.expose().len()) || token.expose().contains('\n') => {
            let (min, max) = TOKEN_BYTES.into_inner();
            bail!("the token of the control port must be one line of {min} to {max} bytes: {remedy}")
        }
        None if !control.ip().to_canonical().is_loopback() => {
            bail!("the control port {control} is outside loopback, so it needs a token: {remedy}")
        }
        token => Ok(token),
    }
}

/// Opens the control port and returns its address. If the default address is taken, falls back to a spare
/// address. If that fails too, the box runs without a control port.
fn open_control_port(
    reactor: &mut Reactor,
    args: &RunArgs,
    configuration: &Configuration,
) -> anyhow::Result<Option<SocketAddr>> {
    let own = configuration.settings_of(args.on);
    let Some(address) = args.control.or(own.control) else { return Ok(None) };
    let Some(spare) = own.spare_control_of(args.on).filter(|_| args.control.is_none()) else {
        reactor.listen_for_masters(address).with_context(|| format!("control port {address}"))?;
        return Ok(Some(address));
    };
    let why = if configuration.needs_default_control_port(args.on) {
        "the configuration uses it for something else".to_owned()
    } else {
        let Err(error) = reactor.listen_for_masters(address) else { return Ok(Some(address)) };
        error.to_string()
    };
    if reactor.listen_for_masters(spare).is_ok() {
        warn!("server: the control port is at {spare}, because {address} is not available: {why}");
        return Ok(Some(spare));
    }
    warn!(
        "server: this box has no control port, because {address} is not available: {why}; set \"control\" in \
         the settings of the box to a free address"
    );
    Ok(None)
}

/// Prints the URL of the status page. `ovid grid up` relays this line.
fn print_page(page: &str) {
    ovid_agent::text::print_note(&format!("status page: {page}"));
}

/// The agent that receives standard input, if any.
fn console(args: &RunArgs, configuration: &Configuration) -> anyhow::Result<Option<AgentId>> {
    if let Some(agent) = &args.attach {
        if args.die_with_parent {
            bail!("--attach needs standard input, which --die-with-parent uses");
        }
        if !configuration.agents_on(args.on).any(|(id, _)| id == agent) {
            let known: Vec<&str> = configuration.agents_on(args.on).map(|(id, _)| id.as_str()).collect();
            bail!("--attach {agent}: no such agent on box {}; its agents are {}", args.on, known.join(", "));
        }
        return Ok(Some(agent.clone()));
    }
    if args.die_with_parent || !ovid_server::cli::in_foreground() {
        return Ok(None);
    }
    let mut terminals = configuration.agents_on(args.on).filter(|(_, entry)| entry.kind == "tty");
    let only = terminals.next().filter(|_| terminals.next().is_none());
    Ok(only.map(|(id, _)| id.clone()))
}

/// The Unix time, in milliseconds, at which the event loop's monotonic clock was zero. `now` is the current
/// reading of that clock.
fn unix_ms_at(now: Time) -> u64 {
    let began = ovid_server::cli::unix_time().saturating_sub(now.since(Time::ZERO));
    u64::try_from(began.as_millis()).unwrap_or(u64::MAX)
}

/// Reads the files in `tls`, and checks that other boxes would accept the certificate.
pub(super) fn load_credentials(
    on: BoxAddress,
    place: IpAddr,
    tls: &TlsSettings,
    file: &Path,
) -> anyhow::Result<Credentials> {
    let credentials = Credentials::load(tls, file.parent().unwrap_or(Path::new("")))?;
    if let Some(name) = hosts::name_of(on.ip()) {
        credentials.learn(&name, &[place]);
    }
    credentials.check(place)?;
    Ok(credentials)
}

fn settings(args: &RunArgs, place: SocketAddr, configuration: &Configuration) -> anyhow::Result<Settings> {
    let roster = Roster::of_box(args.on);
    let settings = Settings {
        links: LinkSettings {
            roster: if args.on.is_named() { roster.with_place(args.on.ip(), &[place.ip()]) } else { roster },
            heartbeat: HEARTBEAT,
            silence_max: SILENCE_MAX,
            line_bytes_max: FRAME_BYTES_MAX,
            queue_bytes_max: QUEUE_BYTES_MAX,
            strangers_max: UNIDENTIFIED_MAX.max(configuration.boxes().len()),
        },
        reply_framing: ReplyFraming::Newline,
        masters_max: SESSIONS_MAX,
        connections_max: CONNECTIONS_MAX,
        tracing: args.trace.is_some(),
    };
    ovid_server::cli::files::fit_limit(settings, configuration.boxes().len())
}

/// Generates the secret from which cryptographic keys are derived. It is independent of the random seed,
/// because the seed appears in the log output.
fn secret() -> anyhow::Result<Secret> {
    Ok(Secret(random_bytes()?.to_vec().into()))
}

/// Returns cryptographically secure random bytes.
pub fn random_bytes() -> anyhow::Result<[u8; 32]> {
    let mut bytes = [0; 32];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| anyhow!("cannot get random bytes for keys from the operating system"))?;
    Ok(bytes)
}

/// Returns a random seed, taken from the source that the standard library uses for hash maps. Callers log it
/// so that a run can be repeated.
pub fn random_seed() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// The length of a control port's token.
const TOKEN_BYTES: RangeInclusive<usize> = 16..=512;
/// The interval between heartbeats, the same as on a lab server. While a link carries other traffic, every
/// second heartbeat is skipped.
const HEARTBEAT: Duration = Duration::from_millis(240);
/// The time without traffic after which a box is suspected to have failed.
const SILENCE_MAX: Duration = Duration::from_millis(800);
/// The maximum length of a message between boxes, or of a command line on the control port. It is large
/// because a configuration with thousands of agents is sent as one line.
const FRAME_BYTES_MAX: usize = 4 << 20;
/// The maximum size of the send queue to one box, in bytes. A link whose queue is full is closed.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The maximum number of connections whose peer has not yet identified itself. If the grid has more boxes
/// than this, the limit is the number of boxes.
const UNIDENTIFIED_MAX: usize = 256;
/// The maximum number of sessions on the control port, including those that are attached to an agent.
const SESSIONS_MAX: usize = 256;
/// The maximum number of connections between agents and other programs.
const CONNECTIONS_MAX: usize = 65_536;
