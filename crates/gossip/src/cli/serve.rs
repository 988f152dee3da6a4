//! `ovid gossip serve`: runs the gossip daemon on this host.

mod overlays;

use std::fs;
use std::io::{IsTerminal as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use ovid_agent::Registry;
use ovid_agent::grid::BoxAddress;
use ovid_grid::daemon::{box_address, own_ip};
use ovid_grid::grid::{RunArgs, run_box};
use ovid_server::config::{Format, read};
use serde_json::{Value, json};

use self::overlays::{FoundKey, OverlayOptions, Wire, check, find_keys, store_keys};
use super::services::read_services;
use super::{HTTP, HTTP_CONSUL};
use crate::daemon::check_overlay_name;
use crate::daemon::model::Command;

#[derive(Clone, Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command")]
#[command(next_help_heading = "Cluster")]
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
    /// The UDP and TCP port for gossip between members
    #[arg(long, value_name = "PORT", default_value_t = 7946)]
    port: u16,
    /// The address to listen on for other members
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0")]
    bind: IpAddr,
    /// The address that other members use to reach this one [default: this host's address on the route to
    /// --join, on the default route, or on a network interface]
    #[arg(long, value_name = "ADDRESS")]
    advertise: Option<IpAddr>,
    /// The name of the cluster, which Consul clients see as the datacenter
    #[arg(long, value_name = "NAME", default_value = "default", value_parser = overlay_name)]
    overlay: String,
    /// The protocol between members: with `gossiperl`, gossiperl daemons can join and --key is their
    /// symmetric key
    #[arg(long, value_name = "PROTOCOL", value_enum, default_value_t)]
    wire: Wire,
    /// The secret with which gossiperl daemons authenticate each other [default: gossiperl's default]
    #[arg(long, value_name = "TEXT")]
    secret: Option<String>,
    /// Also join another cluster, with its own port and key; can be repeated. Optional settings: join=HOST,
    /// key=KEY, lan, wire=gossiperl, secret=TEXT
    #[arg(long, value_name = "NAME,port=PORT[,...]")]
    also: Vec<OverlayOptions>,
    /// This member's rack; members of a rack probe each other and send little traffic to other racks
    #[arg(long, value_name = "NAME", default_value = "")]
    rack: String,
    /// A tag that other members can see; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = tag)]
    tag: Vec<(String, String)>,
    /// Run a command on events, as Serf does, for example `member-join,member-failed=notify.sh`; can be
    /// repeated
    #[arg(long, value_name = "[TYPE=]COMMAND", help_heading = "This host")]
    event_handler: Vec<String>,
    /// This host's services and checks: a JSON file in Consul's format, or a folder of such files; can be
    /// repeated
    #[arg(long, value_name = "PATH", help_heading = "This host")]
    services: Vec<PathBuf>,
    /// The folder for persistent state
    #[arg(long, value_name = "DIR", default_value = "ovid-data", help_heading = "This host")]
    data: PathBuf,
    /// Log more to standard error: -v membership changes, -vv also suspicions; `RUST_LOG` overrides this
    #[arg(short, long, action = clap::ArgAction::Count, help_heading = "This host")]
    verbose: u8,
    /// An HTTP address for the web page, `ovid gossip` commands and Consul clients; can be repeated [default:
    /// 127.0.0.1:8500, and 127.0.0.1:8080 if it is free]
    #[arg(long, value_name = "ADDRESS", help_heading = "Clients")]
    http: Vec<SocketAddr>,
    /// An address like --http that uses TLS even on loopback, as gossiperl's clients expect; can be repeated
    #[arg(long, value_name = "ADDRESS", requires = "tls_certificate", help_heading = "Clients")]
    https: Vec<SocketAddr>,
    /// The DNS address (UDP and TCP)
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8600", help_heading = "Clients")]
    dns: SocketAddr,
    /// The DNS domain for service lookups: `NAME.service.DOMAIN`
    #[arg(long, value_name = "DOMAIN", default_value = "ovid", help_heading = "Clients")]
    domain: String,
    /// The token that clients on other hosts need to make changes
    #[arg(
        long,
        value_name = "TOKEN",
        env = "OVID_GOSSIP_TOKEN",
        hide_env_values = true,
        help_heading = "Clients"
    )]
    token: Option<String>,
    /// Serve TLS with this certificate on --https and on non-loopback --http addresses; requires --tls-key
    #[arg(long, value_name = "FILE", requires = "tls_key", help_heading = "Clients")]
    tls_certificate: Option<PathBuf>,
    /// The certificate's private key
    #[arg(long, value_name = "FILE", requires = "tls_certificate", help_heading = "Clients")]
    tls_key: Option<PathBuf>,
    /// The certificate of the issuing CA [default: the certificate itself]
    #[arg(long, value_name = "FILE", requires = "tls_certificate", help_heading = "Clients")]
    tls_authority: Option<PathBuf>,
    /// Allow unencrypted HTTP on non-loopback addresses
    #[arg(long, help_heading = "Clients")]
    plain: bool,
    /// The credentials for adding overlays through gossiperl's REST API
    #[arg(long, value_name = "NAME:PASSWORD", value_parser = user, help_heading = "Clients")]
    rest_user: Option<(String, String)>,
    /// The credentials for listing all tokens of gossiperl's REST API
    #[arg(long, value_name = "NAME:PASSWORD", value_parser = user, help_heading = "Clients")]
    superuser: Option<(String, String)>,
    /// Let clients register checks that run commands on this host
    #[arg(long, help_heading = "Clients")]
    remote_scripts: bool,
    /// Exit when standard input, a pipe from the parent process, is closed
    #[arg(long, hide = true)]
    die_with_parent: bool,
}

fn tag(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn overlay_name(text: &str) -> Result<String, String> {
    check_overlay_name(text).map(|()| text.to_owned())
}

fn user(text: &str) -> Result<(String, String), String> {
    let (name, password) = text.split_once(':').ok_or("expected NAME:PASSWORD")?;
    Ok((name.to_owned(), password.to_owned()))
}

pub(super) fn run(args: &ServeArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    ovid_server::cli::start_log(args.verbose);
    // The folder contains keys, so only its owner may access it.
    let folder = fs::DirBuilder::new().recursive(true).mode(0o700).create(&args.data);
    folder.with_context(|| format!("data folder {}", args.data.display()))?;
    let overlays = args.overlays();
    check(&overlays)?;
    if overlays.iter().all(|overlay| overlay.wire == Wire::Gossiperl)
        && !(args.services.is_empty() && args.tag.is_empty())
    {
        bail!("--services and --tag require ovid's own protocol: gossiperl supports neither");
    }
    check_ports(args, &overlays)?;
    let args = &args.with_default_http();
    let keys = find_keys(&overlays, &args.data)?;
    let advertised =
        |overlay: &OverlayOptions| args.advertise.unwrap_or_else(|| own_ip(args.bind, overlay.contact_ips()));
    let advertised: &[IpAddr] = &overlays.iter().map(advertised).collect::<Vec<_>>();
    let on = box_address((args.bind, args.port).into());
    let json = configuration(args, (&overlays, &keys), advertised, on)?;
    let configuration = read(&json.to_string(), Format::Json, registry).map_err(|findings| {
        // Omit line numbers, because they refer to the generated configuration, which the user never sees.
        let what: Vec<String> = findings
            .iter()
            .map(|finding| format!("{}: {}", finding.field.last().map_or("", String::as_str), finding.what))
            .collect();
        anyhow!("{}", what.join("; "))
    })?;
    store_keys(&keys)?;
    print_next_steps(args, (&overlays, &keys), advertised);
    let mut run = RunArgs::plain(PathBuf::new(), on);
    run.die_with_parent = args.die_with_parent;
    run_box(&run, configuration, registry)
}

impl ServeArgs {
    /// Returns these arguments, with the default HTTP addresses added if `--http` was not given.
    fn with_default_http(&self) -> Self {
        let mut args = self.clone();
        if args.http.is_empty() {
            args.http.extend(TcpListener::bind(HTTP).is_ok().then_some(HTTP));
            args.http.push(HTTP_CONSUL);
            args.http.retain(|at| self.https.iter().all(|https| https.port() != at.port()));
        }
        args
    }

    /// All clusters: first the one configured by the top-level flags, then those from `--also`.
    fn overlays(&self) -> Vec<OverlayOptions> {
        let first = OverlayOptions {
            name: self.overlay.clone(),
            port: self.port,
            join: self.join.clone(),
            key: self.key.clone(),
            wire: self.wire,
            secret: self.secret.clone(),
            lan: self.lan,
        };
        [first].into_iter().chain(self.also.iter().cloned()).collect()
    }
}

fn configuration(
    args: &ServeArgs,
    (overlays, keys): (&[OverlayOptions], &[FoundKey]),
    advertised: &[IpAddr],
    on: BoxAddress,
) -> anyhow::Result<Value> {
    let name = args
        .name
        .clone()
        .unwrap_or_else(|| rustix::system::uname().nodename().to_str().unwrap_or("unnamed").to_owned());
    // Whether the advertised address follows the host's address when that changes.
    let moves = args.advertise.is_none() && args.bind.is_unspecified();
    let overlay = |((overlay, key), advertised): ((&OverlayOptions, &FoundKey), &IpAddr)| {
        let at = |ip| SocketAddr::new(ip, overlay.port);
        overlay.to_json(&key.text, at(args.bind), at(*advertised), moves)
    };
    let overlays: Vec<Value> = overlays.iter().zip(keys).zip(advertised).map(overlay).collect();
    let tags: serde_json::Map<String, Value> =
        args.tag.iter().map(|(name, value)| (name.clone(), value.as_str().into())).collect();
    let (services, checks) = registered(args)?;
    let mut attrs = json!({
        "log": "local",
        "name": name,
        "rack": args.rack,
        "tags": tags,
        "http": args.http,
        "https": args.https,
        "tls": args.tls_certificate.is_some(),
        "plain": args.plain,
        "dns": args.dns,
        "domain": args.domain,
        "handlers": args.event_handler,
        "remote_scripts": args.remote_scripts,
        "services": services,
        "checks": checks,
        "overlays": overlays,
    });
    for (name, user) in [("rest_user", &args.rest_user), ("superuser", &args.superuser)] {
        if let Some((user, password)) = user {
            attrs[name] = json!({ "name": user, "password": password });
        }
    }
    if let Some(token) = &args.token {
        attrs["token"] = token.as_str().into();
    }
    let mut settings = json!({ "control": false, "name": "gossip", "data": args.data, "plain": true });
    if let (Some(certificate), Some(key)) = (&args.tls_certificate, &args.tls_key) {
        // A box needs an authority, but the daemon's clients present no certificates to verify with it.
        let authority = args.tls_authority.as_ref().unwrap_or(certificate);
        settings["tls"] = json!({ "certificate": certificate, "key": key, "authority": authority });
    }
    Ok(json!({
        "gossip": { "type": "gossip", "box": on.to_string(), "attrs": attrs },
        "host": { "type": "box", "box": on.to_string(), "attrs": settings },
    }))
}

/// Reads all service files. Returns the services with their checks, and the host-level checks.
fn registered(args: &ServeArgs) -> anyhow::Result<(Vec<Value>, Vec<Value>)> {
    let (mut services, mut host_checks) = (Vec::new(), Vec::new());
    for path in &args.services {
        for command in read_services(path)? {
            match command {
                Command::Register { service, checks, .. } => services.push(json!([service, checks])),
                Command::RegisterCheck { check } => host_checks.push(json!(check)),
                _ => {}
            }
        }
    }
    Ok((services, host_checks))
}

/// Fails early if a port is in use. Without this check the daemon would keep running and wait for the port to
/// become free.
fn check_ports(args: &ServeArgs, overlays: &[OverlayOptions]) -> anyhow::Result<()> {
    let in_use = |at: SocketAddr, option: &str| format!("{at} cannot be used: choose another {option}");
    for at in if args.http.is_empty() { &[HTTP_CONSUL] } else { &args.http[..] } {
        TcpListener::bind(at).with_context(|| in_use(*at, "--http"))?;
    }
    for at in &args.https {
        if args.http.contains(at) {
            bail!("{at} is given for both --http and --https");
        }
        TcpListener::bind(at).with_context(|| in_use(*at, "--https"))?;
    }
    TcpListener::bind(args.dns).with_context(|| in_use(args.dns, "--dns"))?;
    UdpSocket::bind(args.dns).with_context(|| in_use(args.dns, "--dns"))?;
    for (index, overlay) in overlays.iter().enumerate() {
        let at = SocketAddr::new(args.bind, overlay.port);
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
fn print_next_steps(
    args: &ServeArgs,
    (overlays, keys): (&[OverlayOptions], &[FoundKey]),
    advertised: &[IpAddr],
) {
    let mut out = std::io::stdout().lock();
    let is_terminal = out.is_terminal();
    let options = overlays.iter().zip(keys).enumerate().map(|(index, (overlay, key))| {
        // Print a key that is not new only if standard output is a terminal. Otherwise it may end up in a
        // service manager's logs.
        let is_shown = (key.is_new || is_terminal) && is_shell_safe(&key.text);
        let text = if is_shown { key.text.clone() } else { format!("$(cat {})", key.file.display()) };
        overlay.join_line(SocketAddr::new(advertised[index], overlay.port), &text, index == 0)
    });
    let options: Vec<String> = options.collect();
    let _ = writeln!(out, "on the next host: ovid gossip serve {}", options.join(" "));
    if let Some(http) = args.http.first() {
        let is_encrypted = args.tls_certificate.is_some() && !http.ip().is_loopback();
        let scheme = if is_encrypted { "https" } else { "http" };
        let what = if overlays.len() == 1 { "this cluster" } else { "these clusters" };
        let _ = writeln!(out, "web page for {what}: {scheme}://{http}/");
    }
}

/// Whether the text can be pasted into a shell without quoting.
fn is_shell_safe(text: &str) -> bool {
    text.chars().all(|character| character.is_ascii_alphanumeric() || "+/=-_.:".contains(character))
}
