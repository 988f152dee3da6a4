//! A client for the control port of a box (a server process that hosts agents). The port accepts
//! administrative commands in a line-based text protocol.

mod connection;

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::Context as _;
use ovid_agent::SecretText;
use ovid_agent::grid::BoxAddress;
use ovid_agent::health::{Problem, ProblemKind};
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::printable;
use ovid_server::cli::names::{is_local_host, resolve_host};
use ovid_server::config::{Configuration, Reported};
use ovid_server::reactor::{Trust, connect_to_server};
use ovid_server::server::{AgentStatus, CONTROL_TOKEN_VARIABLE, DENIED};
use serde::Deserialize;
use thiserror::Error;

pub use self::connection::Connection;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum length of a response.
const LINE_BYTES_MAX: u64 = 16 << 20;

/// Why a request to a box's control port failed.
#[derive(Debug, Error)]
pub enum ControlError {
    /// The configuration gives the box no control port.
    #[error("has no control port")]
    NoPort,
    /// The box runs on another machine, and its control port is on that machine's loopback interface.
    #[error("is on another machine")]
    Elsewhere,
    /// No process listens at the address, or this machine cannot reach it.
    #[error("cannot be reached at {0}: {1}")]
    Unreachable(SocketAddr, io::Error),
    /// The port belongs to a user who is not trusted. Nothing was sent.
    #[error("was not asked: {0}")]
    Untrusted(io::Error),
    /// The box accepted the connection, but then timed out or closed the connection.
    #[error("does not answer at {0}: {1}")]
    NoResponse(SocketAddr, io::Error),
    /// The port must use TLS, but the handshake failed or the box's certificate cannot be verified.
    #[error("cannot be reached with TLS at {0}: {1}")]
    Tls(SocketAddr, String),
    /// The box responded with an error.
    #[error("refused: {0}")]
    Refused(String),
    /// The response was malformed or came from a different box.
    #[error("{0} sent an unexpected response: {1}")]
    InvalidResponse(SocketAddr, String),
}

/// The status that a box reports.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Status {
    /// The address of the box.
    #[serde(rename = "box")]
    pub(crate) on: BoxAddress,
    /// The time since the box started.
    pub(crate) uptime_ms: u64,
    pub agents: Vec<AgentStatus>,
    /// The other boxes that this box knows about.
    pub(crate) boxes: Vec<PeerStatus>,
    /// The bytes in the send queues to other boxes.
    #[serde(default)]
    pub(crate) bytes_queued: u64,
    /// The number of frames (messages between agents) that could not be sent or were invalid.
    #[serde(default)]
    pub(crate) frames_dropped: u64,
    /// The number of frames that were dropped by a configured network fault.
    #[serde(default)]
    pub(crate) frames_lost_on_purpose: u64,
    /// Whether the box may use unencrypted connections to other machines.
    #[serde(default)]
    pub plain: bool,
    /// The box's health report. Earlier versions send none.
    #[serde(default)]
    problems: Option<Vec<Problem>>,
    #[serde(default)]
    warnings: Vec<Problem>,
}

/// One box's view of another box.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct PeerStatus {
    pub(crate) address: BoxAddress,
    /// `alive`, `suspected` or `absent`.
    pub(crate) state: String,
}

/// Merges the health reports of boxes. Links are left out, because a command also knows which boxes it has
/// not reached.
pub fn problems<'s>(statuses: impl IntoIterator<Item = &'s Status>) -> Vec<String> {
    let mut problems: Vec<Problem> = statuses.into_iter().flat_map(Status::problems).collect();
    problems.retain(|problem| problem.kind != ProblemKind::Link);
    problems.sort();
    problems.dedup();
    problems.into_iter().map(|problem| printable(&problem.text, "").into_owned()).collect()
}

/// Merges the warnings of boxes, as lines to print.
pub fn warnings<'s>(statuses: impl IntoIterator<Item = &'s Status>) -> Vec<String> {
    let warnings = statuses.into_iter().flat_map(|status| &status.warnings);
    warnings.map(|warning| format!("warning: {}", printable(&warning.text, ""))).collect()
}

/// Says for each replicated log how many more failures it survives, according to its most cautious member.
pub fn failure_tolerances<'s>(statuses: impl IntoIterator<Item = &'s Status>) -> Vec<String> {
    let mut logs = SortedMap::new();
    for log in statuses.into_iter().flat_map(|status| &status.agents).filter_map(|agent| agent.log.as_ref()) {
        let is_writable =
            log.leader.is_some() && log.problems("").iter().all(|it| it.kind != ProblemKind::Writes);
        let Some(tolerance) = log.failure_tolerance.filter(|_| is_writable) else { continue };
        let mut voters: Vec<&str> = log.members.iter().filter(|it| it.votes).map(|it| &*it.name).collect();
        voters.sort_unstable();
        let least = logs.entry(voters.join(", ")).or_insert(tolerance);
        *least = tolerance.min(*least);
    }
    let line = |(voters, count): (String, u32)| {
        let failures = if count == 1 { "failure" } else { "failures" };
        format!("the log of {} survives {count} more {failures}", printable(&voters, ""))
    };
    logs.into_iter().map(line).collect()
}

impl Status {
    fn problems(&self) -> Vec<Problem> {
        if let Some(problems) = &self.problems {
            return problems.clone();
        }
        let closed = self.agents.iter().filter(|agent| agent.counters.get("port_failing") == Some(&1));
        let closed =
            closed.map(|agent| Problem::new(ProblemKind::Port, &agent.id, "cannot open its HTTP port"));
        self.agents.iter().flat_map(AgentStatus::problems).chain(closed).collect()
    }

    /// How many of the other boxes are alive, formatted as `alive/total`.
    pub(crate) fn seen(&self) -> String {
        let alive = self.boxes.iter().filter(|peer| peer.state == "alive").count();
        format!("{alive}/{}", self.boxes.len())
    }

    /// The ids of the agents, separated by commas.
    pub(crate) fn ids(&self) -> String {
        self.agents.iter().map(|agent| agent.id.as_str()).collect::<Vec<_>>().join(", ")
    }
}

/// A connection to the control port of one box.
#[derive(Debug)]
pub struct Control {
    on: BoxAddress,
    address: SocketAddr,
    stream: BufReader<Connection>,
}

impl Control {
    /// Connects to the box that has the address `on` in `configuration`.
    pub fn connect(configuration: &Configuration, on: BoxAddress) -> Result<Self, ControlError> {
        Self::connect_with_status(configuration, on).map(|(control, _)| control)
    }

    /// Like [`Self::connect`], and also returns the box's status. The status is requested to verify the box's
    /// identity: a different box may be listening at the control address, and must never get this box's
    /// commands.
    pub(super) fn connect_with_status(
        configuration: &Configuration,
        on: BoxAddress,
    ) -> Result<(Self, Status), ControlError> {
        let settings = configuration.settings_of(on);
        let address = settings.control_of(on).ok_or(ControlError::NoPort)?;
        let identify = |address| {
            let mut control = Self::dial(configuration, on, address)?;
            // The token is sent only on demand. Earlier versions would log it as an unknown command.
            let status = match (control.status(), token()) {
                (Err(ControlError::Refused(why)), Some(token)) if why.starts_with(DENIED) => {
                    control = Self::dial(configuration, on, address)?;
                    control.ask(&format!("auth {}", token.expose()))?;
                    control.status()
                }
                (status, _) => status,
            };
            status.map(|status| (control, status))
        };
        // A box falls back to a spare loopback address if its default control address is taken. Try the spare
        // first, because in that case the default would reach another program. The spare is tried only on
        // Linux, since other systems have just one IPv4 loopback address.
        let spare = settings.spare_control_of(on).filter(|_| cfg!(target_os = "linux"));
        let found = match spare.map(identify) {
            None | Some(Err(ControlError::Unreachable(..))) => identify(address),
            Some(found) => found,
        };
        found.map_err(|error| {
            if address.ip().is_loopback() && is_elsewhere(on) { ControlError::Elsewhere } else { error }
        })
    }

    fn dial(
        configuration: &Configuration,
        on: BoxAddress,
        address: SocketAddr,
    ) -> Result<Self, ControlError> {
        let is_encrypted = configuration.settings_of(on).encrypts_control_port();
        let open = |ip| -> io::Result<TcpStream> {
            let at = SocketAddr::new(ip, address.port());
            // TLS authenticates the box by its certificate, so the listener's user need not be checked.
            let stream = if is_encrypted {
                TcpStream::connect_timeout(&at, CONNECT_TIMEOUT)?
            } else {
                connect_to_server(at, CONNECT_TIMEOUT)?
            };
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
            stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
            // A socket that dials an unused local port can end up connected to itself. Report that as
            // "connection refused".
            if stream.local_addr()? == stream.peer_addr()? {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            Ok(stream)
        };
        let mut why = io::Error::other("the host name cannot be resolved now");
        for ip in resolve_host(address.ip()) {
            match open(ip) {
                Ok(stream) => {
                    let secured = secure(stream, configuration, on);
                    let stream = secured.map_err(|error| ControlError::Tls(address, format!("{error:#}")))?;
                    return Ok(Self { on, address, stream: BufReader::new(stream) });
                }
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    return Err(ControlError::Untrusted(error));
                }
                Err(error) => why = error,
            }
        }
        Err(ControlError::Unreachable(address, why))
    }

    /// Sends a one-line request and waits for the one-line response.
    pub fn ask(&mut self, line: &str) -> Result<String, ControlError> {
        self.send(line).map_err(|error| self.silent(error))?;
        let answer = self.line()?;
        match answer.strip_prefix("error ") {
            Some(what) => Err(ControlError::Refused(what.to_owned())),
            None => Ok(answer),
        }
    }

    /// Requests the status of the box.
    pub fn status(&mut self) -> Result<Status, ControlError> {
        let answer = self.ask("status")?;
        let status: Status = serde_json::from_str(&answer).map_err(|error| {
            ControlError::InvalidResponse(self.address, format!("{error} in {}", short(&answer)))
        })?;
        if status.on == self.on {
            Ok(status)
        } else {
            Err(ControlError::InvalidResponse(self.address, format!("it identifies as box {}", status.on)))
        }
    }

    /// Returns the underlying stream, including any buffered bytes, for a session that is not
    /// request-response.
    pub fn into_stream(self) -> io::Result<BufReader<Connection>> {
        self.stream.get_ref().socket().set_read_timeout(None)?;
        // A box stops reading from a session while the session's earlier commands are pending.
        self.stream.get_ref().socket().set_write_timeout(None)?;
        Ok(self.stream)
    }

    fn send(&mut self, line: &str) -> io::Result<()> {
        // Write the line and its newline in one call, so that they are sent together.
        self.stream.get_mut().write_all(format!("{line}\n").as_bytes())
    }

    fn line(&mut self) -> Result<String, ControlError> {
        let mut bytes = Vec::new();
        let read = (&mut self.stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes);
        match read {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                let what = format!("timed out after {} s", RESPONSE_TIMEOUT.as_secs());
                return Err(self.silent(io::Error::new(io::ErrorKind::TimedOut, what)));
            }
            Err(error) => return Err(self.silent(error)),
            Ok(_) => {}
        }
        if bytes.pop() != Some(b'\n') {
            let closed = io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection");
            return Err(self.silent(closed));
        }
        String::from_utf8(bytes)
            .map_err(|_| ControlError::InvalidResponse(self.address, "not UTF-8".to_owned()))
    }

    fn silent(&self, error: io::Error) -> ControlError {
        ControlError::NoResponse(self.address, error)
    }
}

/// Starts TLS on a new connection to the box `on`, if its control port needs that.
fn secure(socket: TcpStream, configuration: &Configuration, on: BoxAddress) -> anyhow::Result<Connection> {
    let settings = configuration.settings_of(on);
    if !settings.encrypts_control_port() {
        return Ok(Connection::plain(socket));
    }
    let tls = settings.tls.context(
        "it is outside loopback, so give the box \"tls\", or on a trusted network the setting \"plain\": true",
    )?;
    let trust = Trust::of_box(&tls, &configuration.folder, on.ip(), socket.peer_addr()?.ip())?;
    Connection::encrypted(socket, &trust)
        .context("check that the box has been started with the same \"tls\" and \"plain\" as in this file")
}

/// The token of control ports, if this process has one.
pub(super) fn token() -> Option<SecretText> {
    let token = std::env::var(CONTROL_TOKEN_VARIABLE).ok()?.trim().to_owned();
    (!token.is_empty()).then(|| token.into())
}

/// Whether the box's address belongs to another machine.
pub(super) fn is_elsewhere(on: BoxAddress) -> bool {
    !is_local_host(on.ip())
}

/// Quotes the start of a long text for an error message.
fn short(text: &str) -> String {
    let begin: String = text.chars().take(60).collect();
    if begin.len() < text.len() { format!("{begin:?}...") } else { format!("{begin:?}") }
}

/// Requests the status of all boxes of `configuration` in parallel.
pub fn status_of_all(configuration: &Configuration) -> Vec<(BoxAddress, Result<Status, ControlError>)> {
    let ask = |on| Control::connect_with_status(configuration, on).map(|(_, status)| status);
    std::thread::scope(|scope| {
        let asked: Vec<_> =
            configuration.boxes().into_iter().map(|on| (on, scope.spawn(move || ask(on)))).collect();
        asked
            .into_iter()
            .map(|(on, asked)| (on, asked.join().expect("a status request does not panic")))
            .collect()
    })
}

/// The status reports of the agents on the boxes that responded, by agent id.
pub(super) fn reports(asked: &[(BoxAddress, Result<Status, ControlError>)]) -> BTreeMap<&str, Reported<'_>> {
    let agents = asked.iter().flat_map(|(_, status)| status).flat_map(|status| &status.agents);
    let reports = agents
        .map(|agent| (agent.id.as_str(), Reported { counters: &agent.counters, log: agent.log.as_ref() }));
    reports.collect()
}

#[cfg(test)]
pub(crate) mod fake {
    //! A fake box whose responses the test defines.

    use std::net::TcpListener;
    use std::thread;

    use super::*;

    /// Serves one connection at a time and responds to each line with the result of `answer`. If `answer`
    /// returns `None`, the connection is closed.
    pub(in crate::grid) fn start(
        mut answer: impl FnMut(&str) -> Option<String> + Send + 'static,
    ) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = BufReader::new(stream.expect("a connection"));
                loop {
                    let mut line = String::new();
                    if stream.read_line(&mut line).unwrap_or(0) == 0 {
                        break;
                    }
                    let Some(answer) = answer(line.trim_end()) else { break };
                    if stream.get_mut().write_all(answer.as_bytes()).is_err() {
                        break;
                    }
                }
            }
        });
        address
    }

    /// Builds a configuration without agents from box addresses and control ports.
    pub(in crate::grid) fn configuration(boxes: &[(&str, Option<SocketAddr>)]) -> Configuration {
        let mut configuration = Configuration::default();
        for (on, control) in boxes {
            let on: BoxAddress = on.parse().expect("an address");
            let mut settings = ovid_server::config::BoxSettings::default_of(on);
            settings.control = *control;
            configuration.settings.insert(on, settings);
        }
        configuration
    }

    /// A healthy box's response to `status`.
    pub(in crate::grid) fn status(on: &str, others: &[&str]) -> String {
        let boxes: Vec<_> = others
            .iter()
            .map(|other| serde_json::json!({"address": other, "state": "alive", "silent_ms": 5}))
            .collect();
        let agents = serde_json::json!([{"id": "a", "type": "kvs", "counters": {"records": 3}, "about": "standing=leader"}]);
        let status = serde_json::json!({"box": on, "uptime_ms": 61_000, "agents": agents, "boxes": boxes,
            "bytes_queued": 7, "frames_dropped": 0, "frames_lost_on_purpose": 2});
        format!("{status}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ON: &str = "127.0.0.1:4000";

    fn status_of(answer: impl Fn(&str) -> Option<String> + Send + 'static) -> Result<Status, ControlError> {
        let control = fake::start(answer);
        let configuration = fake::configuration(&[(ON, Some(control))]);
        Control::connect(&configuration, ON.parse().expect("an address"))
            .and_then(|mut control| control.status())
    }

    #[test]
    fn a_box_reports_its_status() {
        let status = status_of(|line| {
            assert_eq!(line, "status");
            Some(fake::status(ON, &["[::1]:4001"]))
        });
        let status = status.expect("an answer");
        assert_eq!((status.uptime_ms, status.seen().as_str(), status.ids().as_str()), (61_000, "1/1", "a"));
        assert_eq!((status.agents[0].counters["records"], status.bytes_queued), (3, 7));
    }

    #[test]
    fn errors_and_invalid_answers_are_distinguished() {
        let refused = status_of(|_| Some("error not now\n".to_owned()));
        assert!(matches!(refused, Err(ControlError::Refused(what)) if what == "not now"));
        let other = status_of(|_| Some(fake::status("127.0.0.1:9", &[])));
        assert!(
            matches!(other, Err(ControlError::InvalidResponse(_, what)) if what == "it identifies as box 127.0.0.1:9")
        );
        let nonsense = status_of(|_| Some("SSH-2.0\n".to_owned()));
        assert!(
            matches!(nonsense, Err(ControlError::InvalidResponse(_, what)) if what.ends_with("in \"SSH-2.0\""))
        );
    }

    #[test]
    fn a_closed_connection_is_reported_as_no_response() {
        let closed = status_of(|_| None);
        assert!(matches!(closed, Err(ControlError::NoResponse(..))), "{closed:?}");
    }

    #[test]
    fn the_error_of_an_unreachable_box_names_its_address() {
        let unused = std::net::TcpListener::bind("127.0.0.1:0")
            .and_then(|socket| socket.local_addr())
            .expect("a port");
        let configuration = fake::configuration(&[(ON, Some(unused)), ("127.0.0.1:4001", None)]);
        let asked = status_of_all(&configuration);
        assert!(
            matches!(&asked[0].1, Err(ControlError::Unreachable(place, _)) if *place == unused),
            "{asked:?}"
        );
        assert!(matches!(asked[1].1, Err(ControlError::NoPort)), "{asked:?}");
    }
}
