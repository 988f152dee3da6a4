//! A gateway agent that lets users drive another agent through a line-based port or an HTTP port.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Carries, Configure, Conn, Exchange, HttpResponse, HttpSettings, Input, Mistake, NetworkEvent,
    NetworkRequest, Outbox, PortId, Setup, Stream, Text,
};

/// The line-based port. Each line is a command and gets a one-line response.
pub(super) const LINES_PORT: u16 = 7000;
/// The HTTP port. The request body is a command, and the response body is its result.
pub(super) const HTTP_PORT: u16 = 7001;
/// The timeout for HTTP requests.
const HTTP_TIME_MAX: Duration = Duration::from_secs(3);

/// The `gate` agent. It forwards commands over its `app` route to a target agent, which must respond to them
/// in order.
pub(super) struct Gate {
    ip: IpAddr,
    /// The requesters that are waiting for a response, oldest first.
    requesters: VecDeque<Requester>,
}

enum Requester {
    Line(Conn),
    Http(Exchange),
}

impl Configure for Gate {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.need_route("app")?;
        Ok(Self { ip: setup.need_attr("at")?, requesters: VecDeque::new() })
    }
}

impl Gate {
    fn ask(&mut self, requester: Requester, command: &[u8], out: &mut Outbox<Text>) {
        self.requesters.push_back(requester);
        out.send("app", Text(String::from_utf8_lossy(command).into_owned()));
    }

    fn answer(&mut self, answer: String, out: &mut Outbox<Text>) {
        match self.requesters.pop_front() {
            Some(Requester::Line(conn)) => {
                out.outside(NetworkRequest::Frames { conn, bytes: Bytes::from(answer + "\n") });
            }
            Some(Requester::Http(exchange)) => out.respond(exchange, HttpResponse::text(answer)),
            None => {}
        }
    }
}

impl Agent for Gate {
    type Msg = Text;

    fn handle(&mut self, _: Time, input: Input<'_, Text>, out: &mut Outbox<Text>) {
        match input {
            Input::Start => {
                let (at, carries) =
                    (SocketAddr::new(self.ip, LINES_PORT), Carries::Stream(Stream::of_lines(1000)));
                out.outside(NetworkRequest::Listen { port: PortId(1), at, carries });
                let http = Box::new(HttpSettings { time_max: HTTP_TIME_MAX, ..HttpSettings::default() });
                let at = SocketAddr::new(self.ip, HTTP_PORT);
                out.outside(NetworkRequest::Serve { port: PortId(2), at, http });
            }
            Input::Outside(NetworkEvent::Lines { conn, lines }) => {
                lines.for_each(|line| self.ask(Requester::Line(conn), line, out));
            }
            Input::Outside(NetworkEvent::HttpRequest { exchange, request, .. }) => {
                self.ask(Requester::Http(exchange), &request.body, out);
            }
            Input::Message { message: Text(answer), .. } => self.answer(answer, out),
            _ => {}
        }
    }
}
