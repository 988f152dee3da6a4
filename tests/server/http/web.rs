//! An agent with an HTTP port.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid::agent::{
    Agent, Configure, Exchange, HttpAccess, HttpRequest, HttpResponse, HttpSettings, Input, Mistake,
    NetworkEvent, NetworkRequest, NoMessage, Outbox, PortId, Setup,
};
use ovid::time::Time;

/// Responds according to the request path, and prints events to its sessions. Lines from a session are sent
/// to all event streams.
pub(crate) struct Web {
    at: SocketAddr,
    settings: HttpSettings,
    streams: Vec<Exchange>,
}

impl Configure for Web {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let default = HttpSettings::default();
        let users: BTreeMap<String, String> = setup.attr_or("users", BTreeMap::new())?;
        let origins = setup.attr_or("origins", Vec::new())?;
        let settings = HttpSettings {
            tls: setup.attr_or("tls", false)?,
            access: HttpAccess { users, origins, ..HttpAccess::default() },
            body_bytes_max: setup.attr_or("body_bytes_max", default.body_bytes_max)?,
            connections_max: setup.attr_or("connections_max", default.connections_max)?,
            time_max: setup.ms_or("time_max_ms", Duration::from_secs(30))?,
        };
        let at = setup.attr_or("at", SocketAddr::from(([127, 0, 0, 1], 0)))?;
        Ok(Self { at, settings, streams: Vec::new() })
    }
}

impl Agent for Web {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Start => self.serve(out),
            Input::Commands { mut commands } => {
                while let Some(line) = commands.take() {
                    self.on_command(&String::from_utf8_lossy(line), out);
                }
            }
            Input::Outside(NetworkEvent::HttpRequest { exchange, request, .. }) => {
                self.answer(exchange, request, out);
            }
            Input::Outside(NetworkEvent::HttpClosed { exchange }) => {
                self.streams.retain(|stream| *stream != exchange);
                out.say("closed");
            }
            Input::Outside(NetworkEvent::NotListening { why, .. }) => out.say(why.to_owned()),
            _ => {}
        }
    }
}

impl Web {
    fn serve(&self, out: &mut Outbox<NoMessage>) {
        let http = Box::new(self.settings.clone());
        out.outside(NetworkRequest::Serve { port: PortId(1), at: self.at, http });
    }

    fn on_command(&mut self, line: &str, out: &mut Outbox<NoMessage>) {
        match line {
            "reopen" => {
                out.outside(NetworkRequest::Shut { port: PortId(1) });
                self.serve(out);
            }
            "end" => {
                for to in self.streams.drain(..) {
                    out.outside(NetworkRequest::HttpBody { to, bytes: Bytes::new(), last: true });
                }
            }
            _ => {
                for to in &self.streams {
                    let bytes = HttpResponse::event("", line);
                    out.outside(NetworkRequest::HttpBody { to: *to, bytes, last: false });
                }
            }
        }
    }

    fn answer(&mut self, to: Exchange, request: &HttpRequest, out: &mut Outbox<NoMessage>) {
        let response = match (&*request.method, &*request.segments()) {
            ("GET", [""]) => {
                HttpResponse::text(format!("hello {}", request.user.as_deref().unwrap_or("you")))
            }
            ("POST", ["echo"]) => HttpResponse::new("application/octet-stream", request.body.clone()),
            ("GET", ["host"]) => HttpResponse::text(request.header("host").unwrap_or_default().to_owned()),
            ("GET", ["never"]) => return out.say("asked"),
            ("GET", ["events"]) => {
                self.streams.push(to);
                HttpResponse::events()
            }
            ("GET", ["long", megabytes]) => {
                let megabytes: usize = megabytes.parse().expect("a number");
                HttpResponse::new("application/octet-stream", vec![b'x'; megabytes << 20])
            }
            ("GET", ["flood"]) => {
                let head = HttpResponse { open: true, ..HttpResponse::text("") };
                out.respond(to, head);
                for _ in 0..40 {
                    let bytes = vec![b'x'; 1 << 20].into();
                    out.outside(NetworkRequest::HttpBody { to, bytes, last: false });
                }
                return;
            }
            ("GET", ["status", status]) => HttpResponse::empty(status.parse().expect("a number")),
            ("GET", ["header", name, value]) => HttpResponse::text("").with_header(name, *value),
            _ => HttpResponse::error(404, "there is no such page"),
        };
        out.respond(to, response);
    }
}
