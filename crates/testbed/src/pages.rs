//! Serves web pages to the user's own machine, for commands such as `ovid sim --serve`.
//!
//! As with all of ovid's web pages, an agent owns the HTTP port. The agent has its own thread and forwards
//! requests to the calling thread, so a slow page does not block the port.

use std::io;
use std::net::SocketAddr;

use anyhow::bail;
use crossbeam_channel::{Sender, bounded};
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Exchange, HttpRequest, HttpResponse, HttpSettings, Input, NetworkEvent, NetworkRequest, NoMessage,
    Outbox, PortId,
};
use ovid_server::embed::Embedded;

/// Answers requests until the process is stopped. If the port of `at` is in use and `may_fall_back` is set,
/// any free port is used. `on_open` receives the actual address.
pub fn serve(
    at: SocketAddr,
    may_fall_back: bool,
    on_open: &mut dyn FnMut(SocketAddr) -> io::Result<()>,
    answer: &mut dyn FnMut(&HttpRequest) -> HttpResponse,
) -> anyhow::Result<()> {
    let (events, received) = bounded(REQUESTS_MAX);
    let frontend = Embedded::start(Frontend::new(at, may_fall_back, events), |_| {})?;
    for event in received {
        match event {
            FrontendEvent::Open(at) => on_open(at)?,
            FrontendEvent::NotOpen(why) => bail!("cannot serve the page at {at}: {why}"),
            FrontendEvent::Request(exchange, request) => {
                let response = answer(&request);
                if frontend.call(move |frontend, _| frontend.respond(exchange, response)).is_err() {
                    break;
                }
            }
        }
    }
    bail!("the HTTP server has stopped")
}

/// An event for the calling thread.
enum FrontendEvent {
    Open(SocketAddr),
    NotOpen(String),
    Request(Exchange, HttpRequest),
}

struct Frontend {
    at: SocketAddr,
    /// Whether to fall back to any free port if the port of `at` is in use.
    may_fall_back: bool,
    events: Sender<FrontendEvent>,
    responses: Vec<(Exchange, HttpResponse)>,
}

const PORT: PortId = PortId(0);
/// How many requests may be queued for the calling thread.
const REQUESTS_MAX: usize = 16;

impl Frontend {
    fn new(at: SocketAddr, may_fall_back: bool, events: Sender<FrontendEvent>) -> Self {
        Self { at, may_fall_back, events, responses: Vec::new() }
    }

    /// Queues a response, which is sent when the agent handles its next input.
    fn respond(&mut self, to: Exchange, response: HttpResponse) {
        self.responses.push((to, response));
    }

    fn forward(&self, exchange: Exchange, request: &HttpRequest, out: &mut Outbox<NoMessage>) {
        if self.events.try_send(FrontendEvent::Request(exchange, request.clone())).is_err() {
            let response = HttpResponse::error(503, "too many concurrent requests");
            out.outside(NetworkRequest::Respond { to: exchange, response });
        }
    }

    fn listen(&self, out: &mut Outbox<NoMessage>) {
        out.outside(NetworkRequest::Serve {
            port: PORT,
            at: self.at,
            http: Box::new(HttpSettings::default()),
        });
    }
}

impl Agent for Frontend {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        for (to, response) in self.responses.drain(..) {
            out.outside(NetworkRequest::Respond { to, response });
        }
        match input {
            Input::Start => self.listen(out),
            Input::Outside(NetworkEvent::Listening { at, .. }) => {
                drop(self.events.try_send(FrontendEvent::Open(at)));
            }
            Input::Outside(NetworkEvent::NotListening { .. }) if self.may_fall_back => {
                self.may_fall_back = false;
                self.at.set_port(0);
                self.listen(out);
            }
            Input::Outside(NetworkEvent::NotListening { why, .. }) => {
                drop(self.events.try_send(FrontendEvent::NotOpen(why.to_owned())));
            }
            Input::Outside(NetworkEvent::HttpRequest { exchange, request, .. }) => {
                self.forward(exchange, request, out);
            }
            _ => {}
        }
    }
}
