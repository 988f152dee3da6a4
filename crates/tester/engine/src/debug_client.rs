//! Connects a person's debugger to the agent inside a program, and tells the stepper when to wait for it.
//!
//! The client connects to the agent as soon as that listens, in every run, and stays connected. A program
//! therefore has the same threads and descriptors whether or not a person joins. [`dap`] and [`jdwp`] follow
//! the messages without any I/O, and clean up after a person who has left.

mod dap;
mod jdwp;

use std::cell::RefCell;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use ovid_stepper::debuggers::{Client, DEBUGGER_PORT, EmbeddedDebugger, Loaded, Next, Threads};
use ovid_stepper::net::{self, Network as _, Setting, SocketId};
use ovid_stepper::{DebugPort, wait_for_input};

use self::dap::Dap;
use self::jdwp::Jdwp;
use crate::Console;
use crate::network::Interface;

/// The client of one host, across its restarts.
pub(crate) struct DebugClient {
    interface: Interface,
    connection: Option<Connection>,
    pub(crate) person: Option<Person>,
    /// The host, for messages.
    pub(crate) name: String,
    /// The latest agent, and why one could not be loaded.
    pub(crate) agent: Option<EmbeddedDebugger>,
    pub(crate) failure: Option<String>,
    pub(crate) was_used: bool,
}

/// A [`DebugClient`] that the engine shares with the stepper.
pub(crate) struct SharedClient(pub(crate) RefCell<DebugClient>);

pub(crate) struct Person {
    console: Console,
    listener: DebugPort,
    /// Whether the port in the program's own arguments takes the listener's place.
    follows_program: bool,
    sources: Option<PathBuf>,
    stream: Option<TcpStream>,
    /// Whether the program waits for a debugger, which it does until one has left.
    is_awaited: bool,
    is_invited: bool,
}

#[derive(Clone)]
struct Connection {
    loaded: Loaded,
    socket: SocketId,
    protocol: Protocol,
    wire: Wire,
}

#[derive(Clone)]
enum Protocol {
    Dap(Dap),
    Jdwp(Jdwp),
}

/// The bytes in transit, and what they say about the session.
#[derive(Clone, Default)]
struct Wire {
    from_agent: Vec<u8>,
    to_agent: Vec<u8>,
    from_person: Vec<u8>,
    to_person: Vec<u8>,
    /// Whether the person's connection has turned out to be a debugger's.
    has_debugger: bool,
    /// Whether that connection has ended or broken the protocol.
    is_closing: bool,
}

/// What a protocol allows the program's own threads to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    Free,
    /// They may work for the agent, while time stands still.
    Suspended,
    Held,
}

impl DebugClient {
    pub(crate) fn new(interface: Interface) -> Self {
        let (connection, person, name, agent, failure) = Default::default();
        Self { interface, connection, person, name, agent, failure, was_used: false }
    }

    /// A client without a person, for a copy of the run.
    pub(crate) fn duplicate(&self, interface: Interface) -> Self {
        let (connection, name, failure) = (self.connection.clone(), self.name.clone(), self.failure.clone());
        Self { interface, connection, person: None, name, failure, ..*self }
    }

    /// Call this when the agent's process has ended.
    pub(crate) fn disconnect(&mut self) {
        let Some(connection) = self.connection.take() else { return };
        self.interface.close(connection.socket);
        if let Some(person) = &mut self.person {
            person.stream = None;
            person.is_invited = false;
        }
    }

    fn exchange(&mut self, loaded: &Loaded, threads: Threads) -> Next {
        self.agent = Some(loaded.debugger);
        if self.connection.as_ref().is_none_or(|it| it.loaded.number != loaded.number) {
            self.disconnect();
            self.connection = Connection::open(&self.interface, loaded);
        }
        let Some(Connection { socket, protocol, wire, .. }) = &mut self.connection else { return Next::Run };
        let room = BUFFER_BYTES_MAX - wire.from_agent.len();
        let received = match self.interface.receive(*socket, room, false) {
            Ok((bytes, _)) if !bytes.is_empty() => bytes,
            Err(net::Errno::AGAIN) if room > 0 => Vec::new(),
            _ => {
                // The agent has ended or makes no sense, so nothing could resume the program.
                if let Some(person) = &mut self.person {
                    person.stream = None;
                }
                return Next::Run;
            }
        };
        wire.from_agent.extend(&received);
        match &mut self.person {
            Some(person) => person.receive(wire, loaded, &self.name),
            None => wire.is_closing = wire.has_debugger,
        }
        let person = self.person.as_ref();
        let is_awaited = person.is_some_and(|it| it.is_awaited);
        let pace = match protocol {
            Protocol::Dap(dap) => {
                let folders = person.and_then(|it| Some((it.sources.as_deref()?, &*loaded.folder)));
                dap.advance(wire, is_awaited, threads.is_any_stopped, folders)
            }
            Protocol::Jdwp(jdwp) => jdwp.advance(wire, is_awaited),
        };
        self.was_used |= wire.has_debugger;
        if let Some(person) = &mut self.person {
            person.send(wire);
        }
        wire.to_person.clear();
        let has_left = std::mem::take(&mut wire.is_closing);
        if has_left {
            wire.has_debugger = false;
            wire.from_person.clear();
        }
        let sent =
            if wire.to_agent.is_empty() { Ok(0) } else { self.interface.send(*socket, &wire.to_agent, None) };
        if wire.to_agent.drain(..sent.unwrap_or(0)).count() > 0 || has_left || !received.is_empty() {
            return Next::Serve(Duration::ZERO);
        }
        self.wait(pace, threads)
    }

    /// Decides what happens when no bytes move.
    fn wait(&self, pace: Pace, threads: Threads) -> Next {
        let is_needed = threads.is_any_ready && (pace == Pace::Suspended || threads.is_any_preempted);
        match &self.person {
            _ if pace == Pace::Free => Next::Run,
            _ if is_needed => Next::Turn(TURN_TIME),
            Some(person) => Next::Serve(person.wait()),
            None => Next::Run,
        }
    }
}

impl Client for SharedClient {
    fn exchange(&self, agent: &Loaded, threads: Threads) -> Next {
        self.0.borrow_mut().exchange(agent, threads)
    }

    fn fail(&self, why: &str) {
        self.0.borrow_mut().failure = Some(why.to_owned());
    }
}

impl Connection {
    fn open(interface: &Interface, loaded: &Loaded) -> Option<Self> {
        if !interface.has_listener(DEBUGGER_PORT) {
            return None;
        }
        let socket = interface.connect_locally(DEBUGGER_PORT)?;
        interface.set(socket, Setting::LingerSeconds(Some(0)));
        let mut wire = Wire::default();
        let protocol = match loaded.debugger {
            EmbeddedDebugger::Jdwp => Protocol::Jdwp(Jdwp::new(&mut wire)),
            EmbeddedDebugger::Debugpy | EmbeddedDebugger::Pdb => Protocol::Dap(Dap::default()),
        };
        Some(Self { loaded: loaded.clone(), socket, protocol, wire })
    }
}

impl Person {
    pub(crate) fn new(console: Console, listener: DebugPort, attach: &crate::Attach) -> Self {
        let (follows_program, sources) =
            (attach.port.is_none(), console.sources().or(attach.sources.as_ref()).cloned());
        Self {
            console,
            listener,
            follows_program,
            sources,
            stream: None,
            is_awaited: true,
            is_invited: false,
        }
    }

    fn receive(&mut self, wire: &mut Wire, loaded: &Loaded, name: &str) {
        if self.is_awaited && !std::mem::replace(&mut self.is_invited, true) {
            self.invite(loaded, name);
        }
        // A second debugger is turned away, but a connection that has said nothing keeps nobody out.
        if let Some(stream) = self.listener.accept()
            && !wire.has_debugger
            && stream.set_write_timeout(Some(WRITE_TIMEOUT)).is_ok()
        {
            self.stream = Some(stream);
            wire.from_person.clear();
        }
        if let Some(stream) = self.stream.as_mut().filter(|it| wait_for_input(&**it, Duration::ZERO)) {
            let mut bytes = [0; 1 << 14];
            let count = stream.read(&mut bytes).unwrap_or(0);
            wire.from_person.extend(&bytes[..count]);
            wire.is_closing = count == 0 || wire.from_person.len() + wire.to_agent.len() > BUFFER_BYTES_MAX;
        }
    }

    fn send(&mut self, wire: &Wire) {
        let is_broken = self.stream.as_mut().is_some_and(|stream| stream.write_all(&wire.to_person).is_err());
        if wire.is_closing {
            self.stream = None;
            if wire.has_debugger {
                self.is_awaited = false;
                self.console.say("The debugger has left, and the run continues.");
            }
        } else if let Some(stream) = self.stream.as_ref().filter(|_| is_broken) {
            // The next read ends the session.
            let _ = stream.shutdown(std::net::Shutdown::Both);
        }
    }

    /// Returns the time that has passed without any input.
    fn wait(&self) -> Duration {
        let has_input = match &self.stream {
            Some(stream) => wait_for_input(stream, WAIT_TIME),
            None => self.listener.wait(WAIT_TIME),
        };
        if has_input { Duration::ZERO } else { WAIT_TIME }
    }

    fn invite(&mut self, loaded: &Loaded, name: &str) {
        if let Some(port) =
            loaded.own_port.filter(|&it| self.follows_program && it != self.listener.address().port())
        {
            match self.console.listen(port) {
                Ok(listener) => self.listener = listener,
                Err(why) => self.console.say(&why),
            }
        }
        let (address, port) = (Ipv4Addr::LOCALHOST, self.listener.address().port());
        let how = if loaded.debugger == EmbeddedDebugger::Jdwp {
            let sources = self.sources.as_ref().unwrap_or(&loaded.folder).display().to_string();
            let sources = sources.replace('\'', r"'\''");
            format!(
                "Run this, set breakpoints and type `cont`:\n    \
                 jdb -attach {address}:{port} -sourcepath '{sources}'"
            )
        } else {
            let target = format!(r#""connect": {{"host": "{address}", "port": {port}}}"#);
            let settings = format!(r#"{{"name": "ovid", "type": "debugpy", "request": "attach", {target}}}"#);
            format!("Set breakpoints, and start this launch configuration:\n    {settings}")
        };
        self.console.say(&format!("{name} waits for a debugger on {address}:{port}. {how}"));
    }
}

const BUFFER_BYTES_MAX: usize = 256 << 20;
const WAIT_TIME: Duration = Duration::from_millis(10);
/// Roughly what a turn takes. The agent's timers must also fire while a thread of the program spins.
const TURN_TIME: Duration = Duration::from_micros(20);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
