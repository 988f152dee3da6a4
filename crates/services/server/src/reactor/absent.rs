//! Stubs for TLS and the helper threads in builds without the feature `service`. A lab server needs no disk
//! and no encryption. The stubs are empty or uninhabited types, so the other modules are identical in all
//! builds.

#![expect(
    clippy::unused_self,
    clippy::needless_pass_by_value,
    reason = "called in the same way in both builds"
)]

use std::time::Duration;

use ovid_agent::Done;
use ovid_agent::time::Time;

use super::Reactor;
use crate::server::{Action, ListenerId, Server};

/// The error for requests that need the feature `service`.
const NOT_IN_BUILD: &str =
    "this build of ovid supports only the lab; run `cargo build --release` for a full build";

/// This build has no helper threads.
#[derive(Debug, Default)]
pub(super) struct Threads {}

impl Threads {
    pub(super) fn flush(&mut self) {}

    pub(super) fn end_turn(&mut self, _server: &mut Server, _unix_ms: Option<u64>) {}

    pub(super) fn sleep_max(&self) -> Duration {
        Duration::MAX
    }

    pub(super) fn mark_http_ready(&mut self, _listener: ListenerId) -> bool {
        false
    }

    pub(super) fn shut_http(&mut self, _listener: ListenerId) {}
}

impl Reactor {
    /// Fails an action that needs a helper thread.
    pub(super) fn dispatch_to_thread(&mut self, action: Action, server: &mut Server) {
        match action {
            Action::OpenStore { log, .. } | Action::Write { log, .. } | Action::Read { log, .. } => {
                server.log_failed(log, NOT_IN_BUILD, self.now());
            }
            Action::Compute { id, .. } => server.computed(id, Done::Failed(NOT_IN_BUILD.into()), self.now()),
            _ => {}
        }
    }

    /// Fails a request to open an HTTP port.
    pub(super) fn execute_http(&mut self, action: Action, server: &mut Server) {
        if let Action::Serve { listener, .. } = action {
            server.not_listening(listener, NOT_IN_BUILD, self.now());
        }
    }

    pub(super) fn serve_http(&mut self, _server: &mut Server) {}

    pub(super) fn http_retry_at(&self, _server: &Server) -> Option<Time> {
        None
    }

    pub(super) fn take_thread_results(&mut self, _server: &mut Server) {}
}

/// Stubs for TLS.
pub(super) mod tls {
    use std::io::{self, Write};
    use std::net::IpAddr;

    use crate::server::OutQueue;

    /// Uninhabited, because this build has no certificates.
    #[derive(Clone, Debug)]
    pub enum Credentials {}

    impl Credentials {
        pub(in crate::reactor) fn for_links(&self) -> bool {
            match *self {}
        }

        pub(in crate::reactor) fn accept(&self) -> io::Result<Session> {
            match *self {}
        }

        pub(in crate::reactor) fn accept_link(&self) -> io::Result<Session> {
            match *self {}
        }

        pub(in crate::reactor) fn learn(&self, _name: &str, _at: &[IpAddr]) {
            match *self {}
        }

        pub(in crate::reactor) fn dial(&self, _peer: IpAddr) -> io::Result<Session> {
            match *self {}
        }
    }

    /// Uninhabited, because this build cannot generate a certificate.
    #[derive(Debug)]
    pub(in crate::reactor) enum Anonymous {}

    impl Anonymous {
        pub(in crate::reactor) fn generate() -> anyhow::Result<Self> {
            anyhow::bail!(super::NOT_IN_BUILD)
        }

        pub(in crate::reactor) fn accept(&self) -> io::Result<Session> {
            match *self {}
        }

        pub(in crate::reactor) fn dial(&self, _peer: IpAddr) -> io::Result<Session> {
            match *self {}
        }
    }

    /// Uninhabited, because this build has no encrypted connections.
    #[derive(Debug)]
    pub(in crate::reactor) enum Session {}

    impl Session {
        pub(in crate::reactor) fn is_handshaking(&self) -> bool {
            match *self {}
        }

        pub(in crate::reactor) fn has_ended(&self) -> bool {
            match *self {}
        }

        pub(in crate::reactor) fn wants_write(&self) -> bool {
            match *self {}
        }

        pub(in crate::reactor) fn feed(&mut self, _bytes: &[u8]) -> io::Result<()> {
            match *self {}
        }

        pub(in crate::reactor) fn take(&mut self, _buffer: &mut [u8]) -> usize {
            match *self {}
        }

        pub(in crate::reactor) fn encrypt(&mut self, _queue: &OutQueue) -> usize {
            match *self {}
        }

        pub(in crate::reactor) fn finish(&mut self) {
            match *self {}
        }

        pub(in crate::reactor) fn is_finished(&self) -> bool {
            match *self {}
        }

        pub(in crate::reactor) fn push(&mut self, _network: &mut impl Write) -> io::Result<()> {
            match *self {}
        }
    }
}
