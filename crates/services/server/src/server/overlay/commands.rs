//! The commands that an overlay member accepts from masters (clients that control the server): those of a lab
//! server, plus `join`, `peers`, `watch` and `send`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ovid_agent::grid::BoxAddress;
use ovid_agent::time::Time;

use super::OverlayRole;
use crate::chatroom;
use crate::server::core::Core;
use crate::server::master::Batch;
use crate::server::outputs::{Action, ConnId};
use crate::server::status::{OverlayStatus, line_of, milliseconds};

/// Why a command failed: a one-word code for programs, and a human-readable message.
#[derive(Debug, PartialEq, Eq)]
struct Error(&'static str, String);

impl Core<OverlayRole> {
    /// Executes a master's command that the chat room did not consume.
    pub(super) fn overlay_command(&mut self, batch: &mut Batch<'_>, line: &[u8], now: Time) {
        let text = String::from_utf8_lossy(line.trim_ascii());
        let (verb, rest) = text.split_once(' ').unwrap_or((&text, ""));
        let answer = match verb {
            "alive" => {
                let host = &*self.role;
                let ids: Vec<String> = host.node.layer().alive().map(|id| id.to_string()).collect();
                Ok(Bytes::from(format!("alive {}", ids.join(","))))
            }
            "status" => Ok(line_of(&self.overlay_status(now))),
            "crash" => return self.end(Action::Crash, now),
            "join" => self.join(rest, now).map(Bytes::from),
            "peers" => Ok(Bytes::from(self.peers())),
            "watch" => self.watch(batch.conn(), rest).map(Bytes::from),
            "send" => self.send_direct(rest, now).map(Bytes::from),
            _ => {
                let known =
                    "alive, crash, status, join <host:port>, peers, watch [broadcasts], send <peer> <base64>";
                return batch.answer_unknown(line, &format!("{}, {known}", chatroom::COMMANDS));
            }
        };
        let answer = answer.unwrap_or_else(|Error(word, text)| Bytes::from(format!("error {word} {text}")));
        log::info!("master: command conn={} {}", batch.conn().0, text);
        self.tracing.answer(now, std::slice::from_ref(&answer));
        batch.answer(answer);
    }

    /// `join <host:port>`: starts joining through that contact, and replies immediately. Sessions that have
    /// sent `watch` receive the result later.
    fn join(&mut self, contact: &str, now: Time) -> Result<String, Error> {
        let contact =
            BoxAddress::read(contact.trim()).map_err(|error| Error("address", error.to_string()))?;
        if self.role.address == contact {
            return Err(Error("address", format!("{contact} is this server itself")));
        }
        if !contact.is_named() && !self.role.node.reaches(contact.ip()) {
            return Err(Error(
                "address",
                format!("{contact}: --wire gen_hypar supports only IPv4 addresses"),
            ));
        }
        if contact.is_named() {
            self.ask_contact(contact, now);
        } else if !self.ask_to_join(contact, now) {
            return Err(Error("busy", "too many joins are queued".to_owned()));
        }
        Ok(format!("joining {contact}"))
    }

    /// `peers`: lists the neighbours in ascending order.
    fn peers(&self) -> String {
        let host = &*self.role;
        let mut peers: Vec<BoxAddress> = host.node.membership().active().collect();
        peers.sort_unstable();
        let peers: Vec<String> = peers.iter().map(BoxAddress::to_string).collect();
        format!("peers {}", peers.join(","))
    }

    /// `watch`: subscribes this master to neighbour changes and direct messages. `watch broadcasts` also
    /// subscribes it to the raw lines of other servers' broadcasts.
    fn watch(&mut self, conn: ConnId, what: &str) -> Result<String, Error> {
        let host = &mut *self.role;
        match what.trim() {
            "" => {}
            "broadcasts" => {
                host.broadcast_watchers.insert(conn);
            }
            _ => return Err(Error("usage", "expected `watch` or `watch broadcasts`".to_owned())),
        }
        host.watchers.insert(conn);
        Ok("watching".to_owned())
    }

    /// `send <peer> <base64>`: sends a message to one neighbour.
    fn send_direct(&mut self, rest: &str, now: Time) -> Result<String, Error> {
        let (peer, text) =
            rest.split_once(' ').ok_or_else(|| Error("usage", "expected send <peer> <base64>".to_owned()))?;
        let peer = address_in(peer)?;
        let bytes = STANDARD.decode(text.trim()).map_err(|error| Error("base64", error.to_string()))?;
        if !self.role.node.membership().is_active(peer) {
            return Err(Error(
                "peer",
                format!("{peer} is not a neighbour of this server; the `peers` command lists the neighbours"),
            ));
        }
        let sent = self.with_node(now, |node| {
            node.act(now, |service, sends| service.direct(peer, Bytes::from(bytes), sends))
        });
        match sent {
            Err(refused) => Err(Error("refused", refused.to_string())),
            Ok(()) => Ok(format!("sent {peer}")),
        }
    }

    /// The reply to `status`.
    fn overlay_status(&self, now: Time) -> OverlayStatus {
        let OverlayRole { node, grid, address, misunderstood, bad_lines, .. } = &*self.role;
        let counted: Vec<_> = self.chatroom_counters().into_iter().chain(node.counters()).collect();
        let count_of =
            |wanted| counted.iter().find(|(name, _)| *name == wanted).map_or(0, |(_, count)| *count);
        let not_understood = count_of("messages_not_understood") + misunderstood;
        let own = [("messages_not_understood", not_understood), ("bad_lines", *bad_lines)];
        OverlayStatus {
            id: grid.id().0,
            n: grid.n(),
            address: address.to_string(),
            uptime_ms: milliseconds(now.since(self.started)),
            alive: node.layer().alive().collect(),
            messages: count_of("messages"),
            active: node.membership().active().map(|peer| peer.to_string()).collect(),
            passive: node.membership().passive().count(),
            bytes_queued: self.connections.queued_bytes() as u64,
            links_dropped: self.connections.overloaded,
            counters: counted.into_iter().chain(own).map(|(name, value)| (name.to_owned(), value)).collect(),
        }
    }
}

fn address_in(text: &str) -> Result<BoxAddress, Error> {
    text.trim()
        .parse()
        .map_err(|error: ovid_agent::grid::BoxAddressError| Error("address", error.to_string()))
}
