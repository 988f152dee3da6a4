//! A blocking, framed connection to one chat server.

use std::io::{ErrorKind, Read, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use ovid_agent::wire::{FrameTooLong, LengthFrames};
use ovid_grid::stream::Stream;
use ovid_server::reactor::Trust;
use prost::Message as _;

use crate::proto::route::{Path, Payload};
use crate::proto::{Route, User, put_frame, user};

/// A connection to a chat server. It only handles framing, so the caller must log in.
#[derive(Debug)]
pub struct Line {
    stream: Stream,
    /// The part of the next frame received so far, including its length prefix. Nothing beyond that frame is
    /// read.
    partial: Vec<u8>,
}

impl Line {
    /// Connects within `timeout`, using TLS if `trust` is given.
    pub fn connect(to: SocketAddr, timeout: Duration, trust: Option<&Trust>) -> anyhow::Result<Self> {
        let stream = Stream::connect(to, timeout, trust)?;
        stream.socket().set_write_timeout(Some(WRITE_TIMEOUT))?;
        Ok(Self { stream, partial: Vec::new() })
    }

    /// Wraps an existing connection. Reads stop at frame boundaries, so other code can read from the same
    /// connection between frames.
    pub(crate) fn over(stream: TcpStream) -> Self {
        Self { stream: Stream::Plain(stream), partial: Vec::new() }
    }

    /// Writes length-prefixed frames.
    pub fn write(&mut self, frames: &[u8]) -> anyhow::Result<()> {
        self.stream.write_all(frames).context("cannot write to the server")?;
        self.stream.flush().context("cannot write to the server")
    }

    /// Sends a request and waits up to `timeout` for its response. Discards all other frames meanwhile.
    pub fn ask(&mut self, route: &Route, timeout: Duration) -> anyhow::Result<Route> {
        let mut frame = Vec::new();
        put_frame(&Route { id: REQUEST_ID, ..route.clone() }, &mut frame);
        self.write(&frame)?;
        let limit = Instant::now() + timeout;
        loop {
            let left = limit.saturating_duration_since(Instant::now());
            let Some(frame) = self.receive_frame(left)? else {
                bail!("no answer within {} s", timeout.as_secs())
            };
            let answer = Route::decode(frame.as_slice()).context("the server's answer is not a Route")?;
            if answer.id == REQUEST_ID {
                return Ok(answer);
            }
        }
    }

    /// The next frame without its length prefix, or `None` if it is not complete within `timeout`.
    pub(crate) fn receive_frame(&mut self, timeout: Duration) -> anyhow::Result<Option<Vec<u8>>> {
        // Wait at least 1 ms, because the socket does not accept a timeout of zero.
        self.stream.socket().set_read_timeout(Some(timeout.max(Duration::from_millis(1))))?;
        loop {
            let wanted = match self.partial.first_chunk() {
                None => LENGTH_BYTES,
                Some(length) => LENGTH_BYTES + u32::from_be_bytes(*length) as usize,
            };
            if let Some(front) = self.partial.first_chunk() {
                check_length(*front)?;
            }
            let have = self.partial.len();
            if have == wanted {
                let frame = self.partial.split_off(LENGTH_BYTES);
                self.partial.clear();
                return Ok(Some(frame));
            }
            self.partial.resize(wanted, 0);
            let read = self.stream.read(&mut self.partial[have..]);
            self.partial.truncate(have + *read.as_ref().unwrap_or(&0));
            match read {
                Ok(0) => bail!("the server has closed the connection"),
                Ok(_) => {}
                Err(error) => match error.kind() {
                    ErrorKind::WouldBlock | ErrorKind::TimedOut => return Ok(None),
                    ErrorKind::Interrupted => {}
                    _ => return Err(error).context("the connection is lost"),
                },
            }
        }
    }
}

/// Rejects an oversized length prefix, after which the connection is unusable. A client without TLS sees such
/// a prefix when it reads the first bytes from a TLS server.
fn check_length(front: [u8; LENGTH_BYTES]) -> Result<(), FrameTooLong> {
    LengthFrames::split(&front, FRAME_BYTES_MAX).map(|_| ())
}

/// Returns a request that registers a user, logs them in, or deletes them.
pub fn user_route(name: &str, password: &str, action: user::Action) -> Route {
    let user = User {
        uname: name.to_owned(),
        password: Some(password.to_owned()),
        action: action.into(),
        ..User::default()
    };
    Route { path: Path::User.into(), payload: Some(Payload::User(user)), ..Route::default() }
}

/// The id of every request that `Line::ask` sends.
const REQUEST_ID: i64 = -1;
const LENGTH_BYTES: usize = 4;
/// The longest frame that is accepted.
const FRAME_BYTES_MAX: usize = 64 << 20;
/// A write that makes no progress for this long fails, and the server counts as lost.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[test]
    fn frames_are_reassembled_and_nothing_beyond_them_is_read() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut line = Line::connect(listener.local_addr().unwrap(), Duration::from_secs(5), None).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let mut bytes = Vec::new();
        for id in [1, 2] {
            put_frame(&Route { id, ..Route::default() }, &mut bytes);
        }
        let (front, back) = bytes.split_at(bytes.len() / 2 - 1);
        server.write_all(front).unwrap();
        assert_eq!(line.receive_frame(Duration::from_millis(1)).unwrap(), None, "the frame is incomplete");
        server.write_all(back).unwrap();
        let frame = line.receive_frame(Duration::from_secs(5)).unwrap().expect("a complete frame");
        assert_eq!(Route::decode(frame.as_slice()).unwrap().id, 1);
        let mut rest = vec![0; bytes.len() / 2];
        line.stream.read_exact(&mut rest).unwrap();
        assert_eq!(rest, bytes[bytes.len() / 2..], "the second frame is left");
        drop(server);
        assert!(line.receive_frame(Duration::from_secs(5)).is_err());
    }
}
