//! The file that describes a system. docs/build/systems.md is its manual.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::io::Read as _;
use std::net::Ipv4Addr;
use std::path::{Component, Path};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::{Args as _, FromArgMatches as _, ValueEnum};
use ovid_agent::text::printable;
use serde::Serialize;

use crate::document::{self, Item, Mistake, Table, unknown};
use crate::template::{self, Variables};
use ovid_maelstrom::cli::args::TestArgs;

/// A system, with all placeholders filled in.
#[derive(Debug)]
pub(crate) struct System {
    pub(crate) servers: Vec<Server>,
    /// The first address of the /16 that has the hosts' addresses.
    network: Ipv4Addr,
    /// Runs once on a host of its own, when all servers are ready.
    pub(crate) setup: Option<Command>,
    pub(crate) env: BTreeMap<String, String>,
    /// How long the servers may take to get ready, and to serve requests again after the faults.
    pub(crate) progress_timeout: u64,
    /// The flags of `ovid maelstrom test` that describe the workload.
    pub(crate) flags: Vec<String>,
    /// The mean duration of a fault, and the mean time until the next one of its kind.
    pub(crate) fault_interval: Duration,
    /// The most servers that one fault hits.
    pub(crate) victims_max: usize,
}

#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) id: u32,
    pub(crate) files: BTreeMap<String, String>,
    pub(crate) setup: Option<Command>,
    pub(crate) run: Vec<Command>,
    pub(crate) ready: Option<Command>,
    pub(crate) client: Option<Command>,
    pub(crate) faults: Vec<Kind>,
}

/// A script for `sh -c`.
#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) text: String,
    pub(crate) line: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Partition,
    Delay,
    Reset,
    Pause,
    Kill,
    PowerLoss,
    Wipe,
    DiskFull,
    ClockSkew,
    ClockJump,
}

/// The servers of one `[servers]` table.
struct Role<'a> {
    table: Table<'a>,
    ids: Vec<u32>,
}

impl System {
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let (name, mut source) = (path.display(), String::new());
        let file = std::fs::File::open(path);
        file.and_then(|file| file.take(BYTES_MAX + 1).read_to_string(&mut source))
            .with_context(|| format!("cannot read {name} (`ovid test --init` writes an example)"))?;
        ensure!(source.len() as u64 <= BYTES_MAX, "{name} is larger than 1 MiB");
        // Editors on Windows write these, and a shell would take the carriage returns for part of a word.
        let source = source.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        Self::parse(&source)
            .map_err(|Mistake { line, what }| anyhow!("{name}:{line}: {}", printable(&what, "")))
    }

    pub(crate) fn server(&self, id: u32) -> &Server {
        &self.servers[id as usize - 1]
    }

    pub(crate) fn address(&self, host: u32) -> Ipv4Addr {
        address(self.network, host)
    }

    /// All commands, files and variables.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        let own = self
            .servers
            .iter()
            .flat_map(|it| it.run.iter().chain([&it.setup, &it.ready, &it.client].into_iter().flatten()));
        let files = self.servers.iter().flat_map(|server| server.files.values());
        own.chain(&self.setup)
            .map(|command| &command.text)
            .chain(files)
            .chain(self.env.values())
            .map(String::as_str)
    }

    pub(crate) fn parse(source: &str) -> Result<Self, Mistake> {
        let document = document::parse(source)?;
        let keys = [&KEYS[..], &WORKLOAD_KEYS[..]].concat();
        let top = Item::root(source, &document)
            .table(&keys, |key| ROLE_KEYS.contains(&key).then_some("belongs under [servers]"))?;
        let roles = roles(top.require("servers", "[servers]")?, &keys)?;
        let network = top.get("network").map_or(Ok(Ipv4Addr::new(127, 0, 0, 0)), network)?;
        let mut servers = Vec::new();
        for role in &roles {
            for &id in &role.ids {
                servers.push(Server::new(id, &role.table, &top, &variables(id, &roles, network)?)?);
            }
        }
        let clients: Vec<_> =
            servers.iter().filter(|it| it.client.is_some()).map(|it| format!("n{}", it.id)).collect();
        if clients.is_empty() {
            let client = top.require("client", "client = \"./client.py {address}:8000\"")?;
            return Err(client.mistake("no server has a client"));
        }
        let number = |key, range, default| top.get(key).map_or(Ok(default), |item| item.integer(range));
        let interval = top.get("fault-interval").map(|item| {
            let seconds = item.word()?.parse().ok().filter(|seconds| (0.05..=3600.0).contains(seconds));
            seconds.ok_or_else(|| item.mistake("`fault-interval` must be 0.05 to 3600 seconds"))
        });
        let first = variables(1, &roles, network)?;
        let variable = |item: Item<'_>| match item.key {
            key if key.is_empty() || key.contains(['=', '\0']) => {
                Err(item.mistake("this is not the name of a variable"))
            }
            key => Ok((key.to_owned(), item.word()?)),
        };
        Ok(Self {
            setup: top.get("setup").map(|item| Command::script(item, &first)).transpose()?,
            env: top.entries("env")?.into_iter().map(variable).collect::<Result<_, _>>()?,
            progress_timeout: number("progress-timeout", 1..=SECONDS_MAX, 60)?,
            flags: flags(&top, &clients)?,
            fault_interval: Duration::from_secs_f64(interval.transpose()?.unwrap_or(3.0)),
            victims_max: usize::try_from(number("victims", 1..=SERVERS_MAX, SERVERS_MAX)?)
                .expect("a small number"),
            servers,
            network,
        })
    }
}

impl Server {
    pub(crate) fn can_lose_power(&self) -> bool {
        self.faults.contains(&Kind::PowerLoss)
    }

    fn new(id: u32, role: &Table<'_>, top: &Table<'_>, variables: &Variables) -> Result<Self, Mistake> {
        let inherited = |key| role.get(key).or(top.get(key));
        let command = |item: Item<'_>| Command::line(item, variables);
        let run = role.require("run", "run = \"./server --listen {address}:8000\"")?;
        let commands = run.list().into_iter().map(command).collect::<Result<Vec<_>, _>>()?;
        if commands.is_empty() || commands.iter().any(|command| command.text.is_empty()) {
            return Err(run.mistake("`run` must be a command, or a list of commands"));
        }
        let file = |item: Item<'_>| {
            let mut parts = Path::new(item.key).components().peekable();
            if parts.peek().is_none()
                || !parts.all(|part| matches!(part, Component::Normal(_)))
                || item.key.contains('\0')
            {
                return Err(
                    item.mistake("the name of a file must be a relative path inside the server's folder")
                );
            }
            if item.entries().is_ok() {
                return Err(item.mistake("a file name with a dot needs quotes, as in files.\"server.conf\""));
            }
            Ok((item.key.to_owned(), expand(item, variables)?))
        };
        let kind = |item: Item<'_>| {
            let (name, names) = (item.text()?, Kind::value_variants().iter().map(Kind::to_string));
            Kind::from_str(name, false)
                .map_err(|_| item.mistake(unknown("fault", name, &names.collect::<Vec<_>>())))
        };
        Ok(Self {
            id,
            files: role.entries("files")?.into_iter().map(file).collect::<Result<_, _>>()?,
            setup: role.get("setup").map(|item| Command::script(item, variables)).transpose()?,
            run: commands,
            ready: role.get("ready").map(command).transpose()?,
            client: inherited("client").map(command).transpose()?.filter(|client| !client.text.is_empty()),
            faults: inherited("faults")
                .into_iter()
                .flat_map(Item::list)
                .map(kind)
                .collect::<Result<_, _>>()?,
        })
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no kind is hidden").get_name())
    }
}

impl Kind {
    pub(crate) fn is_crash(self) -> bool {
        matches!(self, Self::Kill | Self::PowerLoss | Self::Wipe)
    }
}

impl Command {
    fn script(item: Item<'_>, variables: &Variables) -> Result<Self, Mistake> {
        Ok(Self { text: expand(item, variables)?, line: item.line() })
    }

    /// One command, which may continue over several lines.
    fn line(item: Item<'_>, variables: &Variables) -> Result<Self, Mistake> {
        let Self { text, line } = Self::script(item, variables)?;
        Ok(Self { text: text.replace("\\\n", "").replace('\n', " ").trim().to_owned(), line })
    }
}

fn roles<'a>(servers: Item<'a>, top_keys: &[&str]) -> Result<Vec<Role<'a>>, Mistake> {
    let (mut roles, mut total) = (Vec::new(), 0);
    for item in servers.list() {
        let table =
            item.table(&ROLE_KEYS, |key| top_keys.contains(&key).then_some("belongs above [servers]"))?;
        let count = table.get("count").map_or(Ok(1), |count| count.integer(1..=SERVERS_MAX))?;
        if total + count > SERVERS_MAX {
            return Err(item.mistake(format!("a system can have at most {SERVERS_MAX} servers")));
        }
        let ids = (total + 1..=total + count).map(|id| u32::try_from(id).expect("a small number")).collect();
        roles.push(Role { table, ids });
        total += count;
    }
    if roles.is_empty() { Err(servers.mistake("there are no servers")) } else { Ok(roles) }
}

/// The variables of one server: its own, and the lists of all roles.
fn variables(id: u32, roles: &[Role<'_>], network: Ipv4Addr) -> Result<Variables, Mistake> {
    let address = |id| address(network, id).to_string();
    let all = || roles.iter().flat_map(|role| &role.ids);
    let own = |id: u32| -> Variables {
        let own = [("name", format!("n{id}")), ("id", id.to_string()), ("index", (id - 1).to_string())];
        let own = own.into_iter().chain([("address", address(id)), ("count", all().count().to_string())]);
        let addresses = all().map(|&other| (format!("n{other}.address"), address(other)));
        own.map(|(name, value)| (name.to_owned(), value)).chain(addresses).collect()
    };
    let mut lists = Variables::new();
    for role in roles {
        for (key, left_out) in [("each", None), ("others", Some(id))] {
            for item in role.table.entries(key)? {
                if own(id).contains_key(item.key) || !item.key.chars().all(template::is_in_name) {
                    return Err(item.mistake(format!("`{}` cannot be the name of a list", item.key)));
                }
                let list = lists.entry(item.key.to_owned()).or_default();
                for &member in role.ids.iter().filter(|&&member| Some(member) != left_out) {
                    if list.ends_with(|last: char| !last.is_whitespace()) {
                        list.push(',');
                    }
                    *list += &expand(item, &own(member))?;
                }
            }
        }
    }
    lists.extend(own(id));
    Ok(lists)
}

fn expand(item: Item<'_>, variables: &Variables) -> Result<String, Mistake> {
    template::expand(item.text()?, variables).map_err(|name| {
        let what = unknown("placeholder", name, &variables.keys().collect::<Vec<_>>());
        item.mistake_at(&format!("{{{name}}}"), format!("{what} (`{{{{{name}}}}}` keeps the braces)"))
    })
}

fn network(item: Item<'_>) -> Result<Ipv4Addr, Mistake> {
    let first = item.text()?.strip_suffix("/16").and_then(|text| text.parse::<Ipv4Addr>().ok());
    first.filter(|first| matches!(first.octets(), [1..224, _, 0, 0])).ok_or_else(|| {
        item.mistake("`network` must be a unicast IPv4 network with 16 bits, such as \"10.0.0.0/16\"")
    })
}

fn address(network: Ipv4Addr, host: u32) -> Ipv4Addr {
    let offset = match host {
        CONTROL => 30 << 8 | 1,
        _ if host >= CLIENT_HOSTS => 20 << 8 | (host - CLIENT_HOSTS),
        _ => 10 << 8 | host,
    };
    Ipv4Addr::from_bits(network.to_bits() | offset)
}

/// Turns the keys of the workload into flags, and has the command that owns them check each.
fn flags(top: &Table<'_>, clients: &[String]) -> Result<Vec<String>, Mistake> {
    let workload = top.require("workload", "workload = \"lin-kv\"")?;
    top.get("time-limit").map(|item| item.integer(1..=SECONDS_MAX)).transpose()?;
    top.get("recovery").map(|item| item.integer(0..=SECONDS_MAX)).transpose()?;
    let mut flags = vec![format!("--nodes={}", clients.join(","))];
    flags.extend(["--time-limit=20", "--rate=10"].map(str::to_owned));
    // A linearizable store has nothing left to converge once it serves requests again.
    flags.push(format!("--recovery={}", if workload.word()? == "lin-kv" { 1 } else { 5 }));
    // Requests can race only if each client has several at a time.
    flags.push(format!("--concurrency={}", (3 * clients.len()).max(4)));
    for item in WORKLOAD_KEYS.iter().filter_map(|key| top.get(key)) {
        flags.push(format!("--{}={}", item.key, item.word()?));
        let checked = workload_args(flags.iter().map(OsString::from)).and_then(|args| {
            ensure!(args.rate > 0.0, "`rate` must be more than 0");
            let is_enough = args.settings(0)?.concurrency as usize >= clients.len();
            ensure!(is_enough, "`concurrency` must be at least 1n, so that each client gets requests");
            Ok(())
        });
        checked.map_err(|error| {
            let text = error.to_string().replace("--", "");
            let lines =
                text.trim_start_matches("error: ").lines().map(str::trim).take_while(|it| !it.is_empty());
            item.mistake(lines.collect::<Vec<_>>().join(" "))
        })?;
    }
    Ok(flags)
}

/// Parses flags of `ovid maelstrom test`, of which a later one overrides an earlier one.
pub(crate) fn workload_args(flags: impl Iterator<Item = OsString>) -> anyhow::Result<TestArgs> {
    let command = TestArgs::augment_args(clap::Command::new("test").args_override_self(true));
    let words = ["test", "--bin=client", "--virtual-time"].map(OsString::from).into_iter().chain(flags);
    Ok(TestArgs::from_arg_matches(&command.try_get_matches_from(words)?)?)
}

const KEYS: [&str; 9] = [
    "faults",
    "client",
    "setup",
    "env",
    "network",
    "progress-timeout",
    "fault-interval",
    "victims",
    "servers",
];
/// The workload comes first, because it decides which values the other keys may have.
const WORKLOAD_KEYS: [&str; 12] = [
    "workload",
    "time-limit",
    "rate",
    "concurrency",
    "recovery",
    "availability",
    "consistency-models",
    "key-count",
    "max-txn-length",
    "max-writes-per-key",
    "search-limit",
    "topology",
];
const ROLE_KEYS: [&str; 9] =
    ["count", "run", "setup", "ready", "files", "each", "others", "client", "faults"];
/// The number of a client's host is this plus the id of its server.
pub(crate) const CLIENT_HOSTS: u32 = 100;
/// The host of the system's setup and of the readiness checks.
pub(crate) const CONTROL: u32 = CLIENT_HOSTS;
const SERVERS_MAX: u64 = 32;
pub(crate) const SECONDS_MAX: u64 = 86_400;
const BYTES_MAX: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    const TOP: &str = "workload = 'lin-kv'\nclient = 'client {name}'\n";

    #[test]
    fn roles_share_their_lists_and_override_client_and_faults() {
        let roles = "faults = ['kill']
            [[servers]]
            each.all = '{name}'
            run = '''a {all}
              {lines}'''
            client = ''
            faults = []
            [[servers]]
            count = 2
            each.all = '{index}'
            others.lines = '{address} '
            run = ['b {lines}', 'c {n1.address} {count}']";
        let System { servers, flags, .. } = System::parse(&format!("{TOP}{roles}")).unwrap();
        let words = |command: &Command| command.text.split_whitespace().collect::<Vec<_>>().join(" ");
        let commands: Vec<_> = servers.iter().flat_map(|server| &server.run).map(words).collect();
        let last = "c 127.0.10.1 3";
        assert_eq!(commands, ["a n1,1,2 127.0.10.2 127.0.10.3", "b 127.0.10.3", last, "b 127.0.10.2", last]);
        assert_eq!((&servers[0].faults[..], &servers[2].faults[..]), (&[][..], &[Kind::Kill][..]));
        assert_eq!(flags[0], "--nodes=n2,n3");
    }

    #[test]
    fn a_mistake_is_reported_with_its_line() {
        for (rest, line, what) in [
            ("[servers]\nrun = 'a\n", 4, "invalid TOML"),
            ("fault = []\n", 3, "did you mean `faults`?"),
            ("count = 3\n", 3, "belongs under [servers]"),
            ("[servers]\nrun = 'a'\nrate = 5", 5, "belongs above [servers]"),
            ("\n[servers]\ncount = 3", 4, "`run` is missing"),
            ("network = '10.0.0.1/16'\n[servers]\nrun = 'a'", 3, "with 16 bits"),
            ("[servers]\nrun = []", 4, "must be a command"),
            ("[servers]\nrun = 'a'\ncount = 0", 5, "from 1 to 32"),
            ("[servers]\nrun = '''a\n {adress}'''", 5, "did you mean `address`?"),
            ("faults = [\n'kill',\n'powerloss']\n[servers]\nrun = 'a'", 5, "did you mean `power-loss`?"),
            ("concurrency = 1\n[servers]\nrun = 'a'", 3, "lin-kv needs 2n"),
            ("rate = 0\n[servers]\nrun = 'a'", 3, "more than 0"),
            ("consistency-models = 'strong'\n[servers]\nrun = 'a'", 3, "strict-serializable"),
            ("[servers]\nrun = 'a'\nfiles.'../x' = ''", 5, "inside the server's folder"),
            ("[servers]\nrun = 'a'\nfiles.a.conf = ''", 5, "needs quotes"),
            ("[servers]\nrun = 'a'\neach.name = ''", 5, "cannot be the name"),
        ] {
            let mistake = System::parse(&format!("{TOP}{rest}")).unwrap_err();
            assert!(mistake.line == line && mistake.what.contains(what), "{rest}: {mistake:?}");
        }
    }
}
