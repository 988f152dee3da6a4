//! The agent with the HTTP port. It passes requests on to the main thread, and sends the responses.

use std::net::SocketAddr;

use crossbeam_channel::Sender;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Exchange, HttpRequest, HttpResponse, HttpSettings, Input, NetworkEvent, NetworkRequest, NoMessage,
    Outbox, PortId,
};

/// What the main thread learns.
pub(super) enum News {
    Open(SocketAddr),
    NotOpen(String),
    Request(Exchange, HttpRequest),
}

pub(super) struct Door {
    at: SocketAddr,
    /// Whether any free port will do if this one is in use.
    may_move: bool,
    news: Sender<News>,
    responses: Vec<(Exchange, HttpResponse)>,
}

const PORT: PortId = PortId(0);

impl Door {
    pub(super) fn new(at: SocketAddr, may_move: bool, news: Sender<News>) -> Self {
        Self { at, may_move, news, responses: Vec::new() }
    }

    /// Sends a response with the next input.
    pub(super) fn respond(&mut self, to: Exchange, response: HttpResponse) {
        self.responses.push((to, response));
    }

    fn pass_on(&self, exchange: Exchange, request: &HttpRequest, out: &mut Outbox<NoMessage>) {
        if self.news.try_send(News::Request(exchange, request.clone())).is_err() {
            let response = HttpResponse::error(503, "too many runs are wanted at once");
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

impl Agent for Door {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        for (to, response) in self.responses.drain(..) {
            out.outside(NetworkRequest::Respond { to, response });
        }
        match input {
            Input::Start => self.listen(out),
            Input::Outside(NetworkEvent::Listening { at, .. }) => drop(self.news.try_send(News::Open(at))),
            Input::Outside(NetworkEvent::NotListening { .. }) if self.may_move => {
                self.may_move = false;
                self.at.set_port(0);
                self.listen(out);
            }
            Input::Outside(NetworkEvent::NotListening { why, .. }) => {
                drop(self.news.try_send(News::NotOpen(why.to_owned())));
            }
            Input::Outside(NetworkEvent::HttpRequest { exchange, request, .. }) => {
                self.pass_on(exchange, request, out);
            }
            _ => {}
        }
    }
}
