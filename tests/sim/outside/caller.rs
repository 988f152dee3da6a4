//! An agent that uses the network outside of the grid on command, with helpers for tests.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use ovid::agent::{
    Agent, Carries, Conn, Done, Input, NetworkEvent, NetworkRequest, NoMessage, Opening, Outbox,
    PasswordCost, Peer, PortId, RangeScan, Secret, Session, Work,
};
use ovid::sim::{Carrier, Delay, Settings, World};
use ovid::time::Time;

use crate::sim::probe::ms;

pub(super) const A: Peer = Peer(0);
pub(super) const B: Peer = Peer(1);
pub(super) const PORT: PortId = PortId(1);
pub(super) const DATAGRAMS: PortId = PortId(2);
pub(super) const TOKEN: u64 = 77;

/// Carries out commands and records its inputs. It listens on port 1,000 for connections, and on 8,888 for
/// datagrams.
#[derive(Debug, Default)]
pub(super) struct Caller {
    pub(super) events: Vec<String>,
    pub(super) frames: Vec<Vec<u8>>,
    /// The number of frames in each read.
    pub(super) reads: Vec<usize>,
    pub(super) conn: Option<Conn>,
    /// Whether it sends every frame back.
    pub(super) echoes: bool,
    /// Whether it hangs up as soon as it has received this many frames.
    pub(super) hangs_up_after: Option<usize>,
}

impl Caller {
    fn obey(&mut self, line: &str, out: &mut Outbox<NoMessage>) {
        let words: Vec<&str> = line.split(' ').collect();
        let address = |place: usize| words[place].parse::<SocketAddr>().expect("an address");
        let conn = || self.conn.expect("a connection");
        match words[0] {
            "listen" => {
                listen(out, PORT, address(1), Carries::Frames { frame_bytes_max: 1 << 20, tls: false });
            }
            "shut" => out.outside(NetworkRequest::Shut { port: PORT }),
            "dial" => {
                let tls = words.get(2) == Some(&"tls");
                let (token, frame_bytes_max) = (TOKEN, 1 << 20);
                out.outside(NetworkRequest::Dial { token, to: address(1), frame_bytes_max, tls });
            }
            "send" => {
                for text in &words[1..] {
                    out.outside(NetworkRequest::Frames { conn: conn(), bytes: frame(text.as_bytes()) });
                }
            }
            "flood" => {
                let bytes = frame(&vec![7; words[1].parse().expect("a number")]);
                out.outside(NetworkRequest::Frames { conn: conn(), bytes });
            }
            "hang-up" => out.outside(NetworkRequest::HangUp { conn: conn() }),
            "datagram" => {
                let bytes = Bytes::copy_from_slice(words[2].as_bytes());
                out.outside(NetworkRequest::Datagram { port: DATAGRAMS, to: address(1), bytes });
            }
            "hash" => {
                let password = Secret(Bytes::copy_from_slice(words[1].as_bytes()));
                let cost = PasswordCost { memory_kib: 8, passes: 1 };
                out.compute(TOKEN, Work::HashPassword { password, salt: [1; 16], cost });
            }
            "scan" => {
                let (from, until) = (Bytes::new(), Bytes::new());
                let scan =
                    RangeScan { token: TOKEN, from, until, backwards: false, rows_max: 1, bytes_max: 1 };
                out.look(scan);
            }
            other => panic!("{other:?}"),
        }
    }

    fn on_network_event(&mut self, event: NetworkEvent<'_>, out: &mut Outbox<NoMessage>) {
        match event {
            NetworkEvent::Listening { port, at } => self.events.push(format!("port {} at {at}", port.0)),
            NetworkEvent::NotListening { port, why } => {
                self.events.push(format!("no port {}: {why}", port.0));
            }
            NetworkEvent::Opened { conn, by, peer } => {
                self.conn = Some(conn);
                let by = match by {
                    Opening::Accepted(port) => format!("from {} by port {}", peer.ip(), port.0),
                    Opening::Dialled(token) => format!("to {peer} by dial {token}"),
                };
                self.events.push(format!("opened {by}"));
            }
            NetworkEvent::Unreachable { token, why } => self.events.push(format!("dial {token}: {why}")),
            NetworkEvent::Frames { conn, frames } => {
                let before = self.frames.len();
                self.frames.extend(frames.map(<[u8]>::to_vec));
                self.reads.push(self.frames.len() - before);
                if self.echoes {
                    for text in &self.frames[before..] {
                        out.outside(NetworkRequest::Frames { conn, bytes: frame(text) });
                    }
                }
                if self.hangs_up_after.is_some_and(|frames| self.frames.len() >= frames) {
                    out.outside(NetworkRequest::HangUp { conn });
                }
            }
            NetworkEvent::FrameTooLong { bytes, bytes_max, .. } => {
                self.events.push(format!("{bytes} bytes, more than {bytes_max}"));
            }
            NetworkEvent::Drained { .. } => self.events.push("drained".to_owned()),
            NetworkEvent::Closed { why, .. } => self.events.push(format!("closed: {why}")),
            NetworkEvent::Datagram { port, from, bytes } => {
                let text = String::from_utf8_lossy(bytes);
                self.events.push(format!("datagram {text} from {from} by port {}", port.0));
            }
            other => panic!("{other:?}"),
        }
    }
}

impl Agent for Caller {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Start => {
                let carries = Carries::Frames { frame_bytes_max: 1 << 20, tls: false };
                listen(out, PORT, "0.0.0.0:1000".parse().expect("an address"), carries);
                listen(out, DATAGRAMS, "0.0.0.0:8888".parse().expect("an address"), Carries::Datagrams);
            }
            Input::Commands { mut commands } => {
                let line = commands.take().expect("a line").to_vec();
                self.obey(std::str::from_utf8(&line).expect("text"), out);
            }
            Input::Outside(event) => self.on_network_event(event, out),
            Input::Computed { token, done: Done::Hash(_) } => self.events.push(format!("hashed {token}")),
            Input::Looked { looked } => {
                self.events.push(format!("{} rows for {}", looked.rows.len(), looked.token));
            }
            other => panic!("{other:?}"),
        }
    }
}

pub(super) fn listen(out: &mut Outbox<NoMessage>, port: PortId, at: SocketAddr, carries: Carries) {
    out.outside(NetworkRequest::Listen { port, at, carries });
}

/// Encodes a length-prefixed frame.
pub(super) fn frame(text: &[u8]) -> Bytes {
    let mut bytes = u32::try_from(text.len()).expect("short").to_be_bytes().to_vec();
    bytes.extend_from_slice(text);
    bytes.into()
}

/// Two callers. Messages take 5 ms, and connecting 10 ms. Both have opened their ports.
pub(super) fn apart(change: impl FnOnce(&mut Settings)) -> World<Caller> {
    let mut settings = Settings::new(1, Carrier::Stream);
    settings.delay = Delay::Fixed(ms(5));
    settings.connecting = Delay::Fixed(ms(10));
    settings.computing = Delay::Fixed(ms(20));
    change(&mut settings);
    let mut world = World::new(settings);
    for peer in [A, B] {
        world.add(Caller::default());
        world.run_until(world.now());
        let at = world.address(peer);
        assert_eq!(events(&world, peer), [format!("port 1 at {at}:1000"), format!("port 2 at {at}:8888")]);
    }
    world
}

/// Like [`apart`], after the first caller has dialled the second.
pub(super) fn connected(change: impl FnOnce(&mut Settings)) -> World<Caller> {
    let mut world = apart(change);
    command(&mut world, A, &dial(B));
    wait(&mut world, 10);
    assert_eq!(new_events(&world, A), [format!("opened to {}:1000 by dial 77", address(B))]);
    assert_eq!(new_events(&world, B), [format!("opened from {} by port 1", address(A))]);
    world
}

/// The address of an agent.
pub(super) fn address(peer: Peer) -> IpAddr {
    IpAddr::from([10, 0, 0, u8::try_from(peer.0).expect("few") + 1])
}

pub(super) fn dial(whom: Peer) -> String {
    format!("dial {}:1000", address(whom))
}

pub(super) fn command(world: &mut World<Caller>, peer: Peer, line: &str) {
    world.command(peer, Session(0), line);
}

pub(super) fn wait(world: &mut World<Caller>, milliseconds: u64) {
    world.run_until(world.now() + ms(milliseconds));
    assert_eq!(world.wrong(), None);
}

pub(super) fn caller(world: &World<Caller>, peer: Peer) -> &Caller {
    world.agent(peer).expect("alive")
}

pub(super) fn events(world: &World<Caller>, peer: Peer) -> Vec<String> {
    caller(world, peer).events.clone()
}

/// The inputs of an agent after it has opened its ports.
pub(super) fn new_events(world: &World<Caller>, peer: Peer) -> Vec<String> {
    events(world, peer).split_off(2)
}

/// The inputs of an agent after it has opened its ports and a connection.
pub(super) fn later_events(world: &World<Caller>, peer: Peer) -> Vec<String> {
    events(world, peer).split_off(3)
}

pub(super) fn frames(world: &World<Caller>, peer: Peer) -> Vec<String> {
    let text = |frame: &Vec<u8>| String::from_utf8_lossy(frame).into_owned();
    caller(world, peer).frames.iter().map(text).collect()
}

/// Lets the first agent send `count` numbered frames.
pub(super) fn send_many(world: &mut World<Caller>, count: u32) -> Vec<String> {
    let texts: Vec<String> = (0..count).map(|number| format!("frame-{number}")).collect();
    command(world, A, &format!("send {}", texts.join(" ")));
    texts
}
