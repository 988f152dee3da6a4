//! The server side of one HTTP connection, from the TLS handshake until it closes.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use axum::Router;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use log::{debug, warn};
use ovid_agent::log_throttle;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, interval_at, timeout};
use tokio_rustls::TlsAcceptor;

use super::linger::LingeringStream;
use super::port::Port;
use super::request;
use crate::reactor::socket::enable_keepalive;

/// How long a client may take for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client may take to send a request's headers, counted from the last response. This is therefore
/// also the idle timeout.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// An idle HTTP/2 connection is closed after one to two of these intervals.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The connection is closed if the client accepts no data for this long, because the client has then either
/// disappeared or stopped reading.
#[cfg(target_os = "linux")]
const STALL_TIMEOUT_MS: u32 = 60_000;
/// The maximum size of a request's headers, and of the connection's own send buffer.
const BUFFER_BYTES: usize = 64 * 1024;

/// The state that all requests on one connection share.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) port: Arc<Port>,
    /// The local address of the connection.
    pub(super) at: SocketAddr,
    pub(super) peer: SocketAddr,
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
    closing: watch::Receiver<()>,
) {
    let served = match set_up(stream) {
        Ok((stream, at)) => {
            let client = Client::new(port, at, peer);
            let wire = LingeringStream::new(stream, Arc::clone(&client.has_unread));
            client.handshake(wire, peer, closing).await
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
    pub(super) fn new(port: Arc<Port>, at: SocketAddr, peer: SocketAddr) -> Arc<Self> {
        let (begun, ended, has_unread) = (AtomicU64::new(0), AtomicU64::new(0), Arc::default());
        Arc::new(Self { port, at, peer, begun, ended, has_unread })
    }

    /// Performs the TLS handshake if the port uses TLS, then serves the client.
    async fn handshake(
        self: Arc<Self>,
        stream: LingeringStream,
        peer: SocketAddr,
        closing: watch::Receiver<()>,
    ) -> io::Result<()> {
        let Some(tls) = self.port.tls.clone() else { return self.serve(stream, closing).await };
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
        let app = Router::new().fallback(request::answer).with_state(Arc::clone(&self));
        let app = match &self.port.cors {
            Some(cors) => app.layer(cors.clone()),
            None => app,
        };
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(BUFFER_BYTES)
            .http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(HEADER_TIMEOUT)
            .keep_alive_timeout(HEADER_TIMEOUT)
            .max_send_buf_size(BUFFER_BYTES);
        let connection = builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(app));
        let mut connection = pin!(connection);
        let mut check = interval_at(Instant::now() + IDLE_TIMEOUT, IDLE_TIMEOUT);
        let (mut seen, mut is_ending) = (0, false);
        loop {
            tokio::select! {
                ended = connection.as_mut() => return ended.map_err(io::Error::other),
                _ = closing.changed(), if !is_ending => is_ending = true,
                _ = check.tick(), if !is_ending => is_ending = self.is_idle_since(&mut seen),
            }
            if is_ending {
                // Requests in progress are still answered.
                connection.as_mut().graceful_shutdown();
            }
        }
    }

    /// Whether no request is in progress and none has started since the last call.
    fn is_idle_since(&self, seen: &mut u64) -> bool {
        let begun = self.begun.load(Ordering::Relaxed);
        let before = std::mem::replace(seen, begun);
        begun == before && begun == self.ended.load(Ordering::Relaxed)
    }
}
