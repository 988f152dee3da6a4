//! The connection to GDB. Every wait ends when the run is cancelled.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use gdbstub::conn::Connection;
use gdbstub::stub::state_machine::GdbStubStateMachine as Protocol;
use gdbstub::stub::{DisconnectReason, GdbStub, MultiThreadStopReason};

use super::stub::Stub;
use crate::{DebugPort, wait_for_input};

pub(super) struct Link {
    /// `None` once the connection has ended.
    protocol: Option<Protocol<'static, Stub, Socket>>,
    /// Whether GDB has yet to get the stop for its Ctrl-C.
    has_interrupt: bool,
    /// Whether the peer has resumed the program or has detached. Editors probe a port before they use it.
    pub(super) is_established: bool,
}

struct Socket {
    stream: TcpStream,
    received: VecDeque<u8>,
    unsent: Vec<u8>,
    cancel: Arc<AtomicBool>,
}

impl Link {
    pub(super) fn accept(port: &DebugPort, stub: &mut Stub, cancel: &Arc<AtomicBool>) -> io::Result<Self> {
        let stream = first_to_speak(port, cancel)?;
        stream.set_nonblocking(true)?;
        let socket =
            Socket { stream, received: VecDeque::new(), unsent: Vec::new(), cancel: Arc::clone(cancel) };
        let server =
            GdbStub::builder(socket).packet_buffer_size(PACKET_BYTES).build().map_err(io::Error::other)?;
        let protocol = server.run_state_machine(stub).map_err(io::Error::other)?;
        Ok(Self { protocol: Some(protocol), has_interrupt: false, is_established: false })
    }

    /// Reports a stop, unless GDB has just connected, and serves it until it resumes the program. The error
    /// is [`io::ErrorKind::NotConnected`] if GDB has detached.
    pub(super) fn serve(&mut self, stub: &mut Stub, stop: MultiThreadStopReason<u64>) -> io::Result<()> {
        let mut protocol = match self.protocol.take().ok_or(io::ErrorKind::BrokenPipe)? {
            Protocol::Running(running) => running.report_stop(stub, stop).map_err(io::Error::other)?,
            new => new,
        };
        loop {
            let next = match protocol {
                Protocol::Idle(mut idle) => {
                    let byte = idle.borrow_conn().next_byte()?;
                    idle.incoming_data(stub, byte)
                }
                Protocol::CtrlCInterrupt(interrupt) => {
                    self.has_interrupt = true;
                    interrupt.interrupt_handled(stub, None::<MultiThreadStopReason<u64>>)
                }
                Protocol::Running(mut running) => {
                    running.borrow_conn().flush()?;
                    self.protocol = Some(running.into());
                    self.is_established = true;
                    return Ok(());
                }
                Protocol::Disconnected(mut ended) => {
                    self.is_established = true;
                    // The library does not answer `vKill`.
                    if ended.get_reason() == DisconnectReason::Kill {
                        ended.borrow_conn().send_packet("OK")?;
                    }
                    return Err(io::ErrorKind::NotConnected.into());
                }
            };
            protocol = next.map_err(io::Error::other)?;
        }
    }

    /// Reports the end of the program, if GDB is waiting for it.
    pub(super) fn finish(&mut self, stub: &mut Stub, end: MultiThreadStopReason<u64>) {
        if let Some(Protocol::Running(running)) = self.protocol.take()
            && let Err(error) = running.report_stop(stub, end)
        {
            log::debug!("gdb: cannot report the end: {error}");
        }
    }

    /// Whether the program should stop, because the user has pressed Ctrl-C or the connection has ended.
    pub(super) fn is_interrupted(&mut self) -> bool {
        let Some(Protocol::Running(running)) = &mut self.protocol else { return true };
        let socket = running.borrow_conn();
        let has_ended = socket.receive().is_err() || socket.cancel.load(Ordering::Relaxed);
        // GDB sends nothing else while the program runs.
        self.has_interrupt |= socket.received.drain(..).any(|byte| byte == CTRL_C);
        self.has_interrupt || has_ended
    }

    pub(super) fn clear_interrupt(&mut self) {
        self.has_interrupt = false;
    }

    pub(super) fn say(&mut self, text: &str) {
        self.print(format!("ovid: {text}.\n").as_bytes());
    }

    /// Writes to GDB's console while the program runs. The library can do that only for `monitor`.
    pub(super) fn print(&mut self, bytes: &[u8]) {
        let mut packet = "O".to_owned();
        for byte in bytes {
            write!(packet, "{byte:02x}").expect("a string can grow");
        }
        if let Some(Protocol::Running(running)) = &mut self.protocol
            && running.borrow_conn().send_packet(&packet).is_err()
        {
            self.protocol = None;
        }
    }
}

impl Socket {
    fn next_byte(&mut self) -> io::Result<u8> {
        loop {
            if let Some(byte) = self.received.pop_front() {
                return Ok(byte);
            }
            wait(&self.stream, libc::POLLIN, &self.cancel)?;
            self.receive()?;
        }
    }

    fn receive(&mut self) -> io::Result<()> {
        let mut buffer = [0; 4096];
        match self.stream.read(&mut buffer) {
            Ok(0) => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed")),
            Ok(count) => self.received.extend(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn send_packet(&mut self, text: &str) -> io::Result<()> {
        write!(self.unsent, "${text}#{:02x}", text.bytes().fold(0, u8::wrapping_add))?;
        self.flush()
    }
}

impl Connection for Socket {
    type Error = io::Error;

    fn write(&mut self, byte: u8) -> io::Result<()> {
        self.unsent.push(byte);
        if self.unsent.len() < 4 * PACKET_BYTES { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> io::Result<()> {
        while !self.unsent.is_empty() {
            match io::Write::write(&mut self.stream, &self.unsent) {
                Ok(count) => drop(self.unsent.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    wait(&self.stream, libc::POLLOUT, &self.cancel)?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// GDB speaks first, so a connection that has said nothing gives way to the next one.
fn first_to_speak(port: &DebugPort, cancel: &AtomicBool) -> io::Result<TcpStream> {
    let mut latest: Option<TcpStream> = None;
    while !cancel.load(Ordering::Relaxed) {
        if latest.is_none() {
            port.wait(CANCEL_PERIOD);
        } else if let Some(stream) = latest.take_if(|it| wait_for_input(&*it, CANCEL_PERIOD)) {
            return Ok(stream);
        }
        latest = port.accept().or(latest);
    }
    Err(io::ErrorKind::Interrupted.into())
}

fn wait(stream: &TcpStream, events: i16, cancel: &AtomicBool) -> io::Result<()> {
    let mut entry = libc::pollfd { fd: stream.as_raw_fd(), events, revents: 0 };
    while !cancel.load(Ordering::Relaxed) {
        // SAFETY: the pointer describes one live entry.
        if unsafe { libc::poll(&raw mut entry, 1, CANCEL_PERIOD.as_millis() as i32) } > 0 {
            return Ok(());
        }
    }
    Err(io::ErrorKind::Interrupted.into())
}

const CTRL_C: u8 = 3;
const PACKET_BYTES: usize = 32 << 10;
const CANCEL_PERIOD: Duration = Duration::from_millis(100);
