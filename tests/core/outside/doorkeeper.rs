//! An agent that opens ports, answers its clients, and dials on command.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid::agent::{
    Agent, Carries, Configure, Conn, Done, Exchange, HttpRequest, HttpResponse, HttpSettings, Input, Mistake,
    NetworkEvent, NetworkRequest, NoMessage, Opening, Outbox, PasswordCost, PortId, Secret, Setup, Work,
};
use ovid::time::Time;

/// Prints every network event, and treats the first word of a frame as a command.
pub(crate) struct Doorkeeper {
    at: SocketAddr,
    version: u64,
    /// The most recent HTTP request whose response is incomplete.
    exchange: Option<Exchange>,
}

const FRAME_BYTES_MAX: usize = 100;

impl Configure for Doorkeeper {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let at: String = setup.attr_or("at", "127.0.0.1:4000".to_owned())?;
        let version = setup.attr_or("version", 1)?;
        let at = at.parse().map_err(|_| Mistake::in_attr("at", "expected an address"))?;
        Ok(Self { at, version, exchange: None })
    }
}

impl Agent for Doorkeeper {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Start => {
                let carries = Carries::Frames { frame_bytes_max: FRAME_BYTES_MAX, tls: false };
                out.outside(NetworkRequest::Listen { port: PortId(1), at: self.at, carries });
                out.outside(NetworkRequest::Listen {
                    port: PortId(2),
                    at: self.at,
                    carries: Carries::Datagrams,
                });
            }
            Input::Commands { mut commands } => {
                while let Some(line) = commands.take() {
                    self.command(&String::from_utf8_lossy(line), out);
                }
            }
            Input::Outside(event) => self.on_event(event, out),
            Input::Computed { token, done } => {
                let text = match done {
                    Done::Failed(why) => why,
                    done => format!("{done:?}"),
                };
                out.say(format!("computed {token}: {text}"));
            }
            _ => {}
        }
    }
}

impl Doorkeeper {
    fn on_event(&mut self, event: NetworkEvent<'_>, out: &mut Outbox<NoMessage>) {
        match event {
            NetworkEvent::Listening { port, at } => {
                out.say(format!("listening {} {at} v{}", port.0, self.version));
            }
            NetworkEvent::NotListening { port, why } => out.say(format!("not listening {} {why}", port.0)),
            NetworkEvent::Opened { conn, by, peer } => {
                let by = match by {
                    Opening::Accepted(port) => format!("accepted {}", port.0),
                    Opening::Dialled(token) => format!("dialled {token}"),
                };
                out.say(format!("opened {by} {peer}"));
                out.outside(NetworkRequest::Frames { conn, bytes: frame("welcome") });
            }
            NetworkEvent::Unreachable { token, why } => out.say(format!("unreachable {token} {why}")),
            NetworkEvent::Frames { conn, frames } => {
                for frame in frames {
                    answer(conn, &String::from_utf8_lossy(frame), out);
                }
            }
            NetworkEvent::FrameTooLong { bytes, bytes_max, .. } => {
                out.say(format!("{bytes} bytes, more than {bytes_max}"));
            }
            NetworkEvent::Drained { .. } => out.say("drained"),
            NetworkEvent::Closed { why, .. } => out.say(format!("closed {why}")),
            NetworkEvent::Datagram { port, from, bytes } => {
                out.say(format!("datagram {} {from}", port.0));
                out.outside(NetworkRequest::Datagram {
                    port,
                    to: from,
                    bytes: Bytes::copy_from_slice(bytes),
                });
            }
            NetworkEvent::HttpRequest { exchange, request, .. } => self.on_request(exchange, request, out),
            NetworkEvent::HttpClosed { exchange } => {
                out.say(format!("http closed, expected {}", self.exchange == Some(exchange)));
            }
            _ => {}
        }
    }

    /// Responds immediately, later, or with a stream that the command `event` continues.
    fn on_request(&mut self, exchange: Exchange, request: &HttpRequest, out: &mut Outbox<NoMessage>) {
        let user = request.user.as_deref().unwrap_or("anyone");
        out.say(format!("{} {} by {user}", request.method, request.path));
        match request.path.as_str() {
            "/later" => self.exchange = Some(exchange),
            "/events" => {
                self.exchange = Some(exchange);
                out.respond(exchange, HttpResponse::events());
            }
            _ => out.respond(exchange, HttpResponse::text(request.body.clone())),
        }
    }

    fn command(&self, line: &str, out: &mut Outbox<NoMessage>) {
        let (verb, address) = line.split_once(' ').unwrap_or((line, "10.0.0.1:80"));
        let to = address.parse().expect("an address");
        match verb {
            "dial" => {
                let (token, frame_bytes_max) = (7, FRAME_BYTES_MAX);
                out.outside(NetworkRequest::Dial { token, to, frame_bytes_max, tls: false });
            }
            "encrypt" => {
                let carries = Carries::Frames { frame_bytes_max: FRAME_BYTES_MAX, tls: true };
                out.outside(NetworkRequest::Listen { port: PortId(3), at: to, carries });
            }
            "shut" => out.outside(NetworkRequest::Shut { port: PortId(1) }),
            "again" => {
                let carries = Carries::Datagrams;
                out.outside(NetworkRequest::Listen { port: PortId(1), at: to, carries });
            }
            "join" => {
                let carries = Carries::Multicast { group: to.ip(), interface: 0, ttl: 1 };
                let at = SocketAddr::new([0, 0, 0, 0].into(), to.port());
                out.outside(NetworkRequest::Listen { port: PortId(5), at, carries });
            }
            "tell" => {
                let (port, bytes) = (PortId(2), Bytes::from_static(b"news"));
                out.outside(NetworkRequest::Datagram { port, to, bytes });
            }
            "serve" => out.outside(NetworkRequest::Serve { port: PortId(4), at: to, http: Box::new(http()) }),
            "event" => {
                let (to, bytes) = (self.exchange.expect("a stream"), HttpResponse::event("", "news"));
                out.outside(NetworkRequest::HttpBody { to, bytes, last: false });
            }
            "hash" => {
                let cost = PasswordCost { memory_kib: 8, passes: 1 };
                let password = Secret(Bytes::from_static(b"secret"));
                out.compute(3, Work::HashPassword { password, salt: [0; 16], cost });
            }
            _ => panic!("{line:?}"),
        }
    }
}

/// The settings of its HTTP port.
fn http() -> HttpSettings {
    let mut http = HttpSettings::default();
    http.access.tokens = vec!["t0ken".to_owned()];
    http.access.users.insert("anna".to_owned(), "secret".to_owned());
    (http.body_bytes_max, http.connections_max, http.time_max) = (100, 2, Duration::from_secs(2));
    http
}

fn answer(conn: Conn, text: &str, out: &mut Outbox<NoMessage>) {
    out.say(format!("frame {text}"));
    match text.split_once(' ').unwrap_or((text, "")) {
        ("bye", _) => out.outside(NetworkRequest::HangUp { conn }),
        // Four frames per KiB.
        ("flood", kib) => {
            for _ in 0..kib.parse::<usize>().expect("a number") * 4 {
                out.outside(NetworkRequest::Frames { conn, bytes: frame(&"x".repeat(252)) });
            }
        }
        ("block", bytes) => {
            let bytes = bytes.parse().expect("a number");
            out.outside(NetworkRequest::Frames { conn, bytes: Bytes::from(vec![0; bytes]) });
        }
        _ => out.outside(NetworkRequest::Frames { conn, bytes: frame(text) }),
    }
}

pub(crate) fn frame(text: &str) -> Bytes {
    let mut bytes = u32::try_from(text.len()).expect("short").to_be_bytes().to_vec();
    bytes.extend_from_slice(text.as_bytes());
    bytes.into()
}
