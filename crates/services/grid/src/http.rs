//! An HTTP client for the daemons' HTTP ports.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::anyhow;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::Request;
use http::request::Builder;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use ovid_agent::{HttpSettings, SecretText};
use ovid_server::reactor::{check_server, connect_to_server};
use thiserror::Error;
use tokio::net::TcpStream;

/// The response timeout for a request that checks whether a daemon is listening on its default port.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a request failed.
#[derive(Debug, Error)]
pub enum HttpError {
    /// The connection failed, so the request was not sent. The kind `PermissionDenied` means that the port
    /// belongs to a user who is not trusted.
    #[error("no connection: {0}")]
    NoConnection(io::Error),
    /// The server responded with an error status.
    #[error("{text}")]
    Refused { status: u16, text: String },
    /// No complete response arrived. The request may have taken effect.
    #[error(transparent)]
    NoAnswer(anyhow::Error),
}

/// Sends a request to `at`, given as `host:port`, and passes each chunk of the response body to `on_part` as
/// it arrives.
pub async fn exchange(
    at: &str,
    request: Request<Full<Bytes>>,
    mut on_part: impl FnMut(&[u8]) -> anyhow::Result<()>,
) -> Result<(), HttpError> {
    let stream = TcpStream::connect(at).await.map_err(HttpError::NoConnection)?;
    check_server(&stream).map_err(HttpError::NoConnection)?;
    let no_answer = |error: hyper::Error| HttpError::NoAnswer(anyhow!(error));
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(no_answer)?;
    let answer = async {
        let mut response = sender.send_request(request).await.map_err(no_answer)?;
        let status = response.status();
        let mut error = Vec::new();
        while let Some(frame) = response.frame().await {
            let Ok(part) = frame.map_err(no_answer)?.into_data() else { continue };
            if status.is_success() {
                on_part(&part).map_err(HttpError::NoAnswer)?;
            } else {
                error.extend_from_slice(&part);
            }
        }
        if status.is_success() {
            return Ok(());
        }
        if error == HttpSettings::stopping().body {
            return Err(HttpError::NoAnswer(anyhow!("the service stopped before it answered")));
        }
        let text = String::from_utf8_lossy(&error).trim().to_owned();
        Err(HttpError::Refused { status: status.as_u16(), text })
    };
    // `answer` makes progress only while `connection`, which performs the I/O, is polled too.
    tokio::pin!(answer);
    tokio::select! {
        result = &mut answer => result,
        ended = connection => match ended {
            Ok(()) => answer.await,
            Err(error) => Err(no_answer(error)),
        },
    }
}

/// Whether a user who is not trusted listens at `at`.
pub fn is_untrusted(at: &SocketAddr) -> bool {
    connect_to_server(*at, PROBE_TIMEOUT).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// Sends a request and returns the response body. Fails if the response is not complete within the timeout.
pub fn request(
    at: SocketAddr,
    method: &str,
    path: &str,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, HttpError> {
    send(at, Request::builder().method(method).uri(path), body, timeout)
}

/// Like [`request`], with a password for Basic authentication.
pub fn request_with_password(
    at: SocketAddr,
    (method, path): (&str, &str),
    password: &SecretText,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, HttpError> {
    let credentials = format!("Basic {}", STANDARD.encode(format!(":{}", password.expose())));
    send(at, Request::builder().method(method).uri(path).header("authorization", credentials), body, timeout)
}

fn send(at: SocketAddr, request: Builder, body: Bytes, timeout: Duration) -> Result<Bytes, HttpError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build();
    let runtime = runtime.map_err(HttpError::NoConnection)?;
    let request = request.header("host", at.to_string());
    let request =
        request.body(Full::new(body)).map_err(|error| HttpError::NoConnection(io::Error::other(error)))?;
    let (at, mut answer) = (at.to_string(), Vec::new());
    let exchange = exchange(&at, request, |part| {
        answer.extend_from_slice(part);
        Ok(())
    });
    let result = runtime.block_on(async { tokio::time::timeout(timeout, exchange).await });
    result.unwrap_or_else(|_| Err(HttpError::NoAnswer(anyhow!("no answer within {timeout:?}"))))?;
    Ok(answer.into())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use ovid_agent::HttpResponse;

    use super::*;

    fn error_for(response: &HttpResponse) -> HttpError {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let at = listener.local_addr().expect("an address");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let (stream, _) = listener.accept().expect("a client");
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                let head = format!("HTTP/1.1 503 \r\ncontent-length: {}\r\n\r\n", response.body.len());
                (&stream).write_all(&[head.as_bytes(), &response.body].concat()).expect("sent");
            });
            request(at, "PUT", "/", Bytes::new(), Duration::from_secs(60)).expect_err("status 503")
        })
    }

    #[test]
    fn a_request_that_a_stopping_service_has_received_may_have_taken_effect() {
        assert!(matches!(error_for(&HttpSettings::stopping()), HttpError::NoAnswer(_)));
        let refusal = HttpResponse::error(503, "too many requests");
        assert!(matches!(error_for(&refusal), HttpError::Refused { status: 503, .. }));
    }
}
