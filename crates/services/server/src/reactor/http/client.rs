//! The server side of one HTTP connection, from the TLS handshake until it closes.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use log::{debug, warn};
use ovid_agent::log_throttle;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, interval_at, timeout};
use tokio_rustls::TlsAcceptor;

use super::linger::LingeringStream;
use super::port::Port;
use super::{protocols, request};
use crate::reactor::socket::enable_keepalive;
use crate::reactor::{Credentials, owner};

/// How long a client may take for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client may take to send a request's headers, counted from the last response. This is therefore
/// also the idle timeout.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a spare connection may stay silent at first, and how long it may stay at all.
const SPARE_IDLE_TIMEOUT: Duration = Duration::from_millis(250);
const SPARE_LIFETIME: Duration = Duration::from_secs(3);
/// An idle HTTP/2 connection is closed after one to two of these intervals.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The connection is closed if the client accepts no data for this long, because the client has then either
/// disappeared or stopped reading.
#[cfg(target_os = "linux")]
const STALL_TIMEOUT_MS: u32 = 60_000;
/// The maximum size of a request's headers, and of the connection's own send buffer.
pub(super) const BUFFER_BYTES: usize = 64 * 1024;

/// The state that all requests on one connection share.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) port: Arc<Port>,
    /// The local address of the connection.
    pub(super) at: SocketAddr,
    pub(super) peer: SocketAddr,
    /// Whether this is a [spare connection](super::admission).
    pub(super) is_spare: bool,
    /// Whether the connection is known to belong to the server's owner.
    pub(super) is_owner: bool,
    /// The number of requests started and finished.
    pub(super) begun: AtomicU64,
    pub(super) ended: AtomicU64,
    /// Whether part of a request body was left unread.
    pub(super) has_unread: Arc<AtomicBool>,
}

/// Serves a connection until it closes. Dropping the sender of `closing` shuts it down gracefully.
pub(super) async fn serve(
    port: Arc<Port>,
    stream: mio::net::TcpStream,
    peer: SocketAddr,
    is_spare: bool,
    closing: watch::Receiver<()>,
) {
    // Only loopback and closed ports are protected from DNS rebinding, which would let a web page act as the
    // owner.
    let needs_check =
        port.settings.access.is_closed() || (port.marks_owner && owner::is_loopback(stream.local_addr()));
    let is_owner = needs_check && owner::check(&stream).is_ok();
    let served = match set_up(stream) {
        Ok((stream, _)) if is_spare && timeout(SPARE_IDLE_TIMEOUT, stream.readable()).await.is_err() => {
            Ok(())
        }
        Ok((stream, at)) => {
            let client = Arc::new(Client { is_owner, ..Client::new(port, at, peer, is_spare) });
            let wire = LingeringStream::new(stream, Arc::clone(&client.has_unread));
            let serving = pin!(client.handshake(wire, peer, closing));
            if is_spare { timeout(SPARE_LIFETIME, serving).await.unwrap_or(Ok(())) } else { serving.await }
        }
        Err(error) => Err(error),
    };
    if let Err(error) = served {
        debug!("http: connection ended peer={peer} why=\"{error}\"");
    }
}

/// Configures a socket and hands it to tokio. Also returns its local address.
fn set_up(stream: mio::net::TcpStream) -> io::Result<(TcpStream, SocketAddr)> {
    stream.set_nodelay(true)?;
    enable_keepalive(&stream)?;
    #[cfg(target_os = "linux")]
    rustix::net::sockopt::set_tcp_user_timeout(&stream, STALL_TIMEOUT_MS)?;
    let at = stream.local_addr()?;
    Ok((TcpStream::from_std(stream.into())?, at))
}

impl Client {
    pub(super) fn new(port: Arc<Port>, at: SocketAddr, peer: SocketAddr, is_spare: bool) -> Self {
        let (begun, ended, has_unread) = (AtomicU64::new(0), AtomicU64::new(0), Arc::default());
        Self { port, at, peer, is_spare, is_owner: false, begun, ended, has_unread }
    }

    /// Performs the TLS handshake if the port uses TLS, then serves the client.
    async fn handshake(
        self: Arc<Self>,
        stream: LingeringStream,
        peer: SocketAddr,
        closing: watch::Receiver<()>,
    ) -> io::Result<()> {
        let Some(tls) = self.port.tls.as_ref().map(Credentials::for_http) else {
            return self.serve(stream, closing).await;
        };
        let accepted = timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(tls).accept(stream)).await;
        match accepted.unwrap_or_else(|late| Err(late.into())) {
            Ok(stream) => self.serve(stream, closing).await,
            Err(error) => {
                let mut so_far = self.port.handshakes_failed.fetch_add(1, Ordering::Relaxed);
                if log_throttle::should_log(&mut so_far) {
                    warn!("http: encryption failed peer={peer} why=\"{error}\" so_far={so_far}");
                }
                Ok(())
            }
        }
    }

    /// Serves the requests of the client.
    pub(super) async fn serve(
        self: Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
        mut closing: watch::Receiver<()>,
    ) -> io::Result<()> {
        let service = service_fn(|request| request::answer(Arc::clone(&self), request));
        let builder = protocols::builder();
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
        let mut closed = pin!(closing.changed());
        let mut check = interval_at(Instant::now() + IDLE_TIMEOUT, IDLE_TIMEOUT);
        let (mut seen, mut is_ending) = (0, false);
        let ended = poll_fn(|context| {
            let state = connection.as_mut().poll(context);
            if state.is_ready() || is_ending {
                return state;
            }
            is_ending = closed.as_mut().poll(context).is_ready();
            while !is_ending && check.poll_tick(context).is_ready() {
                is_ending = self.is_idle_since(&mut seen);
            }
            if !is_ending {
                return Poll::Pending;
            }
            // Requests in progress are still answered.
            connection.as_mut().graceful_shutdown();
            connection.as_mut().poll(context)
        });
        ended.await.map_err(io::Error::other)
    }

    /// Whether no request is in progress and none has started since the last call.
    fn is_idle_since(&self, seen: &mut u64) -> bool {
        let begun = self.begun.load(Ordering::Relaxed);
        let before = std::mem::replace(seen, begun);
        begun == before && begun == self.ended.load(Ordering::Relaxed)
    }
}
