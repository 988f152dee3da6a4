//! Non-interactive sessions of `ovid grid attach`. Lines pass unchanged between the standard streams and the
//! box (the server process that hosts the agent).

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use crossbeam_channel::{RecvTimeoutError, Sender, bounded};

/// How many lines may be queued for output before reading from the box pauses.
const LINES_MAX: usize = 256;

enum SessionEvent {
    Line(Vec<u8>),
    InputEnded,
    Closed,
}

/// Copies `input` to the box and the box's responses to `output`. Returns when the box closes the connection,
/// or when the input has ended and the box has been silent for `linger`.
pub(super) fn run_session(
    stream: BufReader<TcpStream>,
    input: impl Read + Send + 'static,
    output: &mut impl Write,
    linger: Duration,
) -> anyhow::Result<ExitCode> {
    let (sender, events) = bounded(LINES_MAX);
    let to_box = stream.get_ref().try_clone().context("cannot use the connection")?;
    let input_sender = sender.clone();
    thread::Builder::new().name("input".to_owned()).spawn(move || {
        // If the connection is closed, the other thread reports it.
        let _ = copy_input(input, to_box);
        let _ = input_sender.send(SessionEvent::InputEnded);
    })?;
    thread::Builder::new().name("answers".to_owned()).spawn(move || read_lines(stream, &sender))?;
    let mut limit = None;
    loop {
        let received = match limit {
            Some(limit) => events.recv_timeout(limit),
            None => events.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        match received {
            Ok(SessionEvent::Line(line)) => match output.write_all(&line).and_then(|()| output.flush()) {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(ExitCode::SUCCESS),
                written => written.context("cannot write the box's response")?,
            },
            Ok(SessionEvent::InputEnded) => limit = Some(linger),
            Ok(SessionEvent::Closed) if limit.is_none() => bail!("the box has closed the connection"),
            Ok(SessionEvent::Closed) | Err(_) => return Ok(ExitCode::SUCCESS),
        }
    }
}

/// Copies bytes as they arrive, and terminates the last line if it has no newline.
fn copy_input(input: impl Read, mut to: TcpStream) -> io::Result<()> {
    let mut input = BufReader::new(input);
    let mut last = b'\n';
    loop {
        let bytes = input.fill_buf()?;
        let Some(end) = bytes.last() else { break };
        last = *end;
        to.write_all(bytes)?;
        let read = bytes.len();
        input.consume(read);
    }
    if last == b'\n' { Ok(()) } else { to.write_all(b"\n") }
}

fn read_lines(mut stream: BufReader<TcpStream>, sender: &Sender<SessionEvent>) {
    loop {
        let mut line = Vec::new();
        match stream.read_until(b'\n', &mut line) {
            Ok(0) | Err(_) => break,
            Ok(_) => {
                if sender.send(SessionEvent::Line(line)).is_err() {
                    return;
                }
            }
        }
    }
    let _ = sender.send(SessionEvent::Closed);
}
