//! Pairs the requests of decoded protocols with their replies. It sees all messages, also those that the
//! trace leaves out.

use std::collections::VecDeque;

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::{Message, Traffic};
use crate::capture::protocols::{Channel, Protocol};
use crate::capture::story::{Exchange, Outcome};

/// The exchanges in the order of their requests, and the kinds of their messages.
pub(super) fn pair(
    traffic: &Traffic<'_>,
    messages: &[Message<'_>],
    finish_ns: u64,
) -> (Vec<Exchange>, SortedSet<String>) {
    let mut channels: SortedMap<(u64, Channel), Vec<&Message<'_>>> = SortedMap::new();
    // The beginning of a message that arrived only in part is neither a request nor a reply.
    for message in messages.iter().filter(|it| it.partial.is_none() || it.received_ns.is_none()) {
        if let Some(key) = message.link.zip(message.channel) {
            channels.entry(key).or_default().push(message);
        }
    }
    let diallers: SortedMap<u64, i64> = traffic.opened.iter().map(|it| (it.id, it.from)).collect();
    let (mut all, mut kinds) = (Vec::new(), SortedSet::new());
    for ((link, Channel { protocol, stream }), messages) in channels {
        if protocol == Protocol::Other || protocol == Protocol::Http2 && stream == 0 {
            continue;
        }
        let client = diallers.get(&link).copied().unwrap_or(messages[0].ends.0);
        let closed = traffic.closed.get(&link);
        let mut pairing = Pairing { protocol, exchanges: Vec::new(), waiting: VecDeque::new() };
        for (index, message) in messages.iter().enumerate() {
            let is_last = messages.get(index + 1).is_none_or(|next| next.ends.0 == client);
            let is_used = match message.ends.0 == client {
                true if protocol == Protocol::Redis && ends_requests(label(message).0) => break,
                true => pairing.request(message),
                false => pairing.reply(message, is_last),
            };
            kinds.extend(is_used.then(|| message.kind.clone()));
        }
        for exchange in pairing.exchanges.iter_mut().filter(|it| it.outcome == Outcome::Unanswered) {
            (exchange.outcome, exchange.ended_ns) = match (closed, traffic.truncated_ns) {
                (Some(closed), _) if closed.text == "closed" => (Outcome::Closed, closed.at_ns),
                (Some(closed), _) => (Outcome::Reset, closed.at_ns),
                (None, Some(at_ns)) => (Outcome::Unrecorded, at_ns),
                (None, None) => (Outcome::Unanswered, finish_ns),
            };
        }
        // The steps of a login are of interest only if they fail.
        all.extend(pairing.exchanges.into_iter().filter(|it| it.route != "startup" || it.has_failed()));
    }
    all.sort_by_key(|exchange| exchange.sent_ns);
    (all, kinds)
}

/// One connection, or one stream of HTTP/2.
struct Pairing {
    protocol: Protocol,
    exchanges: Vec<Exchange>,
    /// The indexes of those that have no reply yet.
    waiting: VecDeque<usize>,
}

impl Pairing {
    /// Returns whether a message of the client is a request.
    fn request(&mut self, message: &Message<'_>) -> bool {
        let (kind, text) = label(message);
        let is_request = match self.protocol {
            Protocol::Http => !matches!(kind, "HTTP body" | "WebSocket"),
            Protocol::Http2 => self.exchanges.is_empty(),
            Protocol::Postgres => {
                !matches!(kind, "PostgreSQL" | "COPY data" | "standby status") && !text.starts_with("Cancel")
            }
            Protocol::Redis | Protocol::Other => kind != "keepalive",
        };
        let contents = self.contents(text);
        if is_request {
            let has_name =
                if self.protocol == Protocol::Http2 { kind.contains(' ') } else { kind != "prepare" };
            self.waiting.push_back(self.exchanges.len());
            self.exchanges.push(Exchange {
                ends: message.ends,
                route: message.route().unwrap_or_else(|| kind.to_owned()),
                request: if has_name { contents.to_owned() } else { format!("{kind} {contents}") },
                result: String::new(),
                outcome: Outcome::Unanswered,
                can_call: matches!(self.protocol, Protocol::Http | Protocol::Http2),
                sent_ns: message.sent_ns,
                received_ns: message.received_ns,
                replied_ns: None,
                ended_ns: message.sent_ns,
            });
        } else if let Some(last) = self.exchanges.last_mut() {
            if kind == "HTTP/2" && last.outcome == Outcome::Unanswered {
                (last.outcome, last.ended_ns) = (Outcome::Cancelled, message.sent_ns);
                self.waiting.clear();
            } else if kind != "PostgreSQL" && kind != "WebSocket" && last.replied_ns.is_none() {
                append(&mut last.request, contents);
            }
        }
        is_request
    }

    /// Returns whether a message of the server is part of a reply. `is_last`: the client writes next.
    fn reply(&mut self, message: &Message<'_>, is_last: bool) -> bool {
        let (kind, text) = label(message);
        let contents = self.contents(text);
        let status = kind.strip_prefix("HTTP ").and_then(|status| status.parse::<u16>().ok());
        let outcome = match (status, kind) {
            (Some(100 | 102..200), _)
            | (_, "push" | "notice" | "notification" | "WAL" | "keepalive" | "WebSocket") => return false,
            (Some(400..500), _) => Outcome::Rejected,
            (Some(500..), _) | (_, "error") => Outcome::Error,
            (_, "HTTP/2") if !contents.ends_with("NO_ERROR") => Outcome::Error,
            _ if kind.ends_with(" error") => Outcome::Error,
            // The headers of a reply of gRPC say nothing about its result.
            _ if self.protocol == Protocol::Http2 && contents.is_empty() => return false,
            _ => Outcome::Success,
        };
        let has_arrived =
            |&&index: &&usize| self.exchanges[index].received_ns.is_some_and(|at| at <= message.sent_ns);
        let count = match self.protocol {
            Protocol::Http if status.is_none() => 0,
            // One reply can cover a statement that the client has sent in several writes.
            Protocol::Postgres if is_last => self.waiting.iter().take_while(has_arrived).count(),
            Protocol::Postgres => self.waiting.iter().take(1).filter(has_arrived).count(),
            _ => self.waiting.len().min(1),
        };
        let latest = self.waiting.front().copied().unwrap_or(self.exchanges.len()).checked_sub(1);
        let may_continue = match self.protocol {
            Protocol::Postgres => kind == "result" || text.starts_with("ERROR"),
            Protocol::Http => status.is_none(),
            protocol => protocol == Protocol::Http2,
        };
        let continued = latest.filter(|_| count == 0 && may_continue);
        for index in self.waiting.drain(..count).chain(continued) {
            let exchange = &mut self.exchanges[index];
            if outcome == Outcome::Error {
                exchange.result.clear();
            }
            append(&mut exchange.result, if kind == "PostgreSQL" { "OK" } else { contents });
            exchange.replied_ns = Some(message.sent_ns);
            match message.received_ns {
                Some(at_ns) if count > 0 || outcome == Outcome::Error => {
                    (exchange.outcome, exchange.ended_ns) = (outcome, at_ns);
                }
                Some(at_ns) => exchange.ended_ns = at_ns,
                None if exchange.outcome == Outcome::Success => exchange.outcome = Outcome::Unanswered,
                None => {}
            }
        }
        true
    }

    /// The text of a message without its headers.
    fn contents<'a>(&self, text: &'a str) -> &'a str {
        match (self.protocol, text.rsplit_once("\n\n")) {
            (Protocol::Http | Protocol::Http2, Some((contents, _))) => contents,
            (Protocol::Http2, None) => "",
            _ if text == "(end)" => "",
            _ => text,
        }
    }
}

fn label<'a>(message: &'a Message<'_>) -> (&'a str, &'a str) {
    message.label.as_ref().map_or(("", ""), |(kind, text)| (kind, text))
}

/// After these commands of Redis, the server's messages are no longer one reply to each request.
fn ends_requests(command: &str) -> bool {
    matches!(command, "SYNC" | "PSYNC" | "MONITOR") || command.ends_with("SUBSCRIBE")
}

fn append(text: &mut String, more: &str) {
    if text.len() < TEXT_BYTES_MAX && !more.is_empty() {
        text.extend([if text.is_empty() { "" } else { "\n" }, more]);
    }
}

/// A stream may go on for the whole run, but the story shows only its beginning.
const TEXT_BYTES_MAX: usize = 1000;
