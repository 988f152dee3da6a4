//! The file that describes a system. docs/build/system-file.md is its manual.

mod command;
mod containers;
pub(crate) mod date;
pub(crate) mod document;
pub(crate) mod example;
mod fault_kinds;
mod fleet;
pub(crate) mod implied;
mod layout;
mod lines;
mod machine;
pub(crate) mod outline;
mod server;
mod services;
mod suite;
pub(crate) mod template;
mod test;
mod testcontainers;
mod workload;

use std::hash::{Hash as _, Hasher as _};
use std::net::Ipv4Addr;
use std::ops::{Deref, DerefMut, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::anyhow;
use clap::ValueEnum as _;
use ovid_agent::sorted::SortedSet;
use ovid_checkers::sanitizers::Policy;
use ovid_cluster::{
    Blueprint, CONTROL_PROGRAM, Kind, Limit, Limits, MACHINE_SOCKETS, NodeFiles, Room, SECONDS_MAX, Server,
};
use ovid_engine::FixedHasher;
use ovid_images::compose::Project;
use ovid_maelstrom::options::Options;
use ovid_search::{Choices, LONGEST_HOLD};
use ovid_shell::Command;
use ovid_suites::HangLimits;
use ovid_trace::redaction::Redaction;

use self::document::{Item, Mistake, Table};
use self::fleet::Fleet;
use self::machine::Machines;
pub(crate) use self::services::Permissions;
use self::test::Finder;
pub(crate) use self::test::{CHECKS, Driver, Role, Test};

/// A cluster with its load and its faults, with all placeholders filled in.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent settings")]
pub(crate) struct System {
    cluster: Blueprint,
    /// Runs once on a host of its own, when all servers are ready.
    pub(crate) setup: Option<Command>,
    pub(crate) test: Test,
    /// Those of the general faults that hit the test's commands.
    pub(crate) test_faults: Vec<Kind>,
    /// The settings of a Maelstrom run whose nodes are the system's clients, if it has clients.
    pub(crate) workload: Option<Options>,
    pub(crate) request_timeout: Option<Duration>,
    /// How long faults are injected, unless a flag says otherwise.
    pub(crate) time_limit_s: u64,
    /// Whether that is only a bound, because the faults last as long as the suites and `once` commands do.
    pub(crate) follows_suites: bool,
    /// The usual duration of a fault, and the mean time until the next one of its kind.
    pub(crate) fault_interval: Duration,
    longest_hold: Option<Duration>,
    /// The most by which a service is usually slowed down when it starts.
    pub(crate) longest_start: Duration,
    /// Whether the hosts have the folders and variables of the user's shell.
    pub(crate) inherits: bool,
    /// Whether the user has chosen the start of the calendar.
    pub(crate) has_date: bool,
    pub(crate) machines: Machines,
    /// Set once a run has asked for a power loss for which it was not prepared.
    pub(crate) needs_tracking: AtomicBool,
    /// Set when the seeds are over.
    pub(crate) hang_limits: OnceLock<HangLimits>,
    /// Whether the runs of a search list their gaps, for a [sweep](crate::search::sweep).
    pub(crate) is_swept: bool,
    /// Whether a search tries [late lines](crate::search::late_lines).
    pub(crate) tries_lines: bool,
    /// A hash of the file.
    pub(crate) digest: u64,
    /// For all that is printed or written about it. See [`crate::args::secrets`].
    pub(crate) redaction: Redaction,
}

/// The servers of one `[servers]` table.
struct Group<'a> {
    table: Table<'a>,
    ids: Vec<u32>,
}

impl Deref for System {
    type Target = Blueprint;

    fn deref(&self) -> &Blueprint {
        &self.cluster
    }
}

impl DerefMut for System {
    fn deref_mut(&mut self) -> &mut Blueprint {
        &mut self.cluster
    }
}

impl System {
    pub(crate) fn read(path: &Path, permissions: Permissions<'_>) -> anyhow::Result<Self> {
        let source = document::plain(&document::read(path, " (`ovid test --init` writes an example)")?);
        let base = path.parent().unwrap_or(path);
        if implied::is_compose(path, &source) {
            let loaded = Self::load(&implied::keys(path), base, permissions);
            return loaded.map_err(|mistake| anyhow!("{}: {}", path.display(), mistake.what));
        }
        Self::load(&source, base, permissions).map_err(|mistake| mistake.in_file(path))
    }

    /// A system that has only a suite.
    pub(crate) fn of_suite(line: &str) -> Self {
        Self::of_suite_with(line, "")
    }

    /// `keys` are further lines of the file that the suite stands for.
    fn of_suite_with(line: &str, keys: &str) -> Self {
        // This leaves time for the ten minutes after which Go reports a test that hangs.
        let source = format!("{keys}test = {{ suite = 'true', timeout = 900 }}");
        let mut system = Self::parse(&source, Path::new("")).expect("the text is valid");
        let own = system.test.suite.iter_mut().flat_map(|suite| &mut suite.command);
        // The line has no placeholders, so it bypasses the parser.
        for command in own.chain(system.test.commands.iter_mut().map(|(_, command)| command)) {
            line.clone_into(&mut command.text);
        }
        system.cluster.test_hosts = system.test.hosts(None);
        system.cluster.has_file = false;
        let mut digest = FixedHasher::default();
        digest.write([keys, line].concat().as_bytes());
        Self { digest: digest.finish(), inherits: true, ..system }
    }

    /// Whether one of Maelstrom's workloads runs through clients.
    pub(crate) fn has_workload(&self) -> bool {
        self.workload.is_some()
    }

    /// How long a thread may be held between two system calls.
    pub(crate) fn longest_hold(&self) -> Duration {
        let may_pause = self.has_servers() && self.servers.iter().all(|it| it.faults.contains(&Kind::Pause));
        let with_pauses = self.longest_fault.min(5 * LONGEST_HOLD);
        self.longest_hold.unwrap_or(if may_pause { with_pauses } else { LONGEST_HOLD })
    }

    pub(crate) fn has_test(&self) -> bool {
        !self.test.commands.is_empty()
    }

    /// Whether its only test is that the services recover.
    pub(crate) fn only_probes(&self) -> bool {
        self.probes_ports && !self.has_test() && !self.has_workload()
    }

    /// Whether threads of a plain suite stall in this seed. Those with collisions are others.
    pub(crate) fn may_stall(&self, seed: u64) -> bool {
        self.has_default_holds() && seed % 4 == 3
    }

    /// A file that limits the length of holds gets no longer ones.
    pub(crate) fn has_default_holds(&self) -> bool {
        self.longest_hold.is_none()
    }

    /// The containers of a suite without a file are a part of that suite, unless they get faults.
    pub(crate) fn has_servers(&self) -> bool {
        self.servers.iter().any(|server| self.has_file || !server.faults.is_empty())
    }

    /// Whether it only runs a suite, without servers or faults.
    pub(crate) fn is_plain_suite(&self) -> bool {
        self.test.suite.is_some() && self.choices() == Choices { requests: false, faults: false }
    }

    /// Without servers and checks, a single suite is the whole test, so a search cannot leave it out.
    pub(crate) fn choices(&self) -> Choices {
        let is_whole_test = !self.has_servers()
            && !self.test.has_checks()
            && self.test.drivers_max() == 1
            && self.test.drivers(0).iter().all(Driver::is_suite);
        let has_load = self.has_test() || self.has_workload();
        Choices { requests: has_load && !is_whole_test, faults: !self.faults().is_empty() }
    }

    /// About how long the load of a run with this time limit lasts.
    pub(crate) fn usual_load_s(&self, time_limit_s: u64) -> u64 {
        if self.follows_suites { time_limit_s.min(USUAL_TIME_LIMIT_S) } else { time_limit_s }
    }

    /// Whether the whole load of a seed is over when its suites have ended.
    pub(crate) fn has_only_suites(&self, seed: u64) -> bool {
        let drivers = self.test.drivers(seed);
        !self.has_workload()
            && drivers.iter().any(Driver::is_suite)
            && !drivers.iter().any(Driver::is_endless)
    }

    /// The kinds of faults that the file lists.
    pub(crate) fn faults(&self) -> SortedSet<Kind> {
        self.servers.iter().flat_map(|server| &server.faults).chain(&self.test_faults).copied().collect()
    }

    /// `base` is the folder of the file.
    pub(crate) fn parse(source: &str, base: &Path) -> Result<Self, Mistake> {
        Self::load(source, base, Permissions::default())
    }

    fn load(source: &str, base: &Path, permissions: Permissions<'_>) -> Result<Self, Mistake> {
        let document = document::parse(source)?;
        let keys = [&KEYS[..], &WORKLOAD_KEYS[..], &services::KEYS[..]].concat();
        let top = Item::root(source, &document)
            .table(&keys, |key| role_keys().contains(&key).then_some("belongs under [servers]"))?;
        let Fleet { mut servers, mut layout, images, compose, scope, is_built } =
            Fleet::new(&top, base, permissions)?;
        let containers = containers::read(&top, &scope, &mut servers, &mut layout)?;
        if top.get("date").is_none() {
            layout.epoch_ns = services::epoch_ns(&servers);
        }
        let finder = Finder { servers: &servers, base: compose.as_ref().map_or(base, |it| &it.folder) };
        let mut test = Test::new(&top, scope.clone(), base, &layout, &finder)?;
        test.build.take_if(|_| is_built);
        let clients: Vec<_> = servers.iter().filter(|it| it.client.is_some()).map(|it| it.id).collect();
        let fault_interval =
            seconds(&top, "fault-interval", 0.05..=3600.0)?.unwrap_or(Duration::from_secs(3));
        let test_faults = test_faults(&top, &servers)?;
        let default_progress_s = 60 + compose.as_ref().map_or(0, |it| it.health_delay().as_secs());
        let number = |key, range, default| top.get(key).map_or(Ok(default), |item| item.integer(range));
        let setup = top.get("setup").map(|item| scope.script(item)).transpose()?;
        let workload = workload::options(&top, clients, !test.commands.is_empty() || compose.is_some())?;
        let flag = |key, default| top.get(key).map_or(Ok(default), Item::boolean);
        let probes_ports = flag("probe-ports", test.commands.is_empty() && workload.is_none())?;
        let progress_timeout_s = number("progress-timeout", 1..=SECONDS_MAX, default_progress_s)?;
        let cluster = Blueprint {
            servers,
            layout,
            images,
            compose,
            containers,
            test_hosts: test.hosts(setup.as_ref()),
            probes_ports,
            keeps_addresses: flag("keep-addresses", false)?,
            progress_timeout: Duration::from_secs(progress_timeout_s),
            longest_fault: seconds(&top, "longest-fault", TIMEOUTS)?.unwrap_or(20 * fault_interval),
            victims_max: number("victims", 1..=HOSTS_MAX, HOSTS_MAX)?.try_into().expect("a small number"),
            limits: limits(&top)?,
            has_file: true,
            machine_sockets: absolute_paths(&top, MACHINE_SOCKETS)?,
            node_files: NodeFiles::Changed,
            sanitizers: top.get("sanitizers").map_or(Ok(Policy::Fail), policy)?,
            attached: None,
            mentions_control: if source.contains(CONTROL_PROGRAM) { true.into() } else { OnceLock::new() },
        };
        let system = Self {
            digest: digest(source, cluster.compose.as_ref()),
            cluster,
            setup,
            test,
            test_faults,
            workload,
            request_timeout: seconds(&top, "request-timeout", TIMEOUTS)?,
            time_limit_s: number("time-limit", 1..=SECONDS_MAX, USUAL_TIME_LIMIT_S)?,
            follows_suites: false,
            fault_interval,
            longest_hold: seconds(&top, "longest-hold", 0.0..=60.0)?,
            longest_start: seconds(&top, "longest-start", 0.0..=60.0)?.unwrap_or(Duration::from_secs(3)),
            inherits: top.get("surroundings").map_or(Ok(false), is_inherited)?,
            has_date: top.get("date").is_some(),
            machines: Machines::read(&top)?,
            needs_tracking: AtomicBool::new(false),
            hang_limits: OnceLock::new(),
            is_swept: false,
            tries_lines: false,
            redaction: Redaction::default(),
        };
        system.check_faults(&top).map(|()| system.with_faults_during_suites(&top))
    }

    /// Otherwise the late tests of a long suite would meet no fault.
    fn with_faults_during_suites(mut self, top: &Table<'_>) -> Self {
        let has_suite =
            self.test.drives_suite() || !self.test.with(&[Role::Once, Role::Singleton]).is_empty();
        let has_faults = self.faults().iter().any(|&kind| kind != Kind::ClockSkew);
        if has_suite && has_faults && top.get("time-limit").is_none() {
            (self.follows_suites, self.time_limit_s) = (true, SUITES_TIME_LIMIT_S);
        }
        self
    }

    fn check_faults(&self, top: &Table<'_>) -> Result<(), Mistake> {
        self.check_faults_of_services(top)?;
        self.check_custom_faults(top)?;
        fault_kinds::check_quorum(&self.servers, top)
    }

    fn check_custom_faults(&self, top: &Table<'_>) -> Result<(), Mistake> {
        let is_unused = |&(place, _): &(u32, _)| !self.faults().contains(&Kind::Custom(place));
        match (0..).zip(top.entries("custom-faults")?).find(is_unused) {
            Some((_, item)) => Err(item.mistake(format!("add \"{}\" to `faults`, or remove it", item.key))),
            None => Ok(()),
        }
    }
}

fn digest(source: &str, compose: Option<&Project>) -> u64 {
    let mut digest = FixedHasher::default();
    digest.write(source.as_bytes());
    for service in compose.iter().flat_map(|it| &it.services) {
        (&service.container.arguments, &service.container.env, &service.ports).hash(&mut digest);
    }
    digest.finish()
}

fn role_keys() -> Vec<&'static str> {
    [&ROLE_KEYS[..], &layout::KEYS[..]].concat()
}

fn is_general(key: &str) -> bool {
    KEYS.contains(&key) || WORKLOAD_KEYS.contains(&key) || services::KEYS.contains(&key)
}

fn seconds(table: &Table<'_>, key: &str, range: RangeInclusive<f64>) -> Result<Option<Duration>, Mistake> {
    table.get(key).map(|item| item.number(range).map(Duration::from_secs_f64)).transpose()
}

/// The kinds of faults that may hit the test's own hosts.
fn test_faults(top: &Table<'_>, servers: &[Server]) -> Result<Vec<Kind>, Mistake> {
    let mut kinds = fault_kinds::list(top.get("faults"), servers.first().map_or(&[], |it| &it.custom))?;
    if servers.is_empty() && !kinds.iter().all(|kind| kind.hits_clients()) {
        top.require("servers", "[servers], or list only client-pause and client-kill")?;
    }
    kinds.retain(|kind| kind.hits_clients());
    Ok(kinds)
}

fn limits(top: &Table<'_>) -> Result<Limits, Mistake> {
    let read = |limit: Limit| top.get(limit.key()).map(|item| item.integer(1..=Limits::MIB_MAX)).transpose();
    Ok(Limits {
        output: read(Limit::Output)?,
        memory: read(Limit::Memory)?,
        disk: read(Limit::Disk)?,
        room: Room::default(),
    })
}

fn absolute_paths(table: &Table<'_>, key: &str) -> Result<Vec<PathBuf>, Mistake> {
    let path = |item: Item<'_>| {
        let path = Some(PathBuf::from(item.text()?)).filter(|path| path.is_absolute());
        path.ok_or_else(|| item.mistake(format!("`{key}` must be a list of absolute paths")))
    };
    table.get(key).into_iter().flat_map(Item::list).map(path).collect()
}

fn policy(item: Item<'_>) -> Result<Policy, Mistake> {
    let policy = Policy::from_str(item.text()?, false).ok();
    policy.ok_or_else(|| item.mistake("`sanitizers` must be \"fail\" or \"note\""))
}

fn is_inherited(item: Item<'_>) -> Result<bool, Mistake> {
    match item.text()? {
        "inherited" => Ok(true),
        "fixed" => Ok(false),
        _ => Err(item.mistake("`surroundings` must be \"fixed\" or \"inherited\"")),
    }
}

fn network(item: Item<'_>) -> Result<Ipv4Addr, Mistake> {
    let first = item.text()?.strip_suffix("/16").and_then(|text| text.parse::<Ipv4Addr>().ok());
    first.filter(|first| matches!(first.octets(), [1..224, _, 0, 0])).ok_or_else(|| {
        item.mistake("`network` must be a unicast IPv4 network with 16 bits, such as \"10.0.0.0/16\"")
    })
}

pub(crate) const USUAL_TIME_LIMIT_S: u64 = 20;
/// Each run plans its faults up to this time, although a suite ends them far earlier.
const SUITES_TIME_LIMIT_S: u64 = 3600;
const KEYS: [&str; 22] = [
    "faults",
    "client",
    "setup",
    "env",
    "network",
    "date",
    "machine",
    "surroundings",
    "progress-timeout",
    "request-timeout",
    "fault-interval",
    "longest-fault",
    "longest-hold",
    "victims",
    "sanitizers",
    "servers",
    "test",
    "custom-faults",
    MACHINE_SOCKETS,
    Limit::Output.key(),
    Limit::Memory.key(),
    Limit::Disk.key(),
];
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
const ROLE_KEYS: [&str; 14] = [
    "image",
    "count",
    "run",
    "setup",
    "ready",
    "files",
    "each",
    "others",
    "client",
    "faults",
    "env",
    "restart",
    "ready-timeout",
    "stop-timeout",
];
const TIMEOUTS: RangeInclusive<f64> = 0.001..=86_400.0;
const SERVERS_MAX: u64 = 32;
/// Together with the containers.
const HOSTS_MAX: u64 = ovid_cluster::hosts::CONTROL as u64 - 1;

#[cfg(test)]
mod tests {
    use ovid_cluster::Server;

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
        let System { cluster: Blueprint { servers, .. }, workload, .. } =
            System::parse(&format!("{TOP}{roles}"), Path::new("")).unwrap();
        let words = |command: &Command| command.text.split_whitespace().collect::<Vec<_>>().join(" ");
        let commands: Vec<_> = servers.iter().flat_map(|server| &server.run).map(words).collect();
        let last = "c 127.0.10.1 3";
        assert_eq!(commands, ["a n1,1,2 127.0.10.2 127.0.10.3", "b 127.0.10.3", last, "b 127.0.10.2", last]);
        assert_eq!((&servers[0].faults[..], &servers[2].faults[..]), (&[][..], &[Kind::Kill][..]));
        assert_eq!(workload.unwrap().run.nodes, [2, 3]);
    }

    #[test]
    fn variables_take_placeholders_and_a_role_overrides_them() {
        let text = "env = { A = '{name}', B = 1, C = '{old}{id}' }
            [[servers]]
            run = ['./node', 'b.sh']
            [[servers]]
            run = 'c'
            env.B = '{index}{id}'";
        let system = System::parse(&format!("{TOP}{text}"), Path::new("")).unwrap();
        let values = |server: &Server| server.run[0].env.values().cloned().collect::<Vec<_>>().join(" ");
        assert_eq!(system.servers.iter().map(values).collect::<Vec<_>>(), ["n1 1 {old}1", "n2 12 {old}2"]);
    }

    #[test]
    fn a_plain_suite_has_no_workload_and_no_choices() {
        let suite = System::of_suite("pytest");
        assert!(suite.workload.is_none());
        assert_eq!(suite.choices(), Choices { requests: false, faults: false });
        let choices = |text: &str| System::parse(text, Path::new("")).unwrap().choices();
        assert_eq!(choices("test.run = 'a'"), Choices { requests: true, faults: false });
        assert_eq!(
            choices("faults = ['client-pause']\ntest.once = 'a'"),
            Choices { requests: false, faults: true }
        );
        assert_eq!(choices("faults = ['kill']\nservers.run = 'a'\ntest.once = 'b'"), Choices::ALL);
    }

    #[test]
    fn limits_are_in_mib_and_their_defaults_follow_the_machine() {
        let limits = |keys: &str, gib: u64| {
            let mut system = System::parse(&format!("{keys}\n[test]\nonce = 'a'"), Path::new("")).unwrap();
            system.limits.room = Room { memory: gib << 30, disk: (2 * gib) << 30 };
            [Limit::Output, Limit::Memory, Limit::Disk].map(|limit| system.limits.bytes(limit))
        };
        assert_eq!(limits("", 0), [256 << 20, 4 << 30, 4 << 30]);
        assert_eq!(limits("", 10), [5 << 30, 9 << 30, 18 << 30]);
        assert_eq!(
            limits("output-limit = 1\nmemory-limit = 2\ndisk-limit = 3", 10),
            [1 << 20, 2 << 20, 3 << 20]
        );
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
            ("disk-limit = 0\n[servers]\nrun = 'a'", 3, "a whole number from 1"),
            ("rate = 0\n[servers]\nrun = 'a'", 3, "more than 0"),
            ("consistency-models = 'strong'\n[servers]\nrun = 'a'", 3, "strict-serializable"),
            ("[servers]\nrun = 'a'\nfiles.'../x' = ''", 5, "inside the server's folder"),
            ("[servers]\nrun = 'a'\nfiles.a.conf = ''", 5, "needs quotes"),
            ("[servers]\nrun = 'a'\neach.name = ''", 5, "cannot be the name"),
            ("[servers]\nrun = ['./a', '--port', '1']", 4, r#"write run = "./a --port 1""#),
            ("[servers]\nrun = ['python3.11', 'a.py']", 4, "the words of one"),
            ("[servers]\nrun = ['a', 'a.conf']", 4, "the words of one"),
            ("[servers]\nrun = 'a'\nready = ['b', 'c']", 5, "must be one string"),
            ("[servers]\nrun = 'a'\nenv.A = '{nmae}'", 5, "did you mean `name`?"),
            ("[servers]\nrun = 'a'\nrestart = 'yes'", 5, "true or false"),
            ("[servers]\nrun = 'a'\n[test]\nrun = ['./audit', 'n1']", 6, "the words of one"),
            ("[servers]\nrun = 'a'\n[test]\nsetup = 'b'", 5, "needs `run`"),
            ("[servers]\nrun = 'a'\n[test]\nfaults = []", 6, "belongs above"),
            ("[servers]\nrun = 'a'\n[test]\nfolder = 'absent'", 6, "cannot read the folder"),
            ("[servers]\nrun = 'a'\n[test]\nfolder = 'src'", 6, "has no driver"),
            ("[servers]\nrun = 'a'\n[custom-faults.kill]\nbegin = 'b'", 5, "cannot be the name"),
            ("[servers]\nrun = 'a'\n[custom-faults.x]\nend = 'b'", 5, "needs `begin` or `offline`"),
            ("[servers]\nrun = 'a'\n[custom-faults.x]\nbegin = 'b'", 5, "add \"x\" to `faults`"),
        ] {
            let mistake = System::parse(&format!("{TOP}{rest}"), Path::new("")).unwrap_err();
            assert!(mistake.line == line && mistake.what.contains(what), "{rest}: {mistake:?}");
        }
    }
}
