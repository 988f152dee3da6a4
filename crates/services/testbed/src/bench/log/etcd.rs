//! The driver for an installed etcd. Each record is a gRPC `Put` of a new key, as etcd's own clients would
//! send it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;

use super::http2::{Calls, Reply, bytes_field, field, push_bytes};
use super::place::{LogState, Place};
use super::wire::{Answer, Wire};
use super::{ELECTION_MS, HEARTBEAT_MS};

/// Field numbers from etcd's `rpc.proto`.
const PUT_KEY: u8 = 1;
const PUT_VALUE: u8 = 2;
const STATUS_HEADER: u64 = 1;
const HEADER_MEMBER: u64 = 2;
const STATUS_LEADER: u64 = 4;
const STATUS_APPLIED: u64 = 7;

/// The command that starts member `id`. It sets the names, the addresses, the log level, and the same
/// timeouts as for the other measured systems. It also raises the storage quota. All other settings keep
/// their defaults.
pub(super) fn command(program: &Path, places: &[Place], id: usize) -> Command {
    let place = &places[id];
    let client = format!("http://127.0.0.1:{}", place.client_port);
    let peer = format!("http://127.0.0.1:{}", place.peer_port);
    let all: Vec<String> = places
        .iter()
        .enumerate()
        .map(|(other, place)| format!("m{other}=http://127.0.0.1:{}", place.peer_port))
        .collect();
    let mut command = Command::new(program);
    command
        .args(["--name", &format!("m{id}"), "--logger", "zap", "--log-level", "error"])
        .arg("--data-dir")
        .arg(&place.folder)
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .args(["--initial-cluster", &all.join(","), "--initial-cluster-state", "new"])
        .args(["--election-timeout", &ELECTION_MS.to_string()])
        .args(["--heartbeat-interval", &HEARTBEAT_MS.to_string()])
        // Raise the default 2 GB quota, which a long run could exceed.
        .args(["--quota-backend-bytes", "8589934592"])
        // On some architectures, Debian's build of etcd starts only if this variable is set. On the others,
        // the variable has no effect.
        .env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH);
    command
}

/// The state that a member reports; `None` if it does not answer.
pub(super) fn role(place: &Place) -> Option<LogState> {
    let mut stream = place.connect().ok()?;
    let status = ask(&mut stream, "/etcdserverpb.Maintenance/Status", &[], place).ok()?;
    let own = field(bytes_field(&status, STATUS_HEADER)?, HEADER_MEMBER)?;
    Some(LogState {
        is_leader: field(&status, STATUS_LEADER) == Some(own),
        // Omit the term. During an election, etcd may report the new term together with the old leader, so
        // two servers could appear to lead in the same term.
        term: None,
        applied: field(&status, STATUS_APPLIED)?,
    })
}

/// Makes one gRPC call and waits for the response.
fn ask(stream: &mut TcpStream, path: &'static str, message: &[u8], place: &Place) -> anyhow::Result<Vec<u8>> {
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    let mut out = Vec::new();
    let mut calls = Calls::new(path, authority(place), &mut out);
    calls.call(message, &mut out)?;
    let mut replies: Vec<Reply> = Vec::new();
    let mut buffer = [0; 16_384];
    while replies.is_empty() {
        stream.write_all(&out)?;
        out.clear();
        let count = stream.read(&mut buffer)?;
        anyhow::ensure!(count > 0, "the server closed the connection");
        calls.take(&buffer[..count], &mut replies, &mut out)?;
    }
    replies.remove(0).message.with_context(|| format!("{path} failed"))
}

fn authority(place: &Place) -> String {
    format!("127.0.0.1:{}", place.client_port)
}

/// A client that stores each record with a `Put`.
pub(super) struct EtcdWire {
    authority: String,
    /// The key prefix that makes this connection's keys unique.
    connection: u64,
    calls: Option<Calls>,
    replies: Vec<Reply>,
    message: Vec<u8>,
}

impl EtcdWire {
    pub(super) fn new(place: &Place, connection: u64) -> Self {
        Self {
            authority: authority(place),
            connection,
            calls: None,
            replies: Vec::new(),
            message: Vec::new(),
        }
    }
}

impl Wire for EtcdWire {
    fn open(&mut self, stream: &mut TcpStream) -> anyhow::Result<()> {
        let mut out = Vec::new();
        self.calls = Some(Calls::new("/etcdserverpb.KV/Put", self.authority.clone(), &mut out));
        stream.write_all(&out).context("cannot send the HTTP/2 preface")
    }

    fn append(&mut self, number: u32, record: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
        self.message.clear();
        push_bytes(&mut self.message, PUT_KEY, format!("{:04}.{number:08}", self.connection).as_bytes());
        push_bytes(&mut self.message, PUT_VALUE, record);
        self.calls.as_mut().context("the connection was not opened")?.call(&self.message, out)
    }

    fn take(&mut self, bytes: &[u8], answers: &mut Vec<Answer>, out: &mut Vec<u8>) -> anyhow::Result<()> {
        let calls = self.calls.as_mut().context("the connection was not opened")?;
        calls.take(bytes, &mut self.replies, out)?;
        answers.extend(self.replies.drain(..).map(|reply| Answer {
            number: reply.call,
            refusal: reply.message.is_none().then(|| "the put failed".to_owned()),
        }));
        Ok(())
    }
}
