//! `ovid herd` without a subcommand: runs the local node.

use std::fs;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use ovid_agent::grid::{BoxAddress, hosts};
use ovid_agent::{Registry, private};
use ovid_grid::daemon::{box_address, multicast_interface, own_ip};
use ovid_grid::grid::{RunArgs, run_box};
use ovid_grid::nodes::{address_of, resolve_all};
use ovid_server::config::{Format, read};
use serde_json::json;

use super::{HTTP, HTTP_FALLBACK, key};
use crate::groups::PORT_DEFAULT;
use crate::groups::group::INVITATION_PREFIX;
use crate::groups::names::is_nick;

#[derive(Debug, Args)]
#[command(next_help_heading = "Other nodes")]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command")]
pub(super) struct ServeArgs {
    /// Find other nodes on the local network by multicast
    #[arg(long)]
    lan: bool,
    /// Join through this node, as `host` or `host:port`; can be repeated [default: the nodes from the
    /// previous start, unless that start used --listen or this one uses --listen or --lan]
    #[arg(long, value_name = "HOST")]
    join: Vec<String>,
    /// The address to listen on for other nodes, as `address` or `address:port` [default: 127.0.0.1:7870; all
    /// addresses with --lan, or if --join names another machine]
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<String>,
    /// The address at which other nodes reach this node [default: this host's address on the route to --join,
    /// on the default route, or on a network interface]
    #[arg(long, value_name = "ADDRESS")]
    advertise: Option<IpAddr>,
    /// Has no effect. Refusing it would stop the services of exactly those users who asked for TLS
    #[arg(long, hide = true)]
    require_tls: bool,
    /// Your initial nickname; change it with `/nick` in a client [default: the nickname of your first IRC
    /// client, or your login name]
    #[arg(long, value_name = "NAME", help_heading = "This machine")]
    nick: Option<String>,
    /// Follow this group; can be repeated. Groups that you followed before a restart stay followed
    #[arg(long, value_name = "GROUP", help_heading = "This machine")]
    follow: Vec<String>,
    /// The folder for your groups and their messages [default: ~/.local/share/ovid-herd]
    #[arg(long, value_name = "DIR", help_heading = "This machine")]
    data: Option<PathBuf>,
    /// Your key file, which is created at the first start [default: herd.key in the data folder]
    #[arg(long, value_name = "FILE", help_heading = "This machine")]
    key: Option<PathBuf>,
    /// The port for IRC clients; `none` disables it
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:6667", help_heading = "This machine")]
    irc: Port,
    /// A file with the password for IRC and HTTP clients; without it, only you and root can connect, on
    /// loopback
    #[arg(long, value_name = "FILE", help_heading = "This machine")]
    password: Option<PathBuf>,
    /// The port for the web client and the `ovid herd` subcommands; `none` disables it [default:
    /// 127.0.0.1:8080, or 127.0.0.1:7871 if that is in use]
    #[arg(long, value_name = "ADDRESS", help_heading = "This machine")]
    http: Option<Port>,
    /// Allow --irc, --http and --control outside loopback, for trusted networks; they are not encrypted
    #[arg(long, help_heading = "This machine")]
    plain: bool,
    /// The port for clients of the original Herd, such as 127.0.0.2:8888
    #[arg(long, value_name = "ADDRESS", help_heading = "The original Herd")]
    control: Option<SocketAddr>,
    /// Register this node with a manager of the original Herd, given as `address:port`; can be repeated
    #[arg(long, value_name = "ADDRESS", requires = "control", help_heading = "The original Herd")]
    manager: Vec<SocketAddr>,
    /// Log more to standard error: -v logs events about users, -vv also each message; `RUST_LOG` overrides it
    #[arg(short, long, action = clap::ArgAction::Count, help_heading = "This machine")]
    verbose: u8,
    /// Exit when standard input, a pipe from the parent process, is closed
    #[arg(long, hide = true)]
    die_with_parent: bool,
}

/// The address of a client port, or `None` if the port is disabled.
#[derive(Clone, Copy, Debug)]
struct Port(Option<SocketAddr>);

impl std::str::FromStr for Port {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "none" {
            return Ok(Self(None));
        }
        let port = text.parse().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let address = port.or_else(|_| text.parse());
        address.map(|at| Self(Some(at))).map_err(|_| "expected `address:port`, a port, or `none`".to_owned())
    }
}

/// The name of the node's box, and of the box's folder in the data folder.
pub(super) const BOX_NAME: &str = "herd";

pub(super) fn run(args: &ServeArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    ovid_server::cli::start_log(args.verbose);
    if args.require_tls {
        log::warn!("herd: connections between nodes always use TLS, so you can remove --require-tls");
    }
    let data = match &args.data {
        Some(data) => data.clone(),
        None => default_data()?,
    };
    private::create_folders(&data).with_context(|| format!("data folder {}", data.display()))?;
    let identity = key::find(&args.key.clone().unwrap_or_else(|| data.join("herd.key")), &data)?;
    let join = bootstrap_nodes(args, &data)?;
    let contacts = current_addresses(&join);
    let at = listening(args, &contacts)?;
    let http =
        args.http.unwrap_or_else(|| Port(Some(TcpListener::bind(HTTP).map_or(HTTP_FALLBACK, |_| HTTP))));
    check_ports(args, at)?;
    let advertised = args
        .advertise
        .unwrap_or_else(|| own_ip(at.ip(), contacts.into_iter().filter(|ip| hosts::name_of(*ip).is_none())));
    if args.lan && advertised.is_loopback() {
        bail!("--lan: this machine has no network address yet; set one with --advertise");
    }
    let on = box_address(at);
    let mut attrs = json!({
        "log": "local",
        "identity": identity,
        "nick_default": default_nick(),
        "at": at,
        "advertise": SocketAddr::new(advertised, at.port()),
        "join": join.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "lan": args.lan,
        "lan_interface": if args.lan { multicast_interface(advertised) } else { 0 },
        "follow": args.follow,
    });
    if let Some(control) = args.control {
        (attrs["control"], attrs["managers"]) = (json!(control), json!(args.manager));
    }
    if let Some(nick) = &args.nick {
        attrs["nick"] = json!(nick);
    }
    if let Some(file) = &args.password {
        let password = fs::read_to_string(file).with_context(|| format!("--password {}", file.display()))?;
        attrs["password"] = json!(password.trim_end());
    }
    if args.http.is_none() {
        // Let the agent fall back too, since another program can take the default port between the check
        // above and the agent's start.
        attrs["http_fallback"] = json!(HTTP_FALLBACK);
    }
    for (name, port) in [("irc", args.irc), ("http", http)] {
        if let Port(Some(at)) = port {
            attrs[name] = json!(at);
        }
    }
    let configuration = json!({
        "herd": { "type": "herd", "box": on.to_string(), "attrs": attrs },
        "host": {
            "type": "box",
            "box": on.to_string(),
            "attrs": { "control": false, "name": BOX_NAME, "data": data, "plain": true },
        },
    });
    let configuration = read(&configuration.to_string(), Format::Json, registry).map_err(|findings| {
        let what = |finding: &ovid_server::config::Finding| {
            format!("--{}: {}", finding.field.last().map_or("", String::as_str), finding.what)
        };
        anyhow!("{}", findings.iter().map(what).collect::<Vec<_>>().join("; "))
    })?;
    print_greeting(args, SocketAddr::new(advertised, at.port()), http);
    let mut run = RunArgs::plain(PathBuf::new(), on);
    run.die_with_parent = args.die_with_parent;
    run_box(&run, configuration, registry)
}

/// The nodes to join. A start without network options reuses the previous `--join`. Otherwise the node would
/// listen only on loopback and could not reach the peers that it remembers. A `--join` that comes with
/// `--listen` is not saved, because reusing it alone would make the node listen on addresses that the user
/// had excluded.
fn bootstrap_nodes(args: &ServeArgs, data: &Path) -> anyhow::Result<Vec<BoxAddress>> {
    let file = data.join("join.txt");
    let last = fs::read_to_string(&file).unwrap_or_default();
    if args.join.is_empty() && args.listen.is_none() && !args.lan {
        return Ok(last.lines().filter_map(|line| BoxAddress::read(line).ok()).collect());
    }
    let join: Vec<BoxAddress> = args.join.iter().map(|host| contact(host)).collect::<Result<_, _>>()?;
    let repeated = join.iter().filter(|_| args.listen.is_none()).map(ToString::to_string);
    let text = repeated.collect::<Vec<_>>().join("\n");
    if text != last {
        private::write(&file, &text).with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(join)
}

/// Parses `host` or `host:port`. A name is resolved at each attempt to connect.
fn contact(text: &str) -> anyhow::Result<BoxAddress> {
    let address = hosts::socket_of(text).or_else(|| Some((address_of(text).ok()?, PORT_DEFAULT).into()));
    address.map(BoxAddress::new).with_context(|| format!("--join {text}: expected `host` or `host:port`"))
}

/// The IP addresses that the nodes to join have now. A name that does not resolve keeps its placeholder, and
/// so counts as another machine.
fn current_addresses(join: &[BoxAddress]) -> Vec<IpAddr> {
    let found = resolve_all(&join.iter().map(|contact| contact.ip()).collect());
    join.iter().map(|it| found.get(&it.ip()).and_then(|at| at.first().copied()).unwrap_or(it.ip())).collect()
}

/// The address on which to listen for other nodes. It is on loopback unless an option requires otherwise.
fn listening(args: &ServeArgs, join: &[IpAddr]) -> anyhow::Result<SocketAddr> {
    if let Some(listen) = &args.listen {
        let ip = listen.parse().map(|ip: IpAddr| SocketAddr::new(ip, PORT_DEFAULT));
        return ip
            .or_else(|_| listen.parse())
            .map_err(|_| anyhow!("--listen {listen}: expected `address:port`"));
    }
    let is_open = args.lan || join.iter().any(|ip| !ip.is_loopback());
    let ip = if is_open { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
    Ok((ip, PORT_DEFAULT).into())
}

/// Fails if one of the ports that the node needs is in use, or would carry plaintext without `--plain`.
fn check_ports(args: &ServeArgs, at: SocketAddr) -> anyhow::Result<()> {
    // The box cannot check this. It has `plain` for the distributed hash table, which holds nothing private.
    let mut clients = [args.irc.0, args.http.and_then(|http| http.0), args.control].into_iter().flatten();
    if let Some(at) = clients.find(|at| !args.plain && !at.ip().to_canonical().is_loopback()) {
        bail!(
            "{at} is outside loopback, and messages and passwords are not encrypted there: keep it on \
             loopback behind SSH or a proxy with TLS, or pass --plain if the network is trusted"
        );
    }
    let in_use = |at: SocketAddr, option: &str| format!("{at} cannot be used: choose another {option}");
    TcpListener::bind(at).with_context(|| in_use(at, "--listen"))?;
    UdpSocket::bind(at).with_context(|| in_use(at, "--listen"))?;
    for (port, option) in [(args.irc, "--irc"), (args.http.unwrap_or(Port(None)), "--http")] {
        if let Port(Some(at)) = port {
            TcpListener::bind(at).with_context(|| in_use(at, option))?;
        }
    }
    Ok(())
}

fn default_data() -> anyhow::Result<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let home = || Some(variable("HOME")?.join(".local/share"));
    match variable("XDG_DATA_HOME").or_else(home) {
        Some(folder) => Ok(folder.join("ovid-herd")),
        None => bail!("cannot find the home folder: set the data folder with --data"),
    }
}

/// The login name if it is a valid nickname, and otherwise `somebody`.
fn default_nick() -> String {
    let user = std::env::var("USER").or_else(|_| std::env::var("LOGNAME"));
    user.ok().filter(|user| is_nick(user)).unwrap_or_else(|| "somebody".to_owned())
}

/// Prints how to connect to this node.
///
/// Write errors are ignored, because standard output may be closed.
fn print_greeting(args: &ServeArgs, advertised: SocketAddr, http: Port) {
    let mut out = std::io::stdout().lock();
    if !advertised.ip().is_loopback() {
        let host = if advertised.port() == PORT_DEFAULT {
            advertised.ip().to_string()
        } else {
            advertised.to_string()
        };
        let _ = writeln!(out, "on other machines: ovid herd --join {host}");
    } else if args.join.is_empty() && args.listen.is_none() {
        let _ = writeln!(
            out,
            "only this machine can reach this node; to accept other machines, use --lan or --listen 0.0.0.0"
        );
    }
    if let Port(Some(irc)) = args.irc {
        let _ = writeln!(out, "in an IRC client:  irssi -c {} -p {}", irc.ip(), irc.port());
    }
    if let Port(Some(http)) = http {
        let _ = writeln!(out, "in a browser:      http://{http}/");
    }
    for name in args.follow.iter().filter(|name| !name.starts_with(INVITATION_PREFIX)) {
        let _ =
            writeln!(out, "{name} is public, unless this node already knows a private group of that name");
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: ServeArgs,
    }

    #[test]
    fn a_start_without_options_listens_and_joins_like_the_last_join() {
        let data = tempfile::tempdir().expect("a folder");
        let start = |options: &str| {
            let Command { args } =
                Command::parse_from(["herd"].into_iter().chain(options.split_whitespace()));
            let join = bootstrap_nodes(&args, data.path()).expect("valid addresses");
            let at = listening(&args, &join.iter().map(|it| it.ip()).collect::<Vec<_>>()).expect("valid");
            format!("{at} [{}]", join.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
        };
        assert_eq!(start(""), "127.0.0.1:7870 []");
        for other in ["--listen 127.0.0.1", "--lan", "--join 192.0.2.1 --listen 192.0.2.2"] {
            for options in ["--join 192.0.2.1 --join [2001:db8::1]:9", "", ""] {
                assert_eq!(start(options), "0.0.0.0:7870 [192.0.2.1:7870, [2001:db8::1]:9]");
            }
            start(other);
            assert_eq!(start(""), "127.0.0.1:7870 []", "after {other}");
        }
        for options in ["--join Hub.example --join hub.example:9 --join ::2", ""] {
            assert_eq!(start(options), "0.0.0.0:7870 [hub.example:7870, hub.example:9, [::2]:7870]");
        }
    }
}
