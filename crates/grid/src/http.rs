//! Requests to the HTTP ports of daemons.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use thiserror::Error;
use tokio::net::TcpStream;

/// Why there is no answer to a request, or not the expected one.
#[derive(Debug, Error)]
pub enum HttpError {
    /// Nothing was sent.
    #[error("no connection: {0}")]
    NoConnection(io::Error),
    /// The request had no success, as the answer says.
    #[error("{text}")]
    Refused { status: u16, text: String },
    /// The request may have had success.
    #[error(transparent)]
    NoAnswer(anyhow::Error),
}

/// Sends a request to `host:port`, and passes on the parts of the answer as they come.
pub async fn exchange(
    at: &str,
    request: Request<Full<Bytes>>,
    mut on_part: impl FnMut(&[u8]) -> anyhow::Result<()>,
) -> Result<(), HttpError> {
    let stream = TcpStream::connect(at).await.map_err(HttpError::NoConnection)?;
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
        let text = String::from_utf8_lossy(&error).trim().to_owned();
        Err(HttpError::Refused { status: status.as_u16(), text })
    };
    // The connection does the work of the request, so both run until the answer is complete.
    tokio::pin!(answer);
    tokio::select! {
        result = &mut answer => result,
        ended = connection => match ended {
            Ok(()) => answer.await,
            Err(error) => Err(no_answer(error)),
        },
    }
}

/// Sends a request, and returns the body of the answer if that is complete within the time limit.
pub fn request(
    at: SocketAddr,
    method: &str,
    path: &str,
    body: Bytes,
    time_max: Duration,
) -> Result<Bytes, HttpError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build();
    let runtime = runtime.map_err(HttpError::NoConnection)?;
    let request = Request::builder().method(method).uri(path).header("host", at.to_string());
    let request =
        request.body(Full::new(body)).map_err(|error| HttpError::NoConnection(io::Error::other(error)))?;
    let (at, mut answer) = (at.to_string(), Vec::new());
    let exchange = exchange(&at, request, |part| {
        answer.extend_from_slice(part);
        Ok(())
    });
    let result = runtime.block_on(async { tokio::time::timeout(time_max, exchange).await });
    result.unwrap_or_else(|_| Err(HttpError::NoAnswer(anyhow!("no answer within {time_max:?}"))))?;
    Ok(answer.into())
}
