//! Starts five boxes (server processes) for a benchmark: one for the clients and four for the store. The
//! store initially uses at most three of its boxes.

use std::fmt::{self, Write as _};
use std::io::{BufRead, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use ovid_server::config::Configuration;
use ovid_testbed::bench::boxes::BoxesFile;
use ovid_testbed::bench::groups::{Folder, Group};
use ovid_testbed::bench::system::Ports;
use ovid_testbed::sim::layout::Layout;
use serde_json::json;

use super::Options;
use crate::reload::{self, retry};

#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// One store agent with a local log.
    Single,
    /// Three store agents with one replicated log. Clients send directly to the leader, without a front (the
    /// shard router).
    Group,
    Shards(u32),
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Single => f.write_str("one box"),
            Self::Group => f.write_str("one group, at its leader"),
            Self::Shards(count) => write!(f, "shards: {count}"),
        }
    }
}

pub(super) struct Store {
    file: BoxesFile,
    boxes: Vec<SocketAddr>,
    sessions: Vec<Session>,
    _processes: Vec<Group>,
    _folder: Folder,
}

impl Store {
    pub(super) fn start(shape: Shape, options: &Options, ports: Ports) -> anyhow::Result<Self> {
        let folder = Folder::create_in(&options.data, "ovid-bench-shards")?;
        let (boxes, controls) =
            (addresses(ports.link_base, CLIENTS + 1)?, addresses(ports.master_base, CLIENTS + 1)?);
        let mut file = entries(shape, &boxes, options.clients);
        boxes
            .iter()
            .zip(&controls)
            .for_each(|(on, control)| file.settings(*on, *control, Some(folder.path())));
        let path = folder.path().join("grid.json");
        file.clone().write(&path)?;
        let start = |on: &SocketAddr| {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["grid", "run", "--die-with-parent"]).arg(&path).arg(on.to_string());
            Group::start(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()))
        };
        let processes = boxes.iter().map(start).collect::<anyhow::Result<_>>()?;
        let configuration = reload::configuration(&file)?;
        reload::settle(&configuration, TIMEOUT)?;
        // Transfer leadership to the preferred leaders now, so that it does not move during the measurement.
        for (id, entry) in &configuration.agents {
            if entry.is_replicated() && entry.part().map_or(id.as_str() == "store-1", |part| part.leads) {
                let control =
                    configuration.settings_of(entry.on).control.context("the box has no control port")?;
                let mut session = Session::attach(control, id.as_str())?;
                retry(Instant::now() + TIMEOUT, || session.ask(&format!("log transfer {id}"), "ok"))?;
            }
        }
        let attach = |client| Session::attach(controls[CLIENTS], &format!("client-{client}"));
        let sessions = (0..options.clients).map(attach).collect::<anyhow::Result<_>>()?;
        Ok(Self { file, boxes, sessions, _processes: processes, _folder: folder })
    }

    /// Makes each client put one value for each number in `keys`, one request at a time. Each client has its
    /// own keys. Returns the total number of puts.
    pub(super) fn put(&mut self, keys: Range<u64>, bytes: usize) -> anyhow::Result<u64> {
        let value = "v".repeat(bytes);
        for (client, session) in self.sessions.iter_mut().enumerate() {
            let mut lines = String::new();
            keys.clone().try_for_each(|key| writeln!(lines, "put k{key}-{client} {value}"))?;
            session.0.get_mut().write_all(lines.as_bytes())?;
        }
        for session in &mut self.sessions {
            keys.clone().try_for_each(|_| session.expect("ok"))?;
        }
        Ok((keys.end - keys.start) * self.sessions.len() as u64)
    }

    /// Reads and verifies the first client's keys until `is_over` is set. Returns the latency of the slowest
    /// read.
    pub(super) fn longest_read(
        &mut self,
        keys: u64,
        bytes: usize,
        is_over: &AtomicBool,
    ) -> anyhow::Result<Duration> {
        let (mut longest, answer) = (Duration::ZERO, format!("value {}", "v".repeat(bytes)));
        for key in (0..keys).cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let begun = Instant::now();
            self.sessions[0].ask(&format!("get k{key}-0"), &answer)?;
            longest = longest.max(begun.elapsed());
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(longest)
    }

    /// Returns a configuration with `shards` shards in which the fourth box replaces the first.
    pub(super) fn moved(&mut self, shards: u32) -> anyhow::Result<Configuration> {
        let layout =
            Layout { boxes: self.boxes[..CLIENTS].to_vec(), drain: vec![self.boxes[0]], replicas: 3, shards };
        self.file.set("store", layout.entry(&json!({})));
        reload::configuration(&self.file)
    }
}

fn entries(shape: Shape, boxes: &[SocketAddr], clients: usize) -> BoxesFile {
    let (mut file, none) = (BoxesFile::default(), json!({}));
    let members = ["store-1", "store-2", "store-3"];
    match shape {
        Shape::Single => file.agent(members[0], "kvs", boxes[0], &json!({"log": "local"}), &none),
        Shape::Group => {
            for (id, on) in members.iter().zip(boxes) {
                file.agent(id, "kvs", *on, &json!({"log": {"members": members}}), &none);
            }
        }
        Shape::Shards(shards) => {
            file.set(
                "store",
                Layout { boxes: boxes[..3].to_vec(), drain: Vec::new(), replicas: 3, shards }.entry(&none),
            );
        }
    }
    let target = if matches!(shape, Shape::Shards(_)) { "store" } else { members[0] };
    for client in 0..clients {
        file.agent(
            &format!("client-{client}"),
            "client",
            boxes[CLIENTS],
            &none,
            &json!({"kvs": {target: 1}}),
        );
    }
    file
}

/// `count` addresses on consecutive ports from `base`. Fails if a port is in use, because the benchmark
/// would otherwise reconfigure whatever box is running there.
pub(super) fn addresses(base: u16, count: usize) -> anyhow::Result<Vec<SocketAddr>> {
    let address = |number| {
        let at = SocketAddr::from((
            Ipv4Addr::LOCALHOST,
            base.checked_add(number)
                .context("a port would exceed 65535: lower --link-base or --master-base")?,
        ));
        std::net::TcpListener::bind(at).with_context(|| {
            format!("cannot use {at}; choose other ports with --link-base and --master-base")
        })?;
        Ok(at)
    };
    (0..).take(count).map(address).collect()
}

/// A control connection that is attached to an agent.
struct Session(BufReader<TcpStream>);

impl Session {
    fn attach(control: SocketAddr, agent: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(control)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut session = Self(BufReader::new(stream));
        session.ask(&format!("attach {agent}"), &format!("attached {agent}"))?;
        Ok(session)
    }

    fn ask(&mut self, line: &str, answer: &str) -> anyhow::Result<()> {
        self.0.get_mut().write_all(format!("{line}\n").as_bytes())?;
        self.expect(answer)
    }

    fn expect(&mut self, answer: &str) -> anyhow::Result<()> {
        let mut line = String::new();
        self.0.read_line(&mut line).context("no response from the store")?;
        ensure!(line.trim_end() == answer, "expected {answer:.40}, got {line:.200}");
        Ok(())
    }
}

/// The index of the clients' box.
const CLIENTS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(60);
