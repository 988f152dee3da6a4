//! `ovid server`, and helpers for all commands that run a server: logging, errors, traces and the clock.

pub mod files;
mod logger;
pub mod names;
#[cfg(feature = "boxes")]
pub mod overlay;
pub mod server;

use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail};
use log::info;
use ovid_agent::text::print_note;
use ovid_trace::{Event, What, Writer};

use crate::reactor::{End, Reactor};
use crate::server::Server;

/// Prints an error with all its causes as one line on standard error.
pub fn report(error: &anyhow::Error) {
    print_note(&format!("ovid: {error:#}"));
}

/// Starts logging to standard error. `RUST_LOG` sets the level; if it is unset, the number of `-v` flags
/// does.
pub fn start_log(verbose: u8) {
    let level = ["warn", "info", "debug", "trace"][usize::from(verbose.min(3))];
    let logger = env_logger::Builder::from_env(env_logger::Env::default().default_filter_or(level)).build();
    logger::start(logger);
}

/// Whether standard input is a terminal and this process is in its foreground. A background process that
/// reads from the terminal gets suspended.
pub fn in_foreground() -> bool {
    let stdin = std::io::stdin();
    stdin.is_terminal()
        && rustix::termios::tcgetpgrp(&stdin).is_ok_and(|group| group == rustix::process::getpgrp())
}

/// Runs a server until it stops.
pub fn run_server(reactor: &mut Reactor, server: &mut Server) -> anyhow::Result<ExitCode> {
    let end = reactor.run(server)?;
    if let Some(what) = server.halted().filter(|_| end != End::Crash) {
        bail!(what);
    }
    match end {
        End::Signal => info!("server: stopped by a signal"),
        End::Stop => info!("server: stopped by a command"),
        End::Crash => {
            // Crash for real: no destructors run, peers are not notified, and there is no exit status.
            let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
            bail!("the process outlived its own SIGKILL")
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Makes `reactor` write the trace of `server` to `path`. The first event records the wall-clock time at
/// which the server's clock was zero.
pub fn write_trace(reactor: &mut Reactor, path: &Path, server: &str) -> anyhow::Result<()> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).with_context(|| format!("trace folder {}", folder.display()))?;
    }
    // A trace contains the messages.
    let file = ovid_agent::private::file()
        .create(true)
        .truncate(true)
        .open(path)
        .with_context(|| format!("trace {}", path.display()))?;
    let unix_ns = u64::try_from(unix_time().as_nanos()).unwrap_or(u64::MAX);
    let unix_ns = unix_ns.saturating_sub(reactor.now().as_nanos());
    let mut writer = Writer::new(file, TRACE_BYTES_MAX);
    writer.write(&Event { at_ns: 0, server: server.to_owned(), what: What::Origin { unix_ns } });
    reactor.write_trace(writer);
    Ok(())
}

/// The wall-clock time. It is used to align the traces of several processes, and to distinguish a server's
/// successive runs (incarnations).
#[expect(clippy::disallowed_methods, reason = "no timeout depends on it")]
pub fn unix_time() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// The maximum size of one server's trace, in bytes.
const TRACE_BYTES_MAX: u64 = 1 << 30;
