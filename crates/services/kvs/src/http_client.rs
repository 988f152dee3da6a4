//! A minimal HTTP/1.1 client for chaos runs and benchmarks.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};
use ovid_server::reactor::connect_to_server;

/// Appends a request to `bytes`. `target` must need no escaping.
pub(crate) fn encode(method: &str, target: &str, body: &[u8], bytes: &mut Vec<u8>) {
    let length = body.len();
    write!(bytes, "{method} {target} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n")
        .expect("writing to memory cannot fail");
    bytes.extend_from_slice(body);
}

/// Returns the status and the body of the response in `bytes`, or `None` if it is incomplete.
pub(crate) fn parse(bytes: &[u8]) -> anyhow::Result<Option<(u16, &[u8])>> {
    let Some(end) = memchr::memmem::find(bytes, b"\r\n\r\n") else { return Ok(None) };
    let (head, body) = (str::from_utf8(&bytes[..end])?, &bytes[end + 4..]);
    let status =
        head.get(9..12).and_then(|status| status.parse().ok()).context("a response has no status")?;
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    let length = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
    let length: usize = length.context("a response has no Content-Length")?.1.trim().parse()?;
    ensure!(body.len() <= length, "a response is longer than its Content-Length");
    Ok((body.len() == length).then_some((status, body)))
}

/// A connection with one request in flight.
pub(crate) struct Connection(TcpStream);

impl Connection {
    pub(crate) fn open(at: SocketAddr, timeout: Duration) -> anyhow::Result<Self> {
        let stream = connect_to_server(at, timeout).with_context(|| format!("cannot connect to {at}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self(stream))
    }

    pub(crate) fn ask(&mut self, method: &str, target: &str, body: &[u8]) -> anyhow::Result<(u16, Vec<u8>)> {
        let (mut bytes, mut chunk) = (Vec::new(), [0; 4096]);
        encode(method, target, body, &mut bytes);
        self.0.write_all(&bytes)?;
        bytes.clear();
        loop {
            let count = self.0.read(&mut chunk)?;
            ensure!(count > 0, "the server has closed the connection");
            bytes.extend_from_slice(&chunk[..count]);
            if let Some((status, body)) = parse(&bytes)? {
                return Ok((status, body.to_vec()));
            }
        }
    }

    pub(crate) fn into_stream(self) -> TcpStream {
        self.0
    }
}
