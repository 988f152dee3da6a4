//! The engines that the log benchmark can measure. An *engine* is an implementation of a replicated log:
//! ours, or another installed system. Each engine knows how to start its servers, find the leader and append
//! records.

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::Context;
use ovid_log::jetstream::can_sync;
use ovid_server::config::member_name;

use super::etcd::{self, EtcdWire};
use super::jetstream::{self, JetStreamWire};
use super::ours::{self, LineWire};
use super::place::{LogState, Place};
use super::wire::Wire;

/// A service on ovid's replicated log that has its own client protocol.
pub trait Service: Debug + Send + Sync {
    /// The name in tables.
    fn name(&self) -> &'static str;

    /// Describes the service, and what counts as one record for it.
    fn describe(&self) -> String;

    /// Writes the configuration of all boxes, with `attrs` as additional attributes.
    fn write_configuration(
        &self,
        places: &[Place],
        folder: &Path,
        attrs: &[(&str, &str)],
    ) -> anyhow::Result<()>;

    /// The state that server `id` reports; `None` if it does not answer.
    fn state(&self, place: &Place, id: usize) -> Option<LogState>;

    /// The protocol of one client connection.
    fn wire(&self, connection: u64) -> Box<dyn Wire>;
}

/// An engine to measure.
#[derive(Debug, Clone)]
pub enum Engine {
    /// Ovid's own boxes, started from this executable, with a replicated log.
    Ours,
    /// Like `Ours`, but the service stores each record as a row, so that the log can be compacted.
    Rows,
    /// Like `Ours`, but the service is a state machine that counts records under this many keys.
    Counter(u32),
    /// One box with a local log, which bypasses consensus.
    Local,
    /// A server that responds immediately and stores nothing. Measuring it shows the load generator's own
    /// limit.
    Echo,
    /// Boxes that run the given service on a replicated log.
    Service(Arc<dyn Service>),
    /// An installed etcd.
    Etcd(PathBuf),
    /// An installed nats-server with `JetStream`.
    Nats(PathBuf),
    /// Like [`Engine::Rows`], but with the log stored on three instances of an installed nats-server.
    OnJetStream(PathBuf),
}

impl Engine {
    /// The name in tables.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Ours => "ovid",
            Self::Rows => "rows",
            Self::Counter(1) => "counter",
            Self::Counter(_) => "counters",
            Self::Local => "local",
            Self::Echo => "echo",
            Self::Service(service) => service.name(),
            Self::Etcd(_) => "etcd",
            Self::Nats(_) => "nats",
            Self::OnJetStream(_) => "on-jetstream",
        }
    }

    /// The column title: the engine's name and, if known, its version.
    pub(super) fn title(&self) -> String {
        let ours = env!("CARGO_PKG_VERSION");
        let versioned = |program: &Path| {
            let output = output_of(program, "--version", "").unwrap_or_default();
            let version = version_in(&output).map_or_default(|version| format!(" {version}"));
            format!("{}{version}", self.name())
        };
        match self {
            Self::Ours => format!("ovid {ours}, log only"),
            Self::Rows => format!("ovid {ours}, with rows"),
            Self::Etcd(program) | Self::Nats(program) | Self::OnJetStream(program) => versioned(program),
            Self::Local | Self::Echo | Self::Service(_) | Self::Counter(_) => self.name().to_owned(),
        }
    }

    /// How many servers the engine actually runs when `wanted` servers are requested.
    pub(in crate::bench) fn servers(&self, wanted: usize) -> usize {
        if matches!(self, Self::Local | Self::Echo) { 1 } else { wanted }
    }

    /// Whether another server takes over when one is killed.
    pub(in crate::bench) fn is_replicated(&self) -> bool {
        !matches!(self, Self::Local | Self::Echo)
    }

    /// Whether the data survives a restart.
    pub(in crate::bench) fn is_durable(&self) -> bool {
        !matches!(self, Self::Echo)
    }

    /// Describes the engine's version and durability guarantee.
    pub(in crate::bench) fn describe(&self) -> anyhow::Result<String> {
        Ok(match self {
            Self::Ours => "ovid, log only: acknowledges once a majority has called fdatasync; unlike a \
                store, its service keeps no records"
                .to_owned(),
            Self::Rows => "ovid, with rows: acknowledges once a majority has called fdatasync; its service \
                keeps each record in a database, as stores do"
                .to_owned(),
            Self::Counter(keys) => format!(
                "{}: a state machine on ovid's log with {keys} key(s); a record is a command in JSON",
                self.name()
            ),
            Self::Service(service) => service.describe(),
            Self::Local => "local: one box of ovid, acknowledges after its own fdatasync".to_owned(),
            Self::Echo => "echo: responds immediately, stores nothing, guarantees nothing".to_owned(),
            Self::OnJetStream(program) => {
                let nats = Self::Nats(program.clone()).describe()?;
                format!(
                    "on-jetstream: ovid with rows, with its log on three nats-servers; these count towards \
                     CPU, memory and disk use, but are never killed or frozen; {nats}"
                )
            }
            Self::Etcd(program) => {
                let output = output_of(program, "--version", "etcd-server")?;
                let version = output.lines().next().unwrap_or_default();
                format!("{version}: acknowledges once a majority has called fdatasync; clients use gRPC")
            }
            Self::Nats(program) => {
                let version = output_of(program, "--version", "nats-server")?;
                format!("{}, JetStream: {}", version.trim(), SyncPolicy::of(&version).describe())
            }
        })
    }

    /// Writes the configuration files of the servers.
    pub(in crate::bench) fn prepare(
        &self,
        places: &[Place],
        folder: &Path,
        attrs: &[(&str, &str)],
    ) -> anyhow::Result<()> {
        match self {
            Self::Ours | Self::Rows | Self::Local => ours::write_configuration(
                places,
                folder,
                matches!(self, Self::Local),
                matches!(self, Self::Rows),
            ),
            Self::Counter(_) => ours::write_counter_configuration(places, folder),
            Self::OnJetStream(_) => ours::write_configuration(places, folder, false, true),
            Self::Service(service) => service.write_configuration(places, folder, attrs),
            Self::Echo | Self::Etcd(_) | Self::Nats(_) => Ok(()),
        }
    }

    /// The command that starts server `id`.
    pub(in crate::bench) fn command(
        &self,
        places: &[Place],
        folder: &Path,
        id: usize,
    ) -> anyhow::Result<Command> {
        match self {
            Self::Ours
            | Self::Rows
            | Self::Local
            | Self::OnJetStream(_)
            | Self::Service(_)
            | Self::Counter(_) => ours::command(places, folder, id),
            Self::Echo => {
                let mut command =
                    Command::new(std::env::current_exe().context("cannot find this executable")?);
                command.args(["bench", "node", "echo", "0", "1", &places[id].client_port.to_string()]);
                Ok(command)
            }
            Self::Etcd(program) => Ok(etcd::command(program, places, id)),
            Self::Nats(program) => {
                let version = output_of(program, "--version", "nats-server")?;
                jetstream::command(program, places, id, SyncPolicy::of(&version) != SyncPolicy::Periodic)
            }
        }
    }

    /// Completes the setup once the servers are running. The caller should retry after an error.
    pub(in crate::bench) fn complete(&self, places: &[Place]) -> anyhow::Result<()> {
        match self {
            Self::Nats(_) => jetstream::create_stream(&places[0], places.len()),
            _ => Ok(()),
        }
    }

    /// The state that each server reports; `None` if it does not answer.
    pub(in crate::bench) fn states(&self, places: &[Place]) -> Vec<Option<LogState>> {
        let each = |role: &dyn Fn(usize, &Place) -> Option<LogState>| {
            places.iter().enumerate().map(|(id, place)| role(id, place)).collect()
        };
        match self {
            Self::Ours | Self::Rows | Self::OnJetStream(_) => each(&|id, place| ours::role(place, id)),
            Self::Counter(_) => {
                each(&|id, place| ours::state_at(place.client_port, &member_name("counter", 1, id + 1)))
            }
            Self::Service(service) => each(&|id, place| service.state(place, id)),
            // A single server counts as the leader as soon as it accepts a connection.
            Self::Local | Self::Echo => each(&|_, place| {
                place.connect().ok().map(|_| LogState { is_leader: true, term: None, applied: 0 })
            }),
            Self::Etcd(_) => each(&|_, place| etcd::role(place)),
            Self::Nats(_) => {
                let all = places.iter().find_map(|place| jetstream::states(place, places.len()));
                all.map_or_else(
                    || places.iter().map(|_| None).collect(),
                    |all| all.into_iter().map(Some).collect(),
                )
            }
        }
    }

    /// The protocol for a client of server `id`. `connection` must be unique within the cluster.
    pub(in crate::bench) fn wire(&self, place: &Place, id: usize, connection: u64) -> Box<dyn Wire> {
        match self {
            Self::Ours | Self::Rows | Self::Local | Self::OnJetStream(_) => Box::new(LineWire::of_member(id)),
            Self::Counter(keys) => Box::new(LineWire::of_counter(id, *keys)),
            Self::Echo => Box::new(LineWire::default()),
            Self::Service(service) => service.wire(connection),
            Self::Etcd(_) => Box::new(EtcdWire::new(place, connection)),
            Self::Nats(_) => Box::new(JetStreamWire::new(connection)),
        }
    }
}

/// How often a nats-server actually syncs to disk when it is configured with `sync_interval: always`. This
/// depends on its version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SyncPolicy {
    /// Every two minutes, because this version does not support the setting.
    Periodic,
    /// The stream's messages are synced before the acknowledgement, but the Raft log only every two minutes.
    Messages,
    /// Both the messages and the Raft log are synced before the acknowledgement.
    Always,
}

impl SyncPolicy {
    /// Determines the behaviour from the output of `--version`.
    fn of(output: &str) -> Self {
        let number = version_in(output).unwrap_or_default();
        // Use only the leading digits of each dot-separated part, since a part may look like `0-RC`.
        let part = |part: &str| part.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok();
        let parts: Vec<u32> = number.split('.').map(|text| part(text).unwrap_or(0)).collect();
        match parts.as_slice() {
            _ if can_sync(number) => Self::Always,
            [major, minor, ..] if (*major, *minor) >= (2, 10) => Self::Messages,
            _ => Self::Periodic,
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Self::Periodic => {
                "SYNCS EVERY TWO MINUTES, so no acknowledged record is durable; `sync_interval: always` \
                 needs version 2.10, and covers the Raft log only from 2.10.23"
            }
            Self::Messages => {
                "sync_interval: always, but ITS RAFT LOG IS SYNCED EVERY TWO MINUTES, so an acknowledged \
                 record may be lost; versions 2.10.23 and later sync it on every write"
            }
            Self::Always => "sync_interval: always, acknowledges once a majority has called fsync",
        }
    }
}

/// The version in a program's output: the first word that begins with a digit, or with a `v` and a digit.
pub(super) fn version_in(output: &str) -> Option<&str> {
    let mut words = output.split_ascii_whitespace().map(|word| word.strip_prefix('v').unwrap_or(word));
    words.find(|word| word.starts_with(|letter: char| letter.is_ascii_digit()))
}

/// Runs a program with its version option and returns the output.
fn output_of(program: &Path, option: &str, package: &str) -> anyhow::Result<String> {
    let output = Command::new(program).arg(option).output().with_context(|| {
        format!(
            "cannot start `{}`: is it installed? Debian's package is {package}, and --peer-bin takes a path",
            program.display()
        )
    })?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_later_versions_sync_their_raft_log_before_they_acknowledge() {
        for (output, sync) in [
            ("nats-server: v2.9.10\n", SyncPolicy::Periodic),
            ("nats-server: v2.10.0\n", SyncPolicy::Messages),
            ("nats-server: v2.10.22\n", SyncPolicy::Messages),
            ("nats-server: v2.10.23-RC.1\n", SyncPolicy::Always),
            ("nats-server: v2.15.1\n", SyncPolicy::Always),
            ("nats-server: v3.0.0-dev\n", SyncPolicy::Always),
            ("something else", SyncPolicy::Periodic),
        ] {
            assert_eq!(SyncPolicy::of(output), sync, "{output}");
        }
    }

    #[test]
    fn versions_are_found_in_the_output_of_programs() {
        assert_eq!(version_in("etcd Version: 3.5.1\nGit SHA: e8732fb5f\n"), Some("3.5.1"));
        assert_eq!(version_in("nats-server: v2.15.1\n"), Some("2.15.1"));
        assert_eq!(version_in("what?"), None);
        // If the program is missing, the title just omits the version. `describe` reports the error later.
        assert_eq!(Engine::Nats(PathBuf::from("/nowhere/nats")).title(), "nats");
    }

    #[test]
    fn the_error_names_a_missing_program() {
        let missing = Engine::Etcd(PathBuf::from("/nowhere/etcd"));
        let error = missing.describe().unwrap_err().to_string();
        assert!(error.contains("/nowhere/etcd") && error.contains("--peer-bin"), "{error}");
    }
}
