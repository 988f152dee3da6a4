//! The blocking NATS client that all benchmarks use. It reuses the NATS protocol parser of ovid's
//! JetStream-backed log.
//!
//! That parser allocates for each message, which would slow down the NATS load generators and so favour ovid.
//! The generators therefore bypass it: they recognise their expected messages by comparing bytes, and pass
//! all other lines to [`control_reply`].

use std::fmt::Display;
use std::io::{self, Read, Write};
use std::net::TcpStream;

use anyhow::{bail, ensure};
use bytes::{Bytes, BytesMut};
use ovid_log::jetstream::protocol::{self, Operation};

/// Logs in, subscribes to `subject` as subscription 1, and waits until the server has processed both.
pub(in crate::bench) fn subscribe(stream: &mut TcpStream, subject: &str) -> anyhow::Result<()> {
    stream.write_all(format!("{CONNECT}\r\nSUB {subject} 1\r\nPING\r\n").as_bytes())?;
    // Read byte by byte, so that nothing after the PONG is consumed.
    receive(stream, &mut [0]).map(drop)
}

/// Logs in on a new connection, sends one request and returns the payload of the reply.
pub(in crate::bench) fn request(stream: &mut TcpStream, subject: &str, body: &[u8]) -> anyhow::Result<Bytes> {
    let mut out = format!("{CONNECT}\r\nSUB _INBOX.a 1\r\n").into_bytes();
    publish(&mut out, format_args!("{subject} _INBOX.a"), body)?;
    stream.write_all(&out)?;
    receive(stream, &mut [0; 4096])
}

/// Appends a publication to `out`. `subjects` is the subject, optionally followed by a space and the reply
/// subject.
pub(in crate::bench) fn publish(out: &mut Vec<u8>, subjects: impl Display, payload: &[u8]) -> io::Result<()> {
    write!(out, "PUB {subjects} {}\r\n", payload.len())?;
    out.extend_from_slice(payload);
    out.extend_from_slice(b"\r\n");
    Ok(())
}

/// Returns the reply to a control line (any line but `MSG`), which is empty if none is needed. Fails if the
/// line is an error or is invalid.
pub(in crate::bench) fn control_reply(line: &[u8]) -> anyhow::Result<&'static [u8]> {
    let line = line.trim_ascii_end();
    match protocol::take(&mut line.iter().chain(b"\r\n").collect()) {
        Ok(Some(Operation::Ping)) => Ok(PONG),
        Ok(Some(Operation::Info(_) | Operation::Pong | Operation::Ok)) => Ok(b""),
        _ => bail!("the server said `{}`", String::from_utf8_lossy(line)),
    }
}

/// Reads until a message or a PONG arrives, using `buffer` for each read. Returns the message's payload, or
/// no bytes for a PONG.
fn receive(stream: &mut TcpStream, buffer: &mut [u8]) -> anyhow::Result<Bytes> {
    let mut received = BytesMut::new();
    loop {
        match protocol::take(&mut received)? {
            Some(Operation::Message(message)) => return Ok(message.payload),
            Some(Operation::Pong) => return Ok(Bytes::new()),
            Some(Operation::Ping) => stream.write_all(PONG)?,
            Some(Operation::Error(text)) => bail!("the server said `-ERR '{text}'`"),
            Some(Operation::Info(_) | Operation::Ok) => {}
            None => {
                let count = stream.read(buffer)?;
                ensure!(count > 0, "the server closed the connection");
                received.extend_from_slice(&buffer[..count]);
            }
        }
    }
}

const CONNECT: &str =
    r#"CONNECT {"verbose":false,"pedantic":false,"tls_required":false,"echo":true,"protocol":1}"#;
const PONG: &[u8] = b"PONG\r\n";
