//! `ovid chat demo`: a demonstration with two clusters, five servers and two users.

use std::fs::File;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use data_encoding::HEXLOWER;
use ovid_agent::private;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::printable;
use ovid_grid::grid::{random_bytes, random_seed};
use ovid_server::reactor::Trust;
use ovid_testbed::bench::groups::{self, Folder, Group};
use serde_json::{Value, json};

use crate::blocking::{BlockingClient, ClientEvent, ClientOptions, Recipient};
use crate::proto::Message;
use crate::proto::message::Type;
use crate::service::AccountSettings;

#[derive(Debug, Args)]
pub struct DemoArgs {
    /// The first of 18 consecutive ports, which are used for links between servers, for clients and for
    /// discovery (UDP)
    #[arg(long, default_value_t = 4700, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..=55_000))]
    base_port: u16,
    /// Keep configuration, logs and data in this folder [default: a temporary folder, removed on exit]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Encrypt all connections with TLS, with certificates created for the demonstration
    #[arg(long)]
    tls: bool,
    /// Exit once both users have received a message
    #[arg(long)]
    once: bool,
}

/// A cluster of the demonstration.
struct Cluster {
    tag: &'static str,
    /// The ids of its servers.
    servers: std::ops::Range<u16>,
}

const CLUSTERS: [Cluster; 2] =
    [Cluster { tag: "east", servers: 0..3 }, Cluster { tag: "west", servers: 3..5 }];
const USERS: [&str; 2] = ["alice", "bob"];
const PASSWORD: &str = "open sesame";

pub(super) fn run(args: &DemoArgs) -> anyhow::Result<ExitCode> {
    groups::end_on_signals()?;
    ports_are_free(args.base_port)?;
    let end = demonstrate(args);
    while groups::is_ending() {
        // A signal has started the shutdown, so any error in `end` is only a consequence of it. Wait here:
        // the process exits with the signal's status once all servers have stopped.
        thread::park();
    }
    end
}

/// Checks that all ports are free before anything is started.
fn ports_are_free(base_port: u16) -> anyhow::Result<()> {
    for cluster in &CLUSTERS {
        // The control port of a server is 10,000 above its internal port.
        let internal =
            cluster.servers.clone().flat_map(|number| [0, 10_000].map(|above| base_port + number + above));
        let clients = cluster.servers.clone().map(|number| client_at(base_port, number).port());
        let stream =
            internal.chain(clients).map(|port| (port, TcpListener::bind((Ipv4Addr::LOCALHOST, port)).err()));
        let datagrams = discovery_port(base_port, cluster);
        let datagram = (datagrams, UdpSocket::bind((Ipv4Addr::LOCALHOST, datagrams)).err());
        for (port, error) in stream.chain([datagram]) {
            if let Some(error) = error {
                bail!("port {port} is not available ({error}): choose others with --base-port");
            }
        }
    }
    Ok(())
}

fn demonstrate(args: &DemoArgs) -> anyhow::Result<ExitCode> {
    let scratch = match &args.dir {
        Some(_) => None,
        None => Some(Folder::create_in(&std::env::temp_dir(), "ovid-chat")?),
    };
    let folder = args
        .dir
        .as_deref()
        .or(scratch.as_ref().map(Folder::path))
        .context("there is no folder for the demonstration")?;
    private::create_folders(folder)
        .with_context(|| format!("cannot create the folder {}", folder.display()))?;
    let authority = folder.join("tls/authority.pem");
    if args.tls {
        ovid_grid::cert::create_for_this_machine(&folder.join("tls"))?;
    }
    let trust = args.tls.then(|| Trust::load(&authority)).transpose()?;
    let servers = start(args, folder)?;
    say(&format!("five servers run in two clusters, east and west; their logs are in {}", folder.display()))?;
    let mut clients = Vec::new();
    for (name, cluster) in USERS.into_iter().zip(&CLUSTERS) {
        let (client, at) = log_in(args.base_port, cluster, name, trust.as_ref(), &servers)?;
        // A guest's log-in is retried until the clusters have found each other, whereas a message to an
        // unknown name would be refused.
        for other in CLUSTERS.iter().filter(|other| other.tag != cluster.tag) {
            log_in(args.base_port, other, name, trust.as_ref(), &servers)?;
        }
        say(&format!("{name} is registered in {}, and logged in to its server {at}", cluster.tag))?;
        clients.push(client);
    }
    let [alice, bob] = &mut clients[..] else { bail!("expected two users") };
    write(alice, "alice@east", "bob", "hello bob, are you there in the west?", &servers)?;
    expect(bob, "bob@west", "alice", &servers)?;
    write(bob, "bob@west", "alice", "yes, your message reached me from the other cluster", &servers)?;
    expect(alice, "alice@east", "bob", &servers)?;
    if args.once {
        return Ok(ExitCode::SUCCESS);
    }
    for cluster in &CLUSTERS {
        let at = client_at(args.base_port, cluster.servers.start);
        let more = if args.tls { format!(" --ca {}", authority.display()) } else { String::new() };
        say(&format!("join {}: ovid-chat --server {at}{more} --user NAME --register", cluster.tag))?;
    }
    say(
        "alice answers messages in east, bob in west; kill a server to see them reconnect; Ctrl-C ends the demonstration",
    )?;
    for (name, group) in &servers {
        say(&format!("kill -9 {} stops {name}", group.pgid()))?;
    }
    run_until_signal(clients, &servers)
}

/// Starts the servers. Each one writes its log output to a file in `folder`.
fn start(args: &DemoArgs, folder: &Path) -> anyhow::Result<Vec<(String, Group)>> {
    let program = std::env::current_exe().context("cannot find the ovid executable")?;
    let mut servers = Vec::new();
    let cluster_secret = HEXLOWER.encode(&random_bytes()?[..16]);
    for (cluster, other) in CLUSTERS.iter().zip(CLUSTERS.iter().rev()) {
        let path = folder.join(format!("{}.json", cluster.tag));
        let mut nodes = nodes(args.base_port, cluster, other);
        nodes["clusterSecret"] = json!(cluster_secret);
        if args.tls {
            nodes["tls"] = json!("tls");
        }
        let text = serde_json::to_string_pretty(&nodes).context("cannot write JSON")?;
        private::write(&path, &(text + "\n")).with_context(|| format!("cannot write {}", path.display()))?;
        for number in cluster.servers.clone() {
            let name = format!("{}-{number}", cluster.tag);
            let log = folder.join(format!("{name}.log"));
            let log = File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
            let mut command = Command::new(&program);
            command.args(["chat", "serve", "--nodes"]).arg(&path).args(["--id", &number.to_string()]);
            command.arg("--data").arg(folder.join("data")).args(["-v", "--die-with-parent"]);
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log);
            servers.push((name, Group::start(&mut command)?));
        }
    }
    Ok(servers)
}

/// The contents of a cluster's nodes file, which lists its servers.
fn nodes(base_port: u16, cluster: &Cluster, other: &Cluster) -> Value {
    let node = |number: u16| {
        json!({
            "id": number,
            "host": "127.0.0.1",
            "internalPort": base_port + number,
            "clientPort": client_at(base_port, number).port(),
        })
    };
    let servers: Vec<String> =
        other.servers.clone().map(|number| client_at(base_port, number).to_string()).collect();
    json!({
        "groupTag": cluster.tag,
        "secret": "a secret of both clusters",
        // Anyone who runs the demonstration may join it.
        "accounts": AccountSettings::UNRESTRICTED,
        "discoveryPort": discovery_port(base_port, cluster),
        "nodes": cluster.servers.clone().map(node).collect::<Vec<_>>(),
        "clusters": {other.tag: servers},
        "ask": [format!("127.0.0.1:{}", discovery_port(base_port, other))],
    })
}

fn client_at(base_port: u16, number: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, base_port + 8 + number))
}

fn discovery_port(base_port: u16, cluster: &Cluster) -> u16 {
    base_port + 16 + u16::from(cluster.servers.start > 0)
}

/// Waits until the cluster is ready, and logs a user in. Registers the user if needed, and only at home.
fn log_in(
    base_port: u16,
    cluster: &Cluster,
    name: &str,
    trust: Option<&Trust>,
    servers: &[(String, Group)],
) -> anyhow::Result<(BlockingClient, SocketAddr)> {
    let at = cluster.servers.clone().map(|number| client_at(base_port, number)).collect();
    let register =
        USERS.into_iter().zip(&CLUSTERS).any(|(user, home)| user == name && home.tag == cluster.tag);
    let options =
        ClientOptions { register, log_in: LOG_IN_TIMEOUT, ..ClientOptions::new(name, PASSWORD, at) };
    let mut client = BlockingClient::new(options, Rng::new(random_seed()));
    if let Some(trust) = trust {
        client = client.trusting(trust.clone());
    }
    for _ in 0..ATTEMPTS_MAX {
        check(servers)?;
        match client.next(POLL_INTERVAL) {
            Some(ClientEvent::LoggedIn { server }) => return Ok((client, server)),
            Some(ClientEvent::LogInFailed { why }) => bail!("{name} cannot log in to {}: {why}", cluster.tag),
            _ => {}
        }
    }
    bail!("no server accepts the log-in of {name} in {}", cluster.tag)
}

/// Sends a message and waits until it is accepted. Other events can be ignored, because no incoming message
/// is expected at this point.
fn write(
    client: &mut BlockingClient,
    who: &str,
    to: &str,
    text: &str,
    servers: &[(String, Group)],
) -> anyhow::Result<()> {
    client.send(Recipient::User(to.to_owned()), text);
    for _ in 0..ATTEMPTS_MAX {
        check(servers)?;
        match client.next(POLL_INTERVAL) {
            Some(ClientEvent::Accepted { .. }) => return say(&format!("{who} writes to {to}: {text}")),
            Some(ClientEvent::Refused { why, .. }) => bail!("{who} cannot write to {to}: {why}"),
            _ => {}
        }
    }
    bail!("no server has accepted or refused the message of {who} to {to}")
}

/// Waits for a message from `from`.
fn expect(
    client: &mut BlockingClient,
    who: &str,
    from: &str,
    servers: &[(String, Group)],
) -> anyhow::Result<()> {
    for _ in 0..ATTEMPTS_MAX {
        check(servers)?;
        if let Some(ClientEvent::Message { message, .. }) = client.next(POLL_INTERVAL) {
            say(&describe(who, &message))?;
            if message.sender_id == from {
                return Ok(());
            }
        }
    }
    bail!("{who} has received nothing from {from}")
}

fn describe(who: &str, message: &Message) -> String {
    let from = match &message.cluster {
        Some(cluster) => format!("{} (in {cluster})", message.sender_id),
        None => message.sender_id.clone(),
    };
    format!("{who} reads from {from}: {}", message.payload)
}

/// Lets both users reply to messages until a signal stops the demonstration. They reconnect if their server
/// dies.
fn run_until_signal(clients: Vec<BlockingClient>, servers: &[(String, Group)]) -> anyhow::Result<ExitCode> {
    let (sender, lines) = bounded(LINES_MAX);
    for ((client, name), cluster) in clients.into_iter().zip(USERS).zip(&CLUSTERS) {
        let sender = sender.clone();
        thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || auto_reply(&format!("{name}@{}", cluster.tag), client, &sender))
            .context("cannot start a thread")?;
    }
    drop(sender);
    show(&lines, servers)
}

/// Prints the users' output and reports servers that exit.
fn show(lines: &Receiver<String>, servers: &[(String, Group)]) -> anyhow::Result<ExitCode> {
    let mut running: Vec<&(String, Group)> = servers.iter().collect();
    loop {
        let mut ended = Vec::new();
        running.retain(|(name, group)| {
            let end = group.leader_end();
            ended.extend(
                end.iter().map(|end| format!("the server {name} {end}; the others go on without it")),
            );
            end.is_none()
        });
        ended.iter().try_for_each(|line| say(line))?;
        match lines.recv_timeout(POLL_INTERVAL) {
            Ok(line) => say(&line)?,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => bail!("the clients of alice and bob have ended"),
        }
    }
}

/// Replies to every message that a user receives, through any available server. Messages from the other
/// demonstration user get no reply, or the two users would reply to each other forever.
fn auto_reply(who: &str, mut client: BlockingClient, lines: &Sender<String>) {
    // Replies that have not been accepted yet.
    let mut answers: SortedMap<u64, (String, String)> = SortedMap::new();
    loop {
        let Some(event) = client.next(POLL_INTERVAL) else { continue };
        let line = match event {
            ClientEvent::Disconnected => format!("{who} has lost the connection to the server"),
            ClientEvent::LoggedIn { server } => format!("{who} is logged in to {server}"),
            ClientEvent::LogInFailed { why } => {
                let _ = lines.send(format!("{who} cannot log in any more: {why}"));
                return;
            }
            ClientEvent::Message { message, .. } => {
                if message.cluster.is_none() && !USERS.contains(&message.sender_id.as_str()) {
                    let text = format!("you wrote: {}", message.payload);
                    let (to, recipient) = match message.r#type() {
                        Type::Single => {
                            (message.sender_id.clone(), Recipient::User(message.sender_id.clone()))
                        }
                        Type::Group => (
                            format!("#{}", message.receiver_id),
                            Recipient::Group(message.receiver_id.clone()),
                        ),
                    };
                    let ticket = client.send(recipient, text.clone());
                    answers.insert(ticket, (to, text));
                }
                describe(who, &message)
            }
            ClientEvent::Accepted { ticket, .. } => match answers.remove(&ticket) {
                Some((to, text)) => format!("{who} writes to {to}: {text}"),
                None => continue,
            },
            ClientEvent::Refused { ticket, why, .. } => match answers.remove(&ticket) {
                Some((to, _)) => format!("{who} cannot write to {to}: {why}"),
                None => continue,
            },
            ClientEvent::ReadBy { .. } | ClientEvent::Presence { .. } | ClientEvent::Answer { .. } => {
                continue;
            }
        };
        if lines.send(line).is_err() {
            return;
        }
    }
}

/// Fails if a server has exited.
fn check(servers: &[(String, Group)]) -> anyhow::Result<()> {
    for (name, group) in servers {
        if let Some(end) = group.leader_end() {
            bail!(
                "the server {name} {end} unexpectedly; see its log for the reason (use --dir to keep the logs)"
            );
        }
    }
    Ok(())
}

fn say(line: &str) -> anyhow::Result<()> {
    if groups::is_ending() {
        // Print nothing during shutdown, when servers are expected to exit.
        return Ok(());
    }
    let mut stdout = ovid_agent::text::stdout();
    writeln!(stdout, "{}", printable(line, ""))
        .and_then(|()| stdout.flush())
        .context("cannot write to standard output")
}

/// The maximum number of polls while waiting for an event. With `POLL_INTERVAL`, this gives about 40 s, to
/// allow for a busy machine.
const ATTEMPTS_MAX: usize = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Generous, because checking a password is slow on a busy machine.
const LOG_IN_TIMEOUT: Duration = Duration::from_secs(30);
const LINES_MAX: usize = 1024;
