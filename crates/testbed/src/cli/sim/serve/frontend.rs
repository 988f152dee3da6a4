//! The agent that owns the HTTP port of `ovid sim --serve`. It forwards requests to the main thread, and
//! sends that thread's responses to the clients.

use std::net::SocketAddr;

use crossbeam_channel::Sender;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Exchange, HttpRequest, HttpResponse, HttpSettings, Input, NetworkEvent, NetworkRequest, NoMessage,
    Outbox, PortId,
};

/// An event for the main thread.
pub(super) enum FrontendEvent {
    Open(SocketAddr),
    NotOpen(String),
    Request(Exchange, HttpRequest),
}

pub(super) struct Frontend {
    at: SocketAddr,
    /// Whether to fall back to any free port if the port of `at` is in use.
    may_fall_back: bool,
    events: Sender<FrontendEvent>,
    responses: Vec<(Exchange, HttpResponse)>,
}

const PORT: PortId = PortId(0);

impl Frontend {
    pub(super) fn new(at: SocketAddr, may_fall_back: bool, events: Sender<FrontendEvent>) -> Self {
        Self { at, may_fall_back, events, responses: Vec::new() }
    }

    /// Queues a response, which is sent when the agent handles its next input.
    pub(super) fn respond(&mut self, to: Exchange, response: HttpResponse) {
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
