//! The helper threads of `ovid grid up`. They wait for signals, watch the boxes (server processes), and send
//! events to the main thread.

use std::io::{BufRead, BufReader, Read};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TrySendError, bounded};
use ovid_agent::grid::BoxAddress;
use ovid_server::config::Configuration;
use signal_hook::iterator::Signals;

use super::process::Streams;
use crate::grid::control::{Control, ControlError, Status};

/// The capacity of the event queue.
const EVENTS_MAX: usize = 1024;
/// The maximum length of an output line, in bytes. Longer ones are split.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// The interval between status requests once a box is up. Polling is faster during startup, when the user is
/// waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) enum BoxEvent {
    /// This process received a signal.
    Signal(i32),
    /// A box printed a line.
    Output { on: BoxAddress, line: String },
    /// A box printed more lines than could be shown.
    Skipped { on: BoxAddress, lines: u64 },
    /// A box has closed one of its two output streams.
    StreamClosed,
    /// The result of a status request.
    Status { on: BoxAddress, status: Result<Status, ControlError> },
}

/// Starts the threads that send events.
pub(super) struct EventSource {
    sender: Sender<BoxEvent>,
    /// The status threads stop when this channel is closed.
    closed: Receiver<()>,
    _open: Sender<()>,
}

impl EventSource {
    /// Installs handlers for `signals`, replacing their default actions.
    pub(super) fn open(signals: &[i32]) -> anyhow::Result<(Self, Receiver<BoxEvent>)> {
        let (sender, receiver) = bounded(EVENTS_MAX);
        let (open, closed) = bounded(0);
        let mut signals = Signals::new(signals).context("cannot install signal handlers")?;
        let signal_sender = sender.clone();
        spawn("signals", move || {
            for signal in signals.forever() {
                if signal_sender.send(BoxEvent::Signal(signal)).is_err() {
                    break;
                }
            }
        })?;
        Ok((Self { sender, closed, _open: open }, receiver))
    }

    /// Simulates a signal.
    #[cfg(test)]
    pub(super) fn simulate_signal(&self, signal: i32) {
        self.sender.send(BoxEvent::Signal(signal)).expect("a receiver");
    }

    /// Forwards a box's output as events.
    pub(super) fn listen(&self, on: BoxAddress, streams: Streams) -> anyhow::Result<()> {
        if let Some(stdout) = streams.stdout {
            let sender = self.sender.clone();
            spawn("output", move || read_lines(on, stdout, &sender))?;
        }
        if let Some(stderr) = streams.stderr {
            let sender = self.sender.clone();
            spawn("output", move || read_lines(on, stderr, &sender))?;
        }
        Ok(())
    }

    /// Requests the status of these boxes periodically.
    pub(super) fn watch(&self, configuration: &Configuration, boxes: &[BoxAddress]) -> anyhow::Result<()> {
        for on in boxes.iter().copied() {
            let (sender, closed, configuration) =
                (self.sender.clone(), self.closed.clone(), configuration.clone());
            spawn("status", move || poll_status(&configuration, on, &sender, &closed))?;
        }
        Ok(())
    }
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> anyhow::Result<()> {
    thread::Builder::new().name(name.to_owned()).spawn(work).context("cannot start a thread")?;
    Ok(())
}

/// Reads a box's output as fast as it arrives. If the event queue is full, lines are counted and dropped.
/// Waiting instead would fill the pipe and block the box.
fn read_lines(on: BoxAddress, stream: impl Read, sender: &Sender<BoxEvent>) {
    let mut stream = BufReader::new(stream);
    let mut skipped = 0;
    loop {
        let mut line = Vec::new();
        match (&mut stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
            Ok(0) | Err(_) => break,
            Ok(_) => {}
        }
        if skipped > 0 && sender.try_send(BoxEvent::Skipped { on, lines: skipped }).is_ok() {
            skipped = 0;
        }
        let line = String::from_utf8_lossy(&line).trim_end().to_owned();
        match sender.try_send(BoxEvent::Output { on, line }) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => skipped += 1,
            Err(TrySendError::Disconnected(_)) => return,
        }
    }
    if skipped > 0 {
        let _ = sender.send(BoxEvent::Skipped { on, lines: skipped });
    }
    let _ = sender.send(BoxEvent::StreamClosed);
}

/// Polls the status of one box, reusing the connection.
fn poll_status(
    configuration: &Configuration,
    on: BoxAddress,
    sender: &Sender<BoxEvent>,
    closed: &Receiver<()>,
) {
    let mut control = None;
    let mut was_up = false;
    loop {
        let asked = match control.take() {
            Some(control) => Ok(control),
            None => Control::connect(configuration, on),
        };
        let status = asked.and_then(|mut asked| {
            let status = asked.status()?;
            control = Some(asked);
            Ok(status)
        });
        let has_no_port = matches!(status, Err(ControlError::NoPort));
        was_up |= status.is_ok();
        if let Err(TrySendError::Disconnected(_)) = sender.try_send(BoxEvent::Status { on, status }) {
            return;
        }
        let pause = if was_up { POLL_INTERVAL } else { STARTUP_POLL_INTERVAL };
        if has_no_port || closed.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}
