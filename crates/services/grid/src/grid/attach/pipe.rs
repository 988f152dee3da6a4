//! Non-interactive sessions of `ovid grid attach`. Lines pass unchanged between the standard streams and the
//! box (the server process that hosts the agent).
//!
//! Only the box knows which commands get a response. So a session ends by closing its sending half, and the
//! box closes the connection once it has sent all responses.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use crate::grid::control::Connection;

/// The end of an error message about a session that was cut short.
pub(super) const MAY_TAKE_EFFECT: &str = "commands without a response may or may not take effect";
/// How many lines may be queued for output before reading from the box pauses.
const LINES_MAX: usize = 256;

/// The conditions for ending a session after its input has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting {
    /// The idle time after which no more unsolicited lines are expected.
    pub(super) linger: Duration,
    /// The idle time after which missing responses are an error.
    pub(super) timeout: Duration,
    /// Whether the agent relays responses as unsolicited lines, one for each non-blank line of input.
    pub(super) relays_responses: bool,
}

enum SessionEvent {
    Line(Vec<u8>),
    /// The input has ended. Holds the number of non-blank lines that were sent, or the read error.
    InputEnded(io::Result<u64>),
    Closed(io::Result<()>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Sending,
    /// The input has ended. The session waits until it has received this many lines in total, and then until
    /// the box has been silent for `linger`.
    Lingering(u64),
    /// The sending half is closed.
    Closing,
}

/// Copies `input` to the box and the box's lines to `output`, until the input has ended and the box has sent
/// all responses. Returns the number of responses that report an error or an unknown outcome.
pub(super) fn run_session(
    stream: BufReader<Connection>,
    input: impl Read + Send + 'static,
    output: &mut impl Write,
    waiting: Waiting,
) -> anyhow::Result<u64> {
    let socket = stream.get_ref().clone();
    let events = start_threads(stream, input)?;
    let (mut stage, mut lines, mut failures) = (Stage::Sending, 0, 0);
    loop {
        let is_lingering = matches!(stage, Stage::Lingering(expected) if lines >= expected);
        let event = match stage {
            Stage::Sending => events.recv().map_err(|_| RecvTimeoutError::Disconnected),
            _ => events.recv_timeout(if is_lingering { waiting.linger } else { waiting.timeout }),
        };
        match event {
            Ok(SessionEvent::Line(line)) => {
                lines += 1;
                failures += u64::from(line.starts_with(b"error ") || line.starts_with(b"unknown "));
                output
                    .write_all(&line)
                    .and_then(|()| output.flush())
                    .context("cannot write the box's response")?;
            }
            Ok(SessionEvent::InputEnded(sent)) => {
                let sent = sent.context("cannot read standard input, so only a part of it was sent")?;
                stage = Stage::Lingering(if waiting.relays_responses { sent } else { 0 });
            }
            Err(RecvTimeoutError::Timeout) if is_lingering => {
                socket.finish().context(MAY_TAKE_EFFECT)?;
                stage = Stage::Closing;
            }
            Err(RecvTimeoutError::Timeout) => {
                bail!("no response within {:?} (--timeout); {MAY_TAKE_EFFECT}", waiting.timeout)
            }
            Ok(SessionEvent::Closed(Ok(()))) if stage == Stage::Closing => return Ok(failures),
            Ok(SessionEvent::Closed(_)) | Err(RecvTimeoutError::Disconnected) => {
                bail!("the box has closed the connection; {MAY_TAKE_EFFECT}")
            }
        }
    }
}

fn start_threads(
    stream: BufReader<Connection>,
    input: impl Read + Send + 'static,
) -> anyhow::Result<Receiver<SessionEvent>> {
    let (sender, events) = bounded(LINES_MAX);
    let to_box = stream.get_ref().clone();
    let input_sender = sender.clone();
    thread::Builder::new().name("input".to_owned()).spawn(move || {
        // A closed connection is reported by the thread that reads from the box.
        if let Some(ended) = copy_input(input, to_box) {
            let _ = input_sender.send(SessionEvent::InputEnded(ended));
        }
    })?;
    thread::Builder::new().name("answers".to_owned()).spawn(move || read_lines(stream, &sender))?;
    Ok(events)
}

/// Copies bytes as they arrive, and terminates the last line if it has no newline. Returns the number of
/// lines that are not blank, or `None` if the connection is closed.
fn copy_input(input: impl Read, mut to: Connection) -> Option<io::Result<u64>> {
    let mut input = BufReader::new(input);
    let (mut lines, mut is_blank) = (0, true);
    loop {
        let bytes = match input.fill_buf() {
            Ok([]) if is_blank => return Some(Ok(lines)),
            Ok([]) => return to.write_all(b"\n").ok().map(|()| Ok(lines)),
            Ok(bytes) => bytes,
            Err(error) => return Some(Err(error)),
        };
        to.write_all(bytes).ok()?;
        for byte in bytes {
            lines += u64::from(is_blank && !byte.is_ascii_whitespace());
            is_blank = *byte == b'\n' || (is_blank && byte.is_ascii_whitespace());
        }
        let read = bytes.len();
        input.consume(read);
    }
}

fn read_lines(mut stream: BufReader<Connection>, sender: &Sender<SessionEvent>) {
    loop {
        let mut line = Vec::new();
        let event = match stream.read_until(b'\n', &mut line) {
            Ok(1..) => SessionEvent::Line(line),
            ended => SessionEvent::Closed(ended.map(drop)),
        };
        let is_last = matches!(event, SessionEvent::Closed(_));
        if sender.send(event).is_err() || is_last {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;
    use crate::grid::control::fake;

    const PATIENT: Waiting =
        Waiting { linger: Duration::ZERO, timeout: Duration::from_secs(120), relays_responses: false };

    /// Runs a session and returns its output and result. The agent echoes lines, ignores `quiet` and blank
    /// lines, and closes the connection when it receives `bye`.
    fn run(input: impl Read + Send + 'static, waiting: Waiting) -> (String, Result<u64, String>) {
        let agent = fake::start(|line| match line {
            "bye" => None,
            "quiet" | "" => Some(String::new()),
            _ => Some(format!("{line}\n")),
        });
        let (stream, mut shown) = (TcpStream::connect(agent).expect("connected"), Vec::new());
        let ended = run_session(BufReader::new(Connection::plain(stream)), input, &mut shown, waiting);
        (String::from_utf8(shown).expect("UTF-8"), ended.map_err(|error| format!("{error:#}")))
    }

    #[test]
    fn all_responses_are_awaited_and_failures_are_counted() {
        let lines = "ok\nerror full\nunknown no answer\nvalue error x";
        assert_eq!(run(lines.as_bytes(), PATIENT), (format!("{lines}\n"), Ok(2)));
        assert_eq!(run(&b"quiet\n"[..], PATIENT), (String::new(), Ok(0)));
    }

    #[test]
    fn a_terminal_that_relays_responses_owes_one_for_each_line() {
        let relayed = Waiting { relays_responses: true, ..PATIENT };
        assert_eq!(run(&b"one\n\n \r\n two"[..], relayed).1, Ok(0));
        let (_, ended) = run(&b"one\nquiet\n"[..], Waiting { timeout: Duration::from_millis(10), ..relayed });
        assert!(ended.is_err_and(|error| error.starts_with("no response within")));
    }

    #[test]
    fn a_connection_that_closes_early_is_an_error() {
        let (shown, ended) = run(&b"one\nbye"[..], Waiting { linger: PATIENT.timeout, ..PATIENT });
        assert!(shown == "one\n" && ended.is_err_and(|error| error.starts_with("the box has closed")));
    }

    #[test]
    fn input_that_cannot_be_read_is_an_error() {
        let folder = std::fs::File::open(env!("CARGO_MANIFEST_DIR")).expect("it opens");
        assert!(run(folder, PATIENT).1.is_err_and(|error| error.starts_with("cannot read standard input")));
    }
}
