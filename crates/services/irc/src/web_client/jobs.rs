//! A *job* serves one HTTP request. It holds the necessary requests to the chat service, and builds the HTTP
//! response from their results.

use std::collections::VecDeque;

use ovid_agent::sorted::SortedMap;
use ovid_agent::{Conn, Exchange, HttpResponse, SecretText};

use super::login::{not_revoked, unauthorized};
use super::search::{self, Search};
use super::session;
use super::tokens::Cookie;
use super::views::{ChannelView, ConversationView, MemberView, MessageView, PersonView};
use crate::page::Page;
use crate::{Event, OUTCOME_UNKNOWN, POSTED_BEFORE, Request, Service};

#[derive(Debug)]
pub(super) struct Job {
    pub(super) exchange: Exchange,
    /// The requests that remain to be executed.
    pub(super) requests: VecDeque<Request>,
    /// The service's replies so far.
    pub(super) replies: Vec<Event>,
    pub(super) answer: Answer,
}

/// The kind of response to build once all requests are done.
#[derive(Debug)]
pub(super) enum Answer {
    /// A new session, with its token and the cookie that holds the token.
    Session {
        token: SecretText,
        cookie: Cookie,
        /// Whether the session resumes an earlier login.
        is_resumed: bool,
    },
    /// The session ends, and this cookie is deleted.
    LoggedOut(Cookie),
    /// The current state of the session's user.
    Own,
    /// Like `Own`, but the session ends.
    PasswordChanged,
    Channel(String),
    /// The channel that was joined with this name or invitation.
    Joined(String),
    /// All channels, once the service has discovered them.
    Channels,
    Conversations,
    Messages {
        with_person: bool,
        page: Page,
    },
    /// The posted message. The field is the client's idempotency key.
    Posted(Option<String>),
    /// A new invitation to a channel.
    Invitation,
    Search(Box<Search>),
    /// The results from the service's search index.
    Found,
    /// A part of the user's data.
    Export,
    Nothing,
}

/// The next step of a job.
#[derive(Debug)]
pub(super) enum Step {
    Request(Request),
    Respond(HttpResponse),
}

impl Job {
    pub(super) fn new(exchange: Exchange, requests: impl Into<VecDeque<Request>>, answer: Answer) -> Self {
        Self { exchange, requests: requests.into(), replies: Vec::new(), answer }
    }

    /// Advances the job after the replies to its most recent request have arrived. `nick` is the client's
    /// nickname.
    pub(super) fn step(&mut self, client: Conn, nick: &str, service: &dyn Service) -> Step {
        let is_unsupported = |event: &Event| matches!(event, Event::Numeric { code: 421, .. });
        let error = self.replies.iter().find_map(error);
        match (&mut self.answer, error) {
            // A search of all conversations continues if the user has left one of them meanwhile.
            (Answer::Search(search), error)
                if error.as_ref().is_none_or(|it| it.status == 404 && search.is_in_all()) =>
            {
                return search.step(std::mem::take(&mut self.replies));
            }
            // A direct conversation without messages is empty, not an error.
            (Answer::Messages { with_person: true, .. }, Some(HttpResponse { status: 404, .. }))
            | (_, None) => {}
            // The service has no logins to revoke.
            (Answer::LoggedOut(_), _) if self.replies.iter().any(is_unsupported) => {}
            (Answer::Session { cookie, is_resumed: true, .. } | Answer::LoggedOut(cookie), Some(error))
                if error.status == 403 =>
            {
                return Step::Respond(cookie.delete(unauthorized(error)));
            }
            (Answer::LoggedOut(cookie), Some(error)) => {
                return Step::Respond(cookie.delete(not_revoked(&error)));
            }
            (_, Some(error)) => return Step::Respond(error),
        }
        match self.requests.pop_front() {
            Some(request) => Step::Request(request),
            None => Step::Respond(self.respond(client, nick, service)),
        }
    }

    fn respond(&mut self, client: Conn, nick: &str, service: &dyn Service) -> HttpResponse {
        match &self.answer {
            Answer::Session { token, .. } => {
                let (own, begin) = (own(client, nick, service), session::event_id(client, 0));
                let session = serde_json::json!({ "token": token.expose(), "own": own, "events": begin });
                HttpResponse::json(&session).with_status(201)
            }
            Answer::LoggedOut(cookie) => cookie.delete(HttpResponse::empty(204)),
            Answer::Own | Answer::PasswordChanged => HttpResponse::json(&own(client, nick, service)),
            Answer::Channel(name) => channel(client, name, service),
            Answer::Joined(name) => self.joined(client, nick, name, service),
            Answer::Channels => channels(client, service),
            Answer::Conversations => HttpResponse::json(&conversations(client, &self.replies, service)),
            Answer::Messages { page, .. } => {
                let items = self.replies.iter().find_map(|event| match event {
                    Event::History { items, .. } => Some(&items[..]),
                    _ => None,
                });
                let (items, more) = page.select(items.unwrap_or_default());
                let messages = with_delivery(client, items, service);
                HttpResponse::json(&serde_json::json!({ "messages": messages, "more": more }))
            }
            Answer::Found => search::found(&self.replies, service.search_cursor(client).as_deref()),
            Answer::Posted(_) => match with_delivery(client, &self.replies, service).into_iter().next() {
                Some(message) => {
                    let is_retry =
                        |event: &Event| matches!(event, Event::Numeric { code: POSTED_BEFORE, .. });
                    HttpResponse::json(&message).with_status(if self.replies.iter().any(is_retry) {
                        200
                    } else {
                        201
                    })
                }
                None => self.without_message(),
            },
            Answer::Invitation => HttpResponse::found(self.replies.iter().find_map(|event| match event {
                Event::Numeric { code: 341, about, .. } => {
                    Some(serde_json::json!({ "invitation": about.first()? }))
                }
                _ => None,
            })),
            Answer::Nothing | Answer::Search(_) | Answer::Export => HttpResponse::empty(204),
        }
    }

    /// Builds the response that describes a newly joined channel. `asked` is the name or invitation that the
    /// client sent.
    fn joined(&self, client: Conn, nick: &str, asked: &str, service: &dyn Service) -> HttpResponse {
        let joined = self.replies.iter().rev().find_map(|event| match event {
            Event::Joined { who, channel, .. } if *who.nick == *nick => Some(&**channel),
            _ => None,
        });
        if joined.is_none() && service.channel(client, asked).is_none() {
            return HttpResponse::error(409, "you are already in this channel, under another name");
        }
        channel(client, joined.unwrap_or(asked), service)
    }

    /// The response for a post that produced no message, either because the text was a command for the
    /// service or because the message was lost.
    fn without_message(&self) -> HttpResponse {
        let why = self.replies.iter().find_map(|event| match event {
            Event::Remark(why) => Some(why),
            _ => None,
        });
        why.map_or_else(|| HttpResponse::empty(204), |why| HttpResponse::error(503, why))
    }
}

/// Extracts the messages from a list of events.
pub(super) fn messages<'a>(events: impl IntoIterator<Item = &'a Event>) -> Vec<MessageView> {
    let said = events.into_iter().filter_map(|event| match event {
        Event::Said(said) => MessageView::of(said),
        _ => None,
    });
    said.collect()
}

/// Like [`messages`], but adds the delivery state to each of the user's own messages.
fn with_delivery<'a>(
    client: Conn,
    events: impl IntoIterator<Item = &'a Event>,
    service: &dyn Service,
) -> Vec<MessageView> {
    let said = events.into_iter().filter_map(|event| match event {
        Event::Said(said) => {
            Some(MessageView { delivery: service.delivery(client, said), ..MessageView::of(said)? })
        }
        _ => None,
    });
    said.collect()
}

/// The user with this nickname, as the client sees them.
pub(super) fn own(client: Conn, nick: &str, service: &dyn Service) -> Option<PersonView> {
    service.find(client, nick).map(|person| PersonView::of(&person))
}

/// The response with the list of channels.
pub(super) fn channels(client: Conn, service: &dyn Service) -> HttpResponse {
    let channels = service.channels(client);
    let channels: Vec<_> = channels.iter().take(LIST_MAX).map(ChannelView::of).collect();
    HttpResponse::json(&channels)
}

/// The response with one channel and its members.
pub(super) fn channel(client: Conn, name: &str, service: &dyn Service) -> HttpResponse {
    let Some(channel) = service.channel(client, name) else {
        return HttpResponse::error(404, "there is no such channel");
    };
    let members = service.members(client, name).iter().map(MemberView::of).collect();
    HttpResponse::json(&ChannelView { members: Some(members), ..ChannelView::of(&channel) })
}

/// A client's conversations, most recently active first.
fn conversations(client: Conn, replies: &[Event], service: &dyn Service) -> Vec<ConversationView> {
    let targets = replies.iter().find_map(|event| match event {
        Event::Targets(targets) => Some(targets),
        _ => None,
    });
    let mut last: SortedMap<String, Option<u64>> =
        targets.into_iter().flatten().map(|(name, at)| (name.to_string(), Some(*at))).collect();
    let mut channels = SortedMap::new();
    for channel in service.channels(client).into_iter().filter(|channel| channel.joined) {
        last.entry(channel.name.to_string()).or_default();
        channels.insert(channel.name.to_string(), ChannelView::of(&channel));
    }
    // Omit the channels that the client has left.
    last.retain(|name, _| !name.starts_with('#') || channels.contains_key(name));
    let mut all: Vec<_> = last.into_iter().collect();
    all.sort_by(|(one, one_ms), (other, other_ms)| other_ms.cmp(one_ms).then(one.cmp(other)));
    let view = |(name, last_ms): (String, Option<u64>)| {
        let channel = channels.remove(&name);
        let is_online = || service.find(client, &name).is_some_and(|person| person.is_online);
        ConversationView {
            last_ms,
            unread: service.unread(client, &name),
            online: channel.is_none().then(is_online),
            channel,
            name,
        }
    };
    all.into_iter().map(view).collect()
}

/// Maps an error event to an HTTP response. Returns `None` for other events.
pub(super) fn error(event: &Event) -> Option<HttpResponse> {
    let (status, text) = match event {
        Event::NotLoggedIn(why) | Event::Rejected(why) | Event::Closing(why) => (403, why),
        // IRC error numerics: RFC 2812, section 5.2.
        Event::Numeric { code, text, .. } if *code >= 400 => {
            let status = match code {
                401 | 403 | 406 | 441 => 404,
                433 | 436 | 443 => 409,
                405 => 429,
                437 => 503,
                417 => 413,
                431 | 432 | 461 | 472 | 476 => 400,
                _ => 403,
            };
            (status, text)
        }
        Event::Fail { code, text, .. } => {
            let status = match *code {
                "INVALID_TARGET" | "UNKNOWN_MSGID" => 404,
                "ACCOUNT_EXISTS" => 409,
                "REDACT_FORBIDDEN" | "REGISTRATION_REFUSED" => 403,
                "TEMPORARILY_UNAVAILABLE" | "MESSAGE_ERROR" => 503,
                OUTCOME_UNKNOWN => 504,
                _ => 400,
            };
            (status, text)
        }
        _ => return None,
    };
    // Status 429 stands for one user's limit of channels.
    let response = HttpResponse::error(status, text);
    Some(if status == 429 { response.not_a_refusal() } else { response })
}

/// The maximum number of channels or users in one response.
pub(super) const LIST_MAX: usize = 2000;
