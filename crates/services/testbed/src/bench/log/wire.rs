//! The client protocol for appending records over one connection. An implementation encodes requests and
//! parses responses, and each system in the log benchmark has its own.

use std::io::Read;
use std::net::TcpStream;

/// A server's response to one record.
#[derive(Debug, PartialEq, Eq)]
pub struct Answer {
    /// The number of the record on this connection.
    #[doc(hidden)]
    pub number: u32,
    /// The server's reason, if it rejected the record.
    #[doc(hidden)]
    pub refusal: Option<String>,
}

/// The client side of one connection. Only the handshake uses the socket directly. After that, the methods
/// work on buffers and the load generator does all I/O.
pub trait Wire: Send {
    /// Performs the handshake before the first record.
    fn open(&mut self, stream: &mut TcpStream) -> anyhow::Result<()>;

    /// Appends the request for `record` to `out`. The caller passes consecutive values of `number`, starting
    /// at 0.
    fn append(&mut self, number: u32, record: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()>;

    /// Parses received bytes, which may be split anywhere, and adds the complete responses to `answers`. If
    /// the protocol requires the client to reply, appends the reply to `out`.
    fn take(&mut self, bytes: &[u8], answers: &mut Vec<Answer>, out: &mut Vec<u8>) -> anyhow::Result<()>;

    /// Starts collecting the log indexes that acknowledgements report, if this system reports any.
    fn collect_indexes(&mut self) {}

    /// Returns the log indexes collected since the last call.
    fn indexes(&mut self) -> Vec<u64> {
        Vec::new()
    }
}

/// Reads the next line, without its terminator. Reads byte by byte, so that nothing after the line is
/// consumed.
pub(super) fn read_line(stream: &mut TcpStream) -> anyhow::Result<String> {
    let mut received = Vec::new();
    let mut byte = [0];
    loop {
        stream.read_exact(&mut byte)?;
        if byte[0] == b'\n' {
            let line = String::from_utf8_lossy(&received);
            return Ok(line.trim_end_matches('\r').to_owned());
        }
        received.push(byte[0]);
        anyhow::ensure!(
            received.len() < LINE_BYTES_MAX,
            "received a line longer than {LINE_BYTES_MAX} bytes"
        );
    }
}

/// A line splitter for a stream that arrives in chunks.
#[derive(Debug, Default)]
pub(in crate::bench) struct Lines {
    incomplete: Vec<u8>,
}

impl Lines {
    /// Calls `each` with every complete line, without its newline.
    pub(in crate::bench) fn take(
        &mut self,
        mut bytes: &[u8],
        mut each: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        while let Some(end) = memchr::memchr(b'\n', bytes) {
            if self.incomplete.is_empty() {
                each(&bytes[..end])?;
            } else {
                self.incomplete.extend_from_slice(&bytes[..end]);
                each(&self.incomplete)?;
                self.incomplete.clear();
            }
            bytes = &bytes[end + 1..];
        }
        anyhow::ensure!(
            self.incomplete.len() + bytes.len() < LINE_BYTES_MAX,
            "received a line longer than {LINE_BYTES_MAX} bytes"
        );
        self.incomplete.extend_from_slice(bytes);
        Ok(())
    }
}

const LINE_BYTES_MAX: usize = 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_the_same_however_the_stream_is_split() {
        let stream = b"ok 1\nok 22\n\nerror why\n";
        for cut in 0..=stream.len() {
            let mut lines = Lines::default();
            let mut found = Vec::new();
            for piece in [&stream[..cut], &stream[cut..]] {
                lines
                    .take(piece, |line| {
                        found.push(String::from_utf8_lossy(line).into_owned());
                        Ok(())
                    })
                    .unwrap();
            }
            assert_eq!(found, ["ok 1", "ok 22", "", "error why"], "cut at {cut}");
        }
    }
}
