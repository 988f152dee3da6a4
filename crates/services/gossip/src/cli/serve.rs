//! `ovid gossip serve`: runs the gossip daemon on this host.

mod command_line;
mod loader;
mod options;
mod overlays;

use std::io::{IsTerminal as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use ovid_agent::grid::BoxAddress;
use ovid_agent::{Registry, private};
use ovid_grid::daemon::{box_address, own_ip};
use ovid_grid::grid::{RunArgs, run_box};
use ovid_server::config::{Format, read};
use serde_json::{Value, json};
use signal_hook::consts::SIGHUP;
use signal_hook::iterator::Signals;

use self::options::{Advertised, Options, TlsFiles, advertised};
use self::overlays::{FoundKey, OverlayOptions, Wire, check, find_keys, store_keys};
use super::services::{print_warnings, read_files};
use super::tags::tag;
use crate::daemon::VOTER;
use crate::daemon::check_overlay_name;
use crate::daemon::files::Configured;
use crate::daemon::files::agent::VOTERS_MAX;
use crate::daemon::model::HostSpec;
use crate::daemon::quorum::voter::{DAEMON, Voter};

#[derive(Clone, Debug, Default, Args)]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command")]
pub struct ServeArgs {
    /// This member's name, which must be unique in the cluster [default: the host name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Join through this member, given as `host` or `host:port`, retrying until it responds; can be repeated
    #[arg(long, value_name = "HOST")]
    join: Vec<String>,
    /// Discover members on the local network by multicast; they all need the same --key
    #[arg(long)]
    lan: bool,
    /// The cluster's encryption key, or a file containing it [default: the previous run's key; the first
    /// member generates one]
    #[arg(long, value_name = "KEY", env = "OVID_GOSSIP_KEY", hide_env_values = true)]
    key: Option<String>,
    /// Be one of this many voters, which replicate the cluster's keys, sessions and locks; use 3 or 5, or 1
    /// for a single host
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=i64::from(VOTERS_MAX)))]
    voters: Option<u8>,
    /// A tag that other members can see; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = tag)]
    tag: Vec<(String, String)>,
    /// The folder for persistent state [default: ovid-data]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Like --services, but with Consul's defaults: the datacenter dc1, the domain consul and the gossip port
    /// 8301; can be repeated
    #[arg(long, alias = "config-file", value_name = "PATH")]
    config_dir: Vec<PathBuf>,
    /// An HTTP address for the web page, `ovid gossip` commands and Consul clients; can be repeated [default:
    /// 127.0.0.1:8500, and 127.0.0.1:8080 if it is free]
    #[arg(long, value_name = "ADDRESS")]
    http: Vec<SocketAddr>,
    /// The DNS address (UDP and TCP) [default: 127.0.0.1:8600]
    #[arg(long, value_name = "ADDRESS")]
    dns: Option<SocketAddr>,
    /// The token with which other users and hosts can do more than read the catalog
    #[arg(long, value_name = "TOKEN", env = "OVID_GOSSIP_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Log more to standard error: -v membership changes, -vv also suspicions; `RUST_LOG` overrides this
    #[arg(short, long, action = clap::ArgAction::Count)]
    verbose: u8,
    /// The UDP and TCP port for gossip between members [default: 7946]
    #[arg(long, value_name = "PORT", help_heading = "Cluster")]
    port: Option<u16>,
    /// The address to listen on for other members [default: 0.0.0.0]
    #[arg(long, value_name = "ADDRESS", help_heading = "Cluster")]
    bind: Option<IpAddr>,
    /// The address that other members use to reach this one, with a port if that differs from --port
    /// [default: this host's address on the route to --join, on the default route, or on a network interface]
    #[arg(long, value_name = "ADDRESS", value_parser = advertised)]
    #[arg(help_heading = "Cluster")]
    advertise: Option<Advertised>,
    /// This member's rack; members of a rack probe each other and send little traffic to other racks
    #[arg(long, value_name = "NAME", default_value = "")]
    #[arg(help_heading = "Cluster")]
    rack: String,
    /// Whether SIGTERM and SIGINT make this member leave the cluster, which ends its sessions [default: false
    /// with --voters, otherwise true]
    #[arg(long, value_name = "BOOL", help_heading = "Cluster")]
    leave_on_terminate: Option<bool>,
    /// The name of the cluster, which Consul clients see as the datacenter [default: default]
    #[arg(long, value_name = "NAME", value_parser = overlay_name)]
    #[arg(help_heading = "Cluster")]
    overlay: Option<String>,
    /// Also join another cluster, with its own port and key; can be repeated. Optional settings: join=HOST,
    /// key=KEY, lan, wire=gossiperl, secret=TEXT
    #[arg(long, value_name = "NAME,port=PORT[,...]")]
    #[arg(help_heading = "Cluster")]
    also: Vec<OverlayOptions>,
    /// The protocol between members: with `gossiperl`, gossiperl daemons can join and --key is their
    /// symmetric key
    #[arg(long, value_name = "PROTOCOL", value_enum, default_value_t)]
    #[arg(help_heading = "Cluster")]
    wire: Wire,
    /// The secret with which gossiperl daemons authenticate each other [default: gossiperl's default]
    #[arg(long, value_name = "TEXT", help_heading = "Cluster")]
    secret: Option<String>,
    /// Run a command on events, as Serf does, for example `member-join,member-failed=notify.sh`; can be
    /// repeated
    #[arg(long, value_name = "[TYPE=]COMMAND")]
    #[arg(help_heading = "This host")]
    event_handler: Vec<String>,
    /// This host's services, checks and settings: an HCL or JSON file in Consul's format, or a folder of such
    /// files; flags override the settings, and SIGHUP reloads the files; can be repeated
    #[arg(long, value_name = "PATH", help_heading = "This host")]
    services: Vec<PathBuf>,
    /// An address like --http that uses TLS even on loopback, as gossiperl's clients expect; can be repeated
    #[arg(long, value_name = "ADDRESS", requires = "tls_certificate")]
    #[arg(help_heading = "Clients")]
    https: Vec<SocketAddr>,
    /// The DNS domain for service lookups: `NAME.service.DOMAIN` [default: ovid]
    #[arg(long, value_name = "DOMAIN", help_heading = "Clients")]
    domain: Option<String>,
    /// Let every client read keys and make changes without a token, as Consul does; with --token, only at
    /// loopback addresses
    #[arg(long, help_heading = "Clients")]
    admit_all: bool,
    /// Accept requests for this host name on loopback, and from pages of this site, such as
    /// `http://consul:8500`; can be repeated
    #[arg(long, value_name = "URL", help_heading = "Clients")]
    origin: Vec<String>,
    /// Serve TLS with this certificate on --https and on non-loopback --http addresses; requires --tls-key
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    #[arg(help_heading = "Clients")]
    tls_certificate: Option<PathBuf>,
    /// The certificate's private key
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    #[arg(help_heading = "Clients")]
    tls_key: Option<PathBuf>,
    /// The certificate of the issuing CA [default: the certificate itself]
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    #[arg(help_heading = "Clients")]
    tls_authority: Option<PathBuf>,
    /// Allow unencrypted HTTP on non-loopback addresses
    #[arg(long, help_heading = "Clients")]
    plain: bool,
    /// The credentials for adding overlays through gossiperl's REST API
    #[arg(long, value_name = "NAME:PASSWORD", value_parser = user)]
    #[arg(help_heading = "Clients")]
    rest_user: Option<(String, String)>,
    /// The credentials for listing all tokens of gossiperl's REST API
    #[arg(long, value_name = "NAME:PASSWORD", value_parser = user)]
    #[arg(help_heading = "Clients")]
    superuser: Option<(String, String)>,
    /// Let this user, root and clients with a token register checks that run commands on this host
    #[arg(long, help_heading = "Clients")]
    remote_scripts: bool,
    /// Exit when standard input, a pipe from the parent process, is closed
    #[arg(long, hide = true)]
    die_with_parent: bool,
    /// Open the control port, on which `ovid chaos` asks for the state of the disk
    #[arg(long, hide = true)]
    control: Option<SocketAddr>,
}

fn overlay_name(text: &str) -> Result<String, String> {
    check_overlay_name(text).map(|()| text.to_owned())
}

fn user(text: &str) -> Result<(String, String), String> {
    let (name, password) = text.split_once(':').ok_or("expected NAME:PASSWORD")?;
    Ok((name.to_owned(), password.to_owned()))
}

pub(super) fn run(args: &ServeArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    // Install the handler first, so that SIGHUP during startup neither kills the daemon nor gets lost.
    let hangups = Signals::new([SIGHUP]).context("cannot handle SIGHUP")?;
    command_line::hide_secrets();
    let mut configured = args.read_files()?;
    let options = &Options::of(args, &mut configured)?;
    let Configured { host, settings, restrictions, mut warnings } = configured;
    if options.voters.is_none() && options.data.join("gossip/voter.store").exists() {
        let warning = "this daemon has run with --voters before, and does not vote without it: add the flag, \
                       unless the daemon has been removed from the voters";
        warnings.push(warning.to_owned());
    }
    print_warnings(&warnings);
    ovid_server::cli::start_log(options.verbose);
    private::create_folders(&options.data)
        .with_context(|| format!("data folder {}", options.data.display()))?;
    check(&options.overlays)?;
    if options.overlays.iter().all(|overlay| overlay.wire == Wire::Gossiperl)
        && !(args.services.is_empty() && args.config_dir.is_empty() && args.tag.is_empty())
    {
        bail!("--services and --tag require ovid's own protocol: gossiperl supports neither");
    }
    if options.voters.is_some() && options.overlays[0].wire == Wire::Gossiperl {
        bail!("--voters requires ovid's own protocol");
    }
    check_ports(options)?;
    let keys = find_keys(&options.overlays, &options.data)?;
    let advertised = |(index, overlay): (usize, &OverlayOptions)| match options.advertise {
        Some(Advertised { ip, port }) => {
            SocketAddr::new(ip, port.filter(|_| index == 0).unwrap_or(overlay.port))
        }
        None => SocketAddr::new(own_ip(options.bind, overlay.contact_ips()), overlay.port),
    };
    let advertised: &[SocketAddr] = &options.overlays.iter().enumerate().map(advertised).collect::<Vec<_>>();
    let on = box_address((options.bind, options.overlays[0].port).into());
    let mut json = configuration((args, options), &host, (&keys, advertised), on);
    let loader =
        loader::start(args.clone(), settings, hangups).context("cannot set up configuration reloading")?;
    json["gossip"]["attrs"]["restrictions"] = json!(restrictions);
    json["gossip"]["attrs"]["loader"] = json!(loader);
    let mut registry = registry.clone();
    if let Some(voters) = options.voters {
        registry = registry.with::<Voter>(VOTER);
        add_voter(&mut json, voters);
    }
    let registry = &registry;
    let configuration = read(&json.to_string(), Format::Json, registry).map_err(|findings| {
        // Omit line numbers, because they refer to the generated configuration, which the user never sees.
        let what: Vec<String> = findings
            .iter()
            .map(|finding| format!("{}: {}", finding.field.last().map_or("", String::as_str), finding.what))
            .collect();
        anyhow!("{}", what.join("; "))
    })?;
    store_keys(&keys)?;
    print_next_steps(options, &keys, advertised);
    let mut run = RunArgs::plain(PathBuf::new(), on);
    run.die_with_parent = args.die_with_parent;
    run_box(&run, configuration, registry)
}

/// Reads the files as `ovid gossip serve --config-dir` does if it has no other flags.
pub(super) fn validate(paths: &[PathBuf]) -> anyhow::Result<Configured> {
    let args = ServeArgs { config_dir: paths.to_vec(), ..ServeArgs::default() };
    let mut configured = args.read_files()?;
    let first = &Options::of(&args, &mut configured)?.overlays[0];
    if first.key.is_none() && !first.join.is_empty() {
        let warning = "encrypt is missing: gossip is always encrypted, so set it or pass --key to join";
        configured.warnings.push(warning.to_owned());
    }
    Ok(configured)
}

impl ServeArgs {
    /// Reads the configuration files, and adds the tags from the command line.
    fn read_files(&self) -> anyhow::Result<Configured> {
        let paths = [&self.config_dir[..], &self.services].concat();
        let mut configured = read_files(&paths, !self.config_dir.is_empty())?;
        configured.host.tags.extend(self.tag.iter().cloned());
        Ok(configured)
    }
}

fn configuration(
    (args, options): (&ServeArgs, &Options),
    host: &HostSpec,
    (keys, advertised): (&[FoundKey], &[SocketAddr]),
    on: BoxAddress,
) -> Value {
    let name = options
        .name
        .clone()
        .unwrap_or_else(|| rustix::system::uname().nodename().to_str().unwrap_or("unnamed").to_owned());
    // Whether the advertised address follows the host's address when that changes.
    let moves = options.advertise.is_none() && options.bind.is_unspecified();
    let overlay = |((overlay, key), advertised): ((&OverlayOptions, &FoundKey), &SocketAddr)| {
        overlay.to_json(&key.text, SocketAddr::new(options.bind, overlay.port), *advertised, moves)
    };
    let overlays: Vec<Value> = options.overlays.iter().zip(keys).zip(advertised).map(overlay).collect();
    let mut attrs = json!({
        "log": "local",
        "name": name,
        "rack": args.rack,
        "tags": host.tags,
        "http": options.http,
        "https": options.https,
        "tls": options.tls.is_some(),
        "plain": args.plain,
        "admit_all": args.admit_all,
        "origins": args.origin,
        "domain": options.domain,
        "handlers": args.event_handler,
        "remote_scripts": options.remote_scripts,
        "services": host.services,
        "checks": host.checks,
        "overlays": overlays,
    });
    if let Some(leaves) = options.leave_on_terminate {
        attrs["leave_on_terminate"] = leaves.into();
    }
    if let Some(dns) = options.dns {
        attrs["dns"] = json!(dns);
    }
    for (name, user) in [("rest_user", &args.rest_user), ("superuser", &args.superuser)] {
        if let Some((user, password)) = user {
            attrs[name] = json!({ "name": user, "password": password });
        }
    }
    if let Some(token) = &args.token {
        attrs["token"] = token.as_str().into();
    }
    let mut settings = json!({ "control": false, "name": "gossip", "data": options.data, "plain": true });
    if let Some(control) = args.control {
        settings["control"] = json!(control);
    }
    if let Some(TlsFiles { certificate, key, authority }) = &options.tls {
        // The server's TLS settings require a CA certificate, although the daemon's clients present no
        // certificates to verify against it.
        let authority = authority.as_ref().unwrap_or(certificate);
        settings["tls"] = json!({ "certificate": certificate, "key": key, "authority": authority });
    }
    json!({
        "gossip": { "type": "gossip", "box": on.to_string(), "attrs": attrs },
        "host": { "type": "box", "box": on.to_string(), "attrs": settings },
    })
}

/// Adds the voter to the daemon's configuration.
fn add_voter(json: &mut Value, voters: u8) {
    let daemon = &mut json["gossip"];
    daemon["attrs"]["voters"] = voters.into();
    daemon["routes"] = json!({ VOTER: { VOTER: 1 } });
    let attrs = json!({ "log": "own", "name": daemon["attrs"]["name"], "voters": voters });
    json[VOTER] =
        json!({ "type": VOTER, "box": daemon["box"], "attrs": attrs, "routes": { DAEMON: { "gossip": 1 } } });
}

/// Fails early if a port is in use. Without this check the daemon would keep running and wait for the port to
/// become free.
fn check_ports(options: &Options) -> anyhow::Result<()> {
    let in_use = |at: SocketAddr, option: &str| format!("{at} cannot be used: choose another {option}");
    for at in &options.http {
        TcpListener::bind(at).with_context(|| in_use(*at, "--http"))?;
    }
    for at in &options.https {
        if options.http.contains(at) {
            bail!("{at} is given for both --http and --https");
        }
        TcpListener::bind(at).with_context(|| in_use(*at, "--https"))?;
    }
    if let Some(at) = options.dns {
        TcpListener::bind(at).with_context(|| in_use(at, "--dns"))?;
        UdpSocket::bind(at).with_context(|| in_use(at, "--dns"))?;
    }
    for (index, overlay) in options.overlays.iter().enumerate() {
        let at = SocketAddr::new(options.bind, overlay.port);
        let option = if index == 0 { "--port or --bind" } else { "port for this cluster, or another --bind" };
        if overlay.wire == Wire::Ovid {
            TcpListener::bind(at).with_context(|| in_use(at, option))?;
        }
        UdpSocket::bind(at).with_context(|| in_use(at, option))?;
    }
    Ok(())
}

/// Prints the URL of the web page, and the command with which another host can join.
///
/// Write errors are ignored because standard output may be closed.
fn print_next_steps(options: &Options, keys: &[FoundKey], advertised: &[SocketAddr]) {
    let Options { overlays, http, tls, .. } = options;
    let mut out = std::io::stdout().lock();
    let is_terminal = out.is_terminal();
    let options = overlays.iter().zip(keys).enumerate().map(|(index, (overlay, key))| {
        // Unless standard output is a terminal, it may be a service manager's log.
        let is_shown = is_terminal && is_shell_safe(&key.text);
        let text = if is_shown { key.text.clone() } else { format!("$(cat {})", key.file.display()) };
        overlay.join_line(advertised[index], &text, index == 0)
    });
    let options: Vec<String> = options.collect();
    let _ = writeln!(out, "on the next host: ovid gossip serve {}", options.join(" "));
    if let Some(http) = http.first() {
        let is_encrypted = tls.is_some() && !http.ip().is_loopback();
        let scheme = if is_encrypted { "https" } else { "http" };
        let what = if overlays.len() == 1 { "this cluster" } else { "these clusters" };
        let _ = writeln!(out, "web page for {what}: {scheme}://{http}/");
    }
}

/// Whether the text can be pasted into a shell without quoting.
fn is_shell_safe(text: &str) -> bool {
    text.chars().all(|character| character.is_ascii_alphanumeric() || "+/=-_.:".contains(character))
}
