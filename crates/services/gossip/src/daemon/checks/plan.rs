//! The validated form of a check definition, built once at registration.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::grid::hosts;
use ovid_agent::{Fetch, HostCommand, ServerCertificate};

use super::output::OUTPUT_BYTES_MAX;
use super::{CheckError, grpc, http};
use crate::daemon::model::{Probe, Tls};

#[derive(Clone, Debug)]
pub(super) enum Plan {
    Ttl(Duration),
    /// Nothing runs: the daemon derives the status from other checks.
    Alias,
    Run {
        schedule: Schedule,
        task: Task,
    },
}

/// What one run does.
#[derive(Clone, Debug)]
pub(super) enum Task {
    Command(HostCommand),
    Http { request: Box<Fetch>, no_redirects: bool },
    Grpc(Box<Fetch>),
    Connect(SocketAddr),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    /// The time from the end of one run to the start of the next.
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
}

/// Shorter intervals are rounded up to this.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Durations are capped at a year so that adding them cannot overflow.
const TIME_MAX: Duration = Duration::from_hours(365 * 24);
/// Default timeouts.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
const NETWORK_TIMEOUT: Duration = Duration::from_secs(10);

impl Plan {
    /// Validates a probe definition. The error names the invalid field.
    pub(super) fn of(probe: &Probe) -> Result<Self, CheckError> {
        Ok(match probe {
            Probe::Ttl { ttl } if ttl.is_zero() => return Err(invalid("TTL", "must be greater than 0")),
            Probe::Ttl { ttl } => Self::Ttl((*ttl).min(TIME_MAX)),
            Probe::Script { command, interval, timeout } => {
                if command.first().is_none_or(String::is_empty) {
                    return Err(invalid("Args", "must not be empty"));
                }
                let schedule = Schedule::of(*interval, *timeout, COMMAND_TIMEOUT)?;
                let mut command = HostCommand::new(command);
                (command.time_max, command.output_bytes_max) = (Some(schedule.timeout), OUTPUT_BYTES_MAX);
                Self::Run { schedule, task: Task::Command(command) }
            }
            Probe::Http { url, method, headers, body, interval, timeout, tls, no_redirects } => {
                let request =
                    http::request(url, method, headers).map_err(|(field, why)| invalid(field, why))?;
                let request = Fetch { body: body.clone().into(), ..request };
                let schedule = Schedule::of(*interval, *timeout, NETWORK_TIMEOUT)?;
                let request = Box::new(with_limits(request, schedule, tls));
                Self::Run { schedule, task: Task::Http { request, no_redirects: *no_redirects } }
            }
            Probe::Grpc { target, interval, timeout, tls } => {
                let request = grpc::request(target, tls.is_some()).map_err(|why| invalid("GRPC", why))?;
                let schedule = Schedule::of(*interval, *timeout, NETWORK_TIMEOUT)?;
                let tls = tls.clone().unwrap_or_default();
                Self::Run { schedule, task: Task::Grpc(Box::new(with_limits(request, schedule, &tls))) }
            }
            Probe::Tcp { address, interval, timeout } => {
                let to = hosts::socket_of(address).filter(|to| to.port() > 0);
                let to = to.ok_or_else(|| invalid("TCP", format!("expected host:port, not {address:?}")))?;
                let schedule = Schedule::of(*interval, *timeout, NETWORK_TIMEOUT)?;
                Self::Run { schedule, task: Task::Connect(to) }
            }
        })
    }

    /// The TTL, or `None` if this is not a TTL check.
    pub(super) fn ttl(&self) -> Option<Duration> {
        match self {
            Self::Ttl(ttl) => Some(*ttl),
            Self::Alias | Self::Run { .. } => None,
        }
    }

    pub(super) fn interval(&self) -> Duration {
        match self {
            Self::Ttl(ttl) => *ttl,
            Self::Alias => TIME_MAX,
            Self::Run { schedule, .. } => schedule.interval,
        }
    }
}

impl Schedule {
    fn of(interval: Duration, timeout: Duration, default_timeout: Duration) -> Result<Self, CheckError> {
        if interval.is_zero() {
            return Err(invalid("Interval", "must be greater than 0"));
        }
        let timeout = if timeout.is_zero() { default_timeout } else { timeout };
        Ok(Self { interval: interval.clamp(INTERVAL_MIN, TIME_MAX), timeout: timeout.min(TIME_MAX) })
    }
}

/// Applies the timeout and the TLS verification settings to a request.
fn with_limits(request: Fetch, schedule: Schedule, tls: &Tls) -> Fetch {
    let certificate = match tls {
        Tls { any_certificate: true, .. } => ServerCertificate::Any,
        Tls { server_name, .. } if server_name.is_empty() => ServerCertificate::OfHost,
        Tls { server_name, .. } => ServerCertificate::OfName(server_name.clone()),
    };
    Fetch { certificate, time_max: schedule.timeout, ..request }
}

fn invalid(field: &'static str, why: impl Into<String>) -> CheckError {
    CheckError::Field { field, why: why.into() }
}
