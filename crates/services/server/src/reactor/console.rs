//! Lets the server read commands from standard input and write the replies to standard output. These streams
//! cannot be polled like sockets, so one thread reads and another writes. Both threads communicate with the
//! event loop through bounded channels, and wake the loop after sending.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use log::info;
use mio::Waker;
use ovid_agent::text::{self, Utf8Reader};

use crate::server::{ConnId, OutQueue};

/// The capacity of each channel, in buffers.
const CHANNEL_PARTS: usize = 16;
/// The size of the read buffer.
const READ_BYTES: usize = 16 * 1024;

/// The event loop's ends of the channels.
#[derive(Debug)]
pub(super) struct Console {
    conn: ConnId,
    input: Receiver<Vec<u8>>,
    output: Sender<Bytes>,
}

impl Console {
    pub(super) fn open(conn: ConnId, waker: Arc<Waker>) -> io::Result<Self> {
        let (input_sender, input) = bounded(CHANNEL_PARTS);
        let (output, output_receiver) = bounded(CHANNEL_PARTS);
        let reader_waker = Arc::clone(&waker);
        thread::Builder::new()
            .name("stdin".into())
            .spawn(move || read_input(&input_sender, &reader_waker))?;
        thread::Builder::new().name("stdout".into()).spawn(move || {
            write_output(&output_receiver, &waker);
            // Wake the loop, so that it notices the closed channel.
            drop(output_receiver);
            let _ = waker.wake();
        })?;
        Ok(Self { conn, input, output })
    }

    pub(super) fn conn(&self) -> ConnId {
        self.conn
    }

    /// Returns the next bytes of standard input without blocking. End of input does not stop the server.
    pub(super) fn read(&mut self) -> Option<Vec<u8>> {
        self.input.try_recv().ok()
    }

    /// Passes the first buffer of `queue` to the writing thread. Returns that buffer's length, or `None` if
    /// the queue is empty or the channel is full.
    pub(super) fn write(&mut self, queue: &OutQueue) -> Option<usize> {
        let part = queue.front()?;
        let count = part.len();
        match self.output.try_send(part) {
            // If standard output is closed, replies are discarded and the server keeps running.
            Ok(()) | Err(TrySendError::Disconnected(_)) => Some(count),
            Err(TrySendError::Full(_)) => None,
        }
    }
}

fn read_input(sender: &Sender<Vec<u8>>, waker: &Waker) {
    let mut buffer = vec![0; READ_BYTES];
    let mut stdin = Utf8Reader::new(io::stdin());
    loop {
        match stdin.read(&mut buffer) {
            Ok(0) => break info!("console: end of standard input"),
            Ok(count) => {
                if sender.send(buffer[..count].to_vec()).is_err() || waker.wake().is_err() {
                    break;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => break info!("console: cannot read standard input why=\"{error}\""),
        }
    }
}

fn write_output(receiver: &Receiver<Bytes>, waker: &Waker) {
    let mut output = text::stdout();
    while let Ok(part) = receiver.recv() {
        if output.write_all(&part).and_then(|()| output.flush()).is_err() {
            break;
        }
        // Tell the loop that the channel has room again.
        if waker.wake().is_err() {
            break;
        }
    }
}
