//! Routes a message from a node's output through the network to a node, a service or a client.

use ovid_agent::time::Time;
use ovid_trace::What;
use serde_json::Value;

use super::clients::shown;
use super::{Output, Run};
use crate::codes::Code;
use crate::message::{Message, Party, read_head};
use crate::network::Sent;
use crate::services;
use crate::workload::Answered;

impl Run {
    pub(super) fn read_line(&mut self, now: Time, node: u32, line: &[u8]) {
        if !self.nodes.is_running(node) {
            // Ignore the line, which the node wrote before it was killed.
            return;
        }
        let head = match read_head(line) {
            Ok(head) => head,
            Err(error) => {
                let hint = "Standard output is for messages; write anything else to standard error";
                return self.fail(format!(
                    "n{node} wrote a line that is not a valid message ({error}): {}\n{hint}",
                    shown(line)
                ));
            }
        };
        let sender = Party::Node(node);
        if head.from != sender.to_string() {
            self.remarks.insert(format!("{sender} sends messages whose src is not its own name."));
        }
        match head.to.parse() {
            Ok(to) => {
                let id = self.next_message();
                self.route(now, Message { id, from: sender, to, kind: head.kind, line: line.to_vec() });
            }
            Err(unknown) => {
                self.remarks.insert(format!("{sender} sent a message to {:?}: {unknown}", head.to));
                if let Some(msg_id) = head.msg_id {
                    let mut refusal = services::error(Code::NoSuchNode, &unknown.to_string());
                    refusal.insert("in_reply_to".to_owned(), msg_id.into());
                    // The error needs a sender, so it is attributed to the node itself.
                    self.send(now, sender, sender, refusal);
                }
            }
        }
    }

    pub(super) fn route(&mut self, now: Time, message: Message) {
        self.message_event(now, message.from, || What::Send {
            to: message.to.to_string(),
            link: String::new(),
            kind: message.kind.clone(),
            text: message.text(),
            id: Some(message.id),
        });
        match self.network.send(now, message) {
            Sent::Arrived(message) => self.deliver(now, message),
            Sent::Later => {}
            Sent::Lost(message) => self.note_loss(now, &message, "lost at random"),
        }
    }

    pub(super) fn note_loss(&mut self, now: Time, message: &Message, why: &str) {
        self.message_event(now, message.from, || What::Drop {
            to: message.to.to_string(),
            id: Some(message.id),
            why: why.to_owned(),
        });
    }

    pub(super) fn deliver(&mut self, now: Time, message: Message) {
        if let Party::Node(node) = message.to {
            if !self.nodes.is_running(node) {
                return self.note_loss(now, &message, "the node does not run");
            }
            // Other nodes may have started earlier, so hold messages back until this node is initialized.
            // Setup requests are delivered anyway. So are replies from services, because a node may wait for
            // such a reply before it answers `init`.
            let is_awaited = matches!(message.from, Party::Service(_))
                || message.from == Party::Client(self.clients.first);
            if self.nodes.is_uninitialized(node) && !is_awaited {
                return self.early.entry(node).or_default().push(message);
            }
        }
        self.message_event(now, message.to, || What::Receive {
            from: message.from.to_string(),
            link: String::new(),
            kind: message.kind.clone(),
            text: message.text(),
            id: Some(message.id),
        });
        match message.to {
            Party::Node(node) => self.outputs.push(Output::Write { node, line: message.line }),
            Party::Service(service) => {
                let request = message.body();
                let mut answer = self.services.handle(service, message.from, &request);
                // As in Maelstrom, a request without a `msg_id` gets a reply too.
                answer.insert("in_reply_to".to_owned(), request.get("msg_id").cloned().unwrap_or_default());
                self.send(now, message.to, message.from, answer);
            }
            Party::Client(client) => {
                let reply = message.body();
                let Some(replied) = reply.get("in_reply_to").and_then(Value::as_u64) else {
                    let text = shown(&message.line);
                    self.remarks.insert(format!(
                        "A client got a message without in_reply_to, and ignored it: {text}"
                    ));
                    return;
                };
                match message.from {
                    Party::Node(node) if client == self.clients.first => {
                        self.node_answered(now, node, replied, &reply);
                    }
                    from => self.client_received(
                        now,
                        client,
                        from,
                        replied,
                        &Answered { body: &reply, line: &message.line },
                    ),
                }
            }
        }
    }
}
