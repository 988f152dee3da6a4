//! gRPC health checks, using the standard `grpc.health.v1.Health/Check` call.
//!
//! A call is an HTTP/2 request. Each message is prefixed with a compression flag (1 byte) and its length (4
//! bytes). The call's status follows the response in a trailer.

use bytes::{BufMut as _, Bytes, BytesMut};
use ovid_agent::grid::hosts;
use ovid_agent::{Fetch, HttpResponse};
use prost::{Enumeration, Message};

use super::output::{RunResult, truncated};
use crate::daemon::model::Status;

#[derive(Clone, PartialEq, Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, Message)]
struct HealthCheckResponse {
    #[prost(enumeration = "State", tag = "1")]
    status: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
enum State {
    Unknown = 0,
    Up = 1,
    Down = 2,
    NoSuchService = 3,
}

/// The length of a message's prefix.
const PREFIX_BYTES: usize = 5;
const NOT_FOUND: &str = "5";
const UNIMPLEMENTED: &str = "12";

/// Builds the call for `target`, which is `host:port` or `host:port/service`. Returns an error message if the
/// target is invalid.
pub(super) fn request(target: &str, encrypted: bool) -> Result<Fetch, String> {
    let (address, service) = target.split_once('/').unwrap_or((target, ""));
    hosts::socket_of(address)
        .filter(|to| to.port() > 0)
        .ok_or_else(|| format!("expected host:port or host:port/service, not {target:?}"))?;
    let scheme = if encrypted { "https" } else { "http" };
    let mut request = Fetch::new("POST", format!("{scheme}://{address}/grpc.health.v1.Health/Check"));
    request.http2 = true;
    let headers = [("content-type", "application/grpc"), ("te", "trailers"), ("user-agent", "ovid")];
    request.headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    request.body = framed(&HealthCheckRequest { service: service.to_owned() });
    Ok(request)
}

fn framed(message: &impl Message) -> Bytes {
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + message.encoded_len());
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(message.encoded_len()).expect("the name of a service is short"));
    message.encode(&mut bytes).expect("there is room");
    bytes.freeze()
}

/// Maps `SERVING` to passing and every other response to critical.
pub(super) fn result_of(response: &HttpResponse) -> RunResult {
    let why = match response.header("grpc-status") {
        Some("0") => {
            let answer = response.body.get(PREFIX_BYTES..).map(HealthCheckResponse::decode);
            match answer.and_then(Result::ok).map(|answer| answer.status()) {
                Some(State::Up) => return (Status::Passing, "serving".to_owned()),
                Some(State::Down) => "not serving".to_owned(),
                _ => "the server does not know the state of the service".to_owned(),
            }
        }
        Some(NOT_FOUND) => "the server does not know this service".to_owned(),
        Some(UNIMPLEMENTED) => "the server does not implement grpc.health.v1.Health".to_owned(),
        Some(status) => {
            let message = response.header("grpc-message").unwrap_or_default();
            let message = percent_encoding::percent_decode_str(message).decode_utf8_lossy();
            format!("the call failed with status {status}: {message}")
        }
        None => format!("not a gRPC server: it responded with HTTP status {}", response.status),
    };
    (Status::Critical, truncated(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_has_the_bytes_that_servers_expect() {
        let request = request("db:50051/my.Service", true).expect("valid");
        assert_eq!(request.url, "https://db:50051/grpc.health.v1.Health/Check");
        assert_eq!(request.body, &b"\0\0\0\0\x0c\x0a\x0amy.Service"[..]);
        assert_eq!(super::request("[::1]:1", false).expect("valid").body, &[0; 5][..]);
        for wrong in ["", "db", "db:0", "/x", "db:x/y"] {
            assert!(super::request(wrong, false).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_the_status_serving_is_passing() {
        let answer = |status: &str, body: &'static [u8]| {
            result_of(&HttpResponse::new("application/grpc", body).with_header("grpc-status", status))
        };
        assert_eq!(answer("0", b"\0\0\0\0\x02\x08\x01"), (Status::Passing, "serving".to_owned()));
        assert_eq!(answer("0", b"\0\0\0\0\x02\x08\x02"), (Status::Critical, "not serving".to_owned()));
        for (status, body) in [
            ("0", &b""[..]),
            ("0", b"\0\0\0\0\0"),
            ("0", b"\0\0\0\0\x02\x08\x63"),
            ("5", b""),
            ("12", b""),
            ("x", b""),
        ] {
            assert_eq!(answer(status, body).0, Status::Critical, "{status} {body:?}");
        }
        let web = result_of(&HttpResponse::text("hello"));
        assert_eq!(
            web,
            (Status::Critical, "not a gRPC server: it responded with HTTP status 200".to_owned())
        );
    }
}
