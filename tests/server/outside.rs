//! Tests connections between agents and other programs over real sockets. Each box hosts the agent [`Echo`].

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use ovid::agent::{
    Agent, Carries, Configure, Done, HostCommand, Input, Mistake, NetworkEvent, NetworkRequest, NoMessage,
    Outbox, PasswordCost, PortId, Registry, Secret, Setup, Work,
};
use ovid::time::Time;
use ovid_server::reactor::Credentials;

use crate::server::agent_box::AgentBox;
use crate::support::{Master, connect, in_own_process, localhost, temp_dir, wait_until};

/// An agent that echoes frames and datagrams, and prints network events to its sessions.
struct Echo {
    tls: bool,
}

impl Configure for Echo {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        Ok(Self { tls: setup.attr_or("tls", false)? })
    }
}

impl Agent for Echo {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Start => {
                let at = localhost(0);
                let carries = Carries::Frames { frame_bytes_max: 1 << 20, tls: self.tls };
                out.outside(NetworkRequest::Listen { port: PortId(1), at, carries });
                out.outside(NetworkRequest::Listen { port: PortId(2), at, carries: Carries::Datagrams });
            }
            Input::Commands { mut commands } => {
                while let Some(line) = commands.take() {
                    on_command(&String::from_utf8_lossy(line), self.tls, out);
                }
            }
            Input::Outside(event) => on_event(event, out),
            Input::Computed { done: Done::Hash(hash), .. } => out.say(hash),
            Input::Computed { done: Done::Ran(result), .. } => out.say(result.output),
            _ => {}
        }
    }
}

fn on_command(line: &str, tls: bool, out: &mut Outbox<NoMessage>) {
    match line.split_once(' ').unwrap_or((line, "")) {
        ("dial", to) => {
            let to = to.parse().expect("an address");
            out.outside(NetworkRequest::Dial { token: 5, to, frame_bytes_max: 1 << 20, tls });
        }
        ("hash", _) => {
            let cost = PasswordCost { memory_kib: 19 * 1024, passes: 2 };
            let password = Secret(Bytes::from_static(b"secret"));
            out.compute(0, Work::HashPassword { password, salt: [0; 16], cost });
        }
        ("run", line) => out.compute(0, Work::Run(HostCommand::shell(line))),
        _ => panic!("{line:?}"),
    }
}

fn on_event(event: NetworkEvent<'_>, out: &mut Outbox<NoMessage>) {
    match event {
        NetworkEvent::Opened { conn, by: ovid::agent::Opening::Dialled(_), .. } => {
            out.say("dialled");
            out.outside(NetworkRequest::Frames { conn, bytes: frame(b"say hello") });
        }
        NetworkEvent::Unreachable { token, why } => out.say(format!("unreachable {token}: {why}")),
        NetworkEvent::NotListening { port, why } => out.say(format!("not listening {}: {why}", port.0)),
        NetworkEvent::Closed { why, .. } => out.say(format!("closed {why}")),
        NetworkEvent::Datagram { port, from, bytes } => {
            out.outside(NetworkRequest::Datagram { port, to: from, bytes: Bytes::copy_from_slice(bytes) });
        }
        NetworkEvent::Frames { conn, frames } => {
            for bytes in frames {
                if let Some(text) = bytes.strip_prefix(b"say ") {
                    out.say(Bytes::copy_from_slice(text));
                    continue;
                }
                out.outside(NetworkRequest::Frames { conn, bytes: frame(bytes) });
                if bytes == b"bye" {
                    out.outside(NetworkRequest::HangUp { conn });
                }
            }
        }
        _ => {}
    }
}

pub(crate) fn frame(bytes: &[u8]) -> Bytes {
    let length = u32::try_from(bytes.len()).expect("short").to_be_bytes();
    [&length[..], bytes].concat().into()
}

/// A box with the agent `echo`.
pub(crate) struct EchoBox(AgentBox);

impl EchoBox {
    fn start() -> Self {
        Self::with(None)
    }

    /// Connections are encrypted if there are credentials.
    pub(crate) fn with(credentials: Option<Credentials>) -> Self {
        let attrs = format!(r#"{{"tls": {}}}"#, credentials.is_some());
        let registry = Registry::builtin().with::<Echo>("echo");
        Self(AgentBox::start(&[("echo", "echo", &attrs)], registry, credentials))
    }

    pub(crate) fn session(&self) -> Master {
        self.0.session("echo")
    }

    /// The status of the agent's port `number`, counted from 0.
    fn port(&self, number: usize) -> serde_json::Value {
        self.0.port("echo", number)
    }

    /// The address of the agent's port `number`. Waits until the port is open.
    pub(crate) fn address(&self, number: usize) -> SocketAddr {
        self.0.address("echo", number)
    }

    fn client(&self) -> TcpStream {
        connect(self.address(0))
    }
}

/// Reads `count` frames, and returns their contents.
pub(crate) fn read_frames(stream: impl Read, count: usize) -> Vec<Vec<u8>> {
    let mut stream = std::io::BufReader::new(stream);
    let mut next = || {
        let mut length = [0; 4];
        stream.read_exact(&mut length).expect("in time");
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut frame).expect("in time");
        frame
    };
    (0..count).map(|_| next()).collect()
}

#[test]
fn a_client_that_sends_everything_before_it_reads_gets_all_answers_in_order() {
    const COUNT: usize = 100_000;
    let echo = EchoBox::start();
    let mut client = echo.client();
    let mut writer = client.try_clone().expect("a socket");
    let text = |number: usize| format!("{number}{}", ".".repeat(number % 200));
    let stream: Vec<u8> = (0..COUNT).flat_map(|number| frame(text(number).as_bytes())).collect();
    // This far exceeds both sides' socket buffers and the box's queue limit, so the box stops reading and the
    // writer blocks.
    assert!(stream.len() > 8 << 20);
    let writing = thread::spawn(move || writer.write_all(&stream).expect("written before the timeout"));
    wait_until("the connection is open", || echo.port(0)["connections"] == 1);
    let mut other = echo.client();
    other.write_all(&frame(b"meanwhile")).expect("taken");
    assert_eq!(read_frames(&mut other, 1), [b"meanwhile"]);
    let frames = read_frames(&mut client, COUNT);
    writing.join().expect("no panic");
    let whole = frames.iter().enumerate().all(|(number, frame)| frame == text(number).as_bytes());
    assert!(whole, "lost, duplicated or out of order");
}

#[test]
fn a_client_gets_all_answers_before_the_box_closes_the_connection() {
    let echo = EchoBox::start();
    let mut session = echo.session();
    let mut client = echo.client();
    // The client sends more after "bye", which the box does not read. The answers in flight must still
    // arrive.
    let large = vec![7; 1 << 20];
    let stream = [frame(&large), frame(&large), frame(b"bye"), frame(b"late")].concat();
    let mut writer = client.try_clone().expect("a socket");
    let writing = thread::spawn(move || writer.write_all(&stream).expect("written before the timeout"));
    let frames = read_frames(&mut client, 3);
    writing.join().expect("no panic");
    assert!(frames[..2].iter().all(|frame| *frame == large));
    assert_eq!(frames[2], b"bye");
    let mut rest = Vec::new();
    client.read_to_end(&mut rest).expect("a clean exit");
    drop(client);
    assert_eq!(session.answer(), "closed closed");
    wait_until("nothing is left", || echo.port(0)["connections"] == 0);
}

#[test]
fn datagrams_are_echoed() {
    let echo = EchoBox::start();
    let socket = UdpSocket::bind(localhost(0)).expect("some port is free");
    socket.set_read_timeout(Some(Duration::from_millis(200))).expect("a socket");
    let (at, mut buffer) = (echo.address(1), [0; 100]);
    wait_until("one has come back", || {
        socket.send_to(b"question", at).expect("sent");
        matches!(socket.recv_from(&mut buffer), Ok((8, from)) if from == at && &buffer[..8] == b"question")
    });
}

#[test]
fn agents_connect_to_each_other_and_are_notified_of_the_end() {
    in_own_process(|| {
        let (one, other) = (EchoBox::start(), EchoBox::start());
        let (mut session, mut other_session) = (one.session(), other.session());
        session.send(&format!("dial {}", other.address(0)));
        assert_eq!(session.answer(), "dialled");
        assert_eq!(other_session.answer(), "hello");
        let gone = other.address(0);
        drop((other_session, other));
        assert!(session.answer().starts_with("closed"));
        session.send(&format!("dial {gone}"));
        assert!(session.answer().starts_with("unreachable 5: "));
    });
}

#[test]
fn passwords_are_hashed_without_blocking_the_event_loop() {
    let echo = EchoBox::start();
    let mut session = echo.session();
    for _ in 0..3 {
        session.send("hash");
    }
    let mut client = echo.client();
    client.write_all(&frame(b"meanwhile")).expect("taken");
    assert_eq!(read_frames(&mut client, 1), [b"meanwhile"]);
    let hash = session.answer();
    assert!(hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{hash}");
    assert_eq!([session.answer(), session.answer()], [hash.clone(), hash], "the same work, the same result");
}

#[test]
fn a_slow_command_blocks_neither_password_hashing_nor_other_commands() {
    let folder = temp_dir();
    let go = folder.path().join("go");
    let echo = EchoBox::start();
    let mut session = echo.session();
    session.send(&format!("run until [ -e {} ]; do sleep 0.05; done; printf late", go.display()));
    session.send("hash");
    assert!(session.answer().starts_with("$argon2id$"));
    session.send("run printf soon");
    assert_eq!(session.answer(), "soon");
    std::fs::write(&go, "").expect("written");
    assert_eq!(session.answer(), "late");
}
