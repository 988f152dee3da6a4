//! Handles responses, messages and notifications from the server, and acknowledges messages.

use std::time::Duration;

use ovid_agent::time::Time;
use prost::Message as _;

use super::link::{LOG_IN, Link};
use super::places::MessageLocation;
use super::send_queue::AnswerOutcome;
use super::{Answer, Client, ClientEvent, Place, Sequence};
use crate::proto::{ErrorCode, Message, MessagesResponse, ReadBy, Response, Route, presence, route};

impl Client {
    /// Handles frames received on a connection. The caller has removed their length prefixes.
    pub(crate) fn frames<'f>(&mut self, now: Time, dial: u64, frames: impl Iterator<Item = &'f [u8]>) {
        self.now = now;
        for frame in frames {
            if self.link.dial() != Some(dial) {
                break;
            }
            if let Link::LoggedIn { received_at, pinged_at, .. } = &mut self.link {
                (*received_at, *pinged_at) = (now, None);
            }
            match Route::decode(frame) {
                Ok(route) => self.route(route),
                // An undecodable frame means that the peer is not a chat server.
                Err(_) => self.fail_over(),
            }
        }
        self.pump();
        self.flush();
    }

    /// Marks everything up to this message as read. The acknowledgement is sent soon.
    pub(super) fn mark_read(&mut self, location: &MessageLocation) {
        self.places.mark_read(location);
        self.acknowledge_soon();
    }

    fn acknowledge_soon(&mut self) {
        if self.places.has_unacknowledged() {
            self.acknowledge_at.get_or_insert(self.now + ACKNOWLEDGE_DELAY);
        }
    }

    /// Sends the read marks that have advanced since the last acknowledgement.
    pub(super) fn acknowledge_all(&mut self) {
        self.acknowledge_at = None;
        let acknowledged = self.places.take_unacknowledged();
        if !acknowledged.is_empty() {
            self.put(&Route { path: route::Path::Message.into(), acknowledged, ..Route::default() });
        }
    }

    fn route(&mut self, mut route: Route) {
        for read_by in std::mem::take(&mut route.read_by) {
            let ReadBy { user, position } = read_by;
            self.emit(ClientEvent::ReadBy { user, upto: position.into() });
        }
        match route.id {
            0 => self.pushed(route),
            LOG_IN => {
                if let Some(route::Payload::Response(response)) = route.payload {
                    self.log_in_answered(error(response), route.welcome);
                }
            }
            id if id > 0 => {
                if let Some(route::Payload::Response(response)) = route.payload {
                    let at = route.posted.and_then(|posted| posted.position).map(Place::from);
                    self.message_answered(id, error(response), at);
                }
            }
            id => {
                if let Some(request) = self.pending_requests.remove(&id) {
                    let answer = answer(route);
                    self.emit(ClientEvent::Answer { request, answer });
                }
            }
        }
    }

    fn pushed(&mut self, route: Route) {
        // Ignore messages that arrive while logging in again as a new client instance. The server resends
        // them afterwards.
        if let (true, Some(route::Payload::MessagesResponse(MessagesResponse { messages, .. }))) =
            (self.is_logged_in(), route.payload)
        {
            for message in messages {
                self.message(message);
            }
        }
        for presence::Entry { user, online } in
            route.presence.into_iter().flat_map(|presence| presence.entries)
        {
            self.emit(ClientEvent::Presence { user, online });
        }
    }

    /// Reports a message, unless it was received before.
    fn message(&mut self, message: Message) {
        let Some(location) = self.places.receive(&message) else { return self.acknowledge_soon() };
        self.emit(ClientEvent::Message { location: location.clone(), message: Box::new(message) });
        if self.options.acknowledges {
            self.mark_read(&location);
        }
    }

    fn message_answered(&mut self, id: i64, error: Option<(ErrorCode, String)>, place: Option<Place>) {
        let (code, why) = error.unzip();
        match self.send_queue.on_answer(self.now, id, code) {
            AnswerOutcome::Nothing => {}
            AnswerOutcome::Forgotten => self.restart_instance(),
            AnswerOutcome::Ticket(ticket) => self.emit(match (code, why) {
                (Some(code), Some(why)) => ClientEvent::Refused { ticket, code, why },
                _ => ClientEvent::Accepted { ticket, place },
            }),
        }
        if code == Some(ErrorCode::NotLoggedIn) && self.is_logged_in() {
            self.fail_over();
        }
    }
}

/// The error in a response, or `None` if the request succeeded.
pub(crate) fn error(response: Response) -> Option<(ErrorCode, String)> {
    let code = ErrorCode::try_from(response.error_code()).unwrap_or(ErrorCode::Unknown);
    match (response.success, code) {
        (Some(true), _) => None,
        // A failure without an error code leaves it unknown whether the request took effect.
        (_, ErrorCode::None) => Some((ErrorCode::Unknown, response.message.unwrap_or_default())),
        (_, code) => Some((code, response.message.unwrap_or_default())),
    }
}

fn answer(route: Route) -> Answer {
    if let Some(presence) = route.presence {
        return Answer::Presence(
            presence.entries.into_iter().map(|entry| (entry.user, entry.online)).collect(),
        );
    }
    if let Some(conversations) = route.conversations {
        return Answer::Conversations(conversations.entries);
    }
    match route.payload {
        Some(route::Payload::MessagesResponse(MessagesResponse { messages, .. })) => {
            let before = route.history_end.filter(|end| end.more).and_then(|end| end.before).map(Sequence);
            Answer::History { messages, before }
        }
        Some(route::Payload::Response(response)) => match error(response) {
            None => Answer::Done,
            Some((code, why)) => Answer::Failed { code, why },
        },
        _ => Answer::Failed { code: ErrorCode::Unknown, why: "the answer has no content".to_owned() },
    }
}

/// How long acknowledgements are batched before they are sent.
const ACKNOWLEDGE_DELAY: Duration = Duration::from_millis(20);
