//! A simulated HTTP client. It turns a user's commands into HTTP requests and passes them to a real gateway.

use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Exchange, HttpRequest, Input, NetworkRequest, Outbox, Output, Request};

use crate::gateway::Gateway;
use crate::protocol::Message;
use crate::workload::HttpUser;

pub struct HttpClient {
    gateway: Gateway,
    pub(super) user: HttpUser,
    last_exchange: u64,
    pending: SortedMap<Exchange, (Request, String)>,
}

impl HttpClient {
    pub(super) fn new(seed: u64) -> Self {
        // The first request may have to wait for elections, a new feature level and a migration.
        let gateway = Gateway::new(seed, Duration::from_secs(6));
        Self { gateway, user: HttpUser::default(), last_exchange: 0, pending: SortedMap::new() }
    }
}

impl Agent for HttpClient {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: Input<'_, Message>, out: &mut Outbox<Message>) {
        let mut own = Outbox::new(out.tracing());
        match input {
            Input::Commands { mut commands } => {
                let Some(line) = commands.take() else { return };
                let command = String::from_utf8_lossy(line).into_owned();
                let (method, target, body) = HttpUser::request(&command);
                self.last_exchange += 1;
                let exchange = Exchange(self.last_exchange);
                self.pending.insert(exchange, (commands.will_answer(), command));
                self.gateway.on_request(
                    now,
                    exchange,
                    &HttpRequest::new(method, &target).with_body(body),
                    &mut own,
                );
            }
            Input::Message { message: Message::Http(reply), .. } => {
                self.gateway.on_reply(now, reply, &mut own);
            }
            input => self.gateway.observe(now, &input, &mut own),
        }
        for output in own.drain() {
            match output {
                Output::Outside(NetworkRequest::Respond { to, response }) => {
                    let (request, command) = self.pending.remove(&to).expect("one response for each request");
                    out.reply(request, self.user.reply(&command, response.status, &response.body));
                }
                output => out.push(output),
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.gateway.deadline()
    }
}
