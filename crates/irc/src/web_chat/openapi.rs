//! The description of the interface for programs, as `OpenAPI` defines it. The functions are never called: only their descriptions are
//! used.
#![expect(dead_code, reason = "only the descriptions are used")]

use ovid_agent::HttpResponse;
use serde::Serialize;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::{Modify, OpenApi, ToSchema};

use super::routes::{JoinOptions, NewMessage, NewSession, NewTopic, OwnChanges, ReadMark};
use super::views::{ChannelView, ConversationView, MessageView, PersonView, ServiceView};

pub(super) fn document() -> HttpResponse {
    HttpResponse::openapi(&Interface::openapi())
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "A chat of ovid",
        version = env!("CARGO_PKG_VERSION"),
        license(name = "MIT", identifier = "MIT"),
        description = "Begin with POST /v1/session. In paths, the # of a channel can be left out. Errors are {\"error\": \"...\"}."
    ),
    paths(
        service, enter, change, leave, conversations, channels, channel, join, part, topic, invite, remove, people, person,
        channel_messages, channel_post, channel_redact, channel_read, messages, post, redact, read, search, events
    ),
    components(schemas(ErrorView)),
    modifiers(&Token),
    security(("token" = []))
)]
struct Interface;

struct Token;

impl Modify for Token {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let bearer = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).build();
        if let Some(components) = &mut document.components {
            components.add_security_scheme("token", SecurityScheme::Http(bearer));
        }
    }
}

/// Why a request failed.
#[derive(Serialize, ToSchema)]
struct ErrorView {
    error: String,
}

/// A new session. The response also sets a cookie with its token.
#[derive(Serialize, ToSchema)]
struct SessionView {
    /// For the header `Authorization: Bearer TOKEN`.
    token: String,
    own: PersonView,
    /// For the header `Last-Event-ID`: the stream then has everything since the session began.
    events: String,
}

#[derive(Serialize, ToSchema)]
struct MessagesView {
    /// The oldest one first.
    messages: Vec<MessageView>,
}

#[derive(Serialize, ToSchema)]
struct FoundView {
    /// The newest one first.
    messages: Vec<MessageView>,
    /// Whether everything was searched.
    complete: bool,
}

/// What this service is, and whether one logs in.
#[utoipa::path(get, path = "/v1/service", security(()), responses((status = 200, body = ServiceView)))]
fn service() {}

/// Enter. A session ends after an hour without a request or an open stream.
#[utoipa::path(post, path = "/v1/session", security(()), request_body = NewSession, responses(
    (status = 201, body = SessionView), (status = 403, body = ErrorView), (status = 409, description = "The name is taken", body = ErrorView)
))]
fn enter() {}

/// Change your nickname, or say that you are away.
#[utoipa::path(patch, path = "/v1/session", request_body = OwnChanges, responses((status = 200, body = PersonView)))]
fn change() {}

/// Leave.
#[utoipa::path(delete, path = "/v1/session", responses((status = 204)))]
fn leave() {}

/// The channels in which you are, and the people with whom you have written; the newest one first.
#[utoipa::path(get, path = "/v1/conversations", responses((status = 200, body = [ConversationView])))]
fn conversations() {}

/// The channels that you may see. A service may have to look for them first; your next requests wait meanwhile.
#[utoipa::path(get, path = "/v1/channels", responses((status = 200, body = [ChannelView])))]
fn channels() {}

/// A channel, and who is in it.
#[utoipa::path(get, path = "/v1/channels/{channel}", params(("channel" = String, Path)), responses((status = 200, body = ChannelView), (status = 404, body = ErrorView)))]
fn channel() {}

/// Join a channel. If there is none, it is made. An invitation can stand in the place of the name: the answer has the channel's own.
#[utoipa::path(put, path = "/v1/channels/{channel}", params(("channel" = String, Path)), request_body = Option<JoinOptions>, responses((status = 200, body = ChannelView), (status = 403, body = ErrorView), (status = 409, description = "You are in the channel of this invitation already", body = ErrorView)))]
fn join() {}

/// Leave a channel.
#[utoipa::path(delete, path = "/v1/channels/{channel}", params(("channel" = String, Path), ("why" = Option<String>, Query)), responses((status = 204)))]
fn part() {}

/// Set the topic of a channel.
#[utoipa::path(put, path = "/v1/channels/{channel}/topic", params(("channel" = String, Path)), request_body = NewTopic, responses((status = 200, body = ChannelView)))]
fn topic() {}

/// Invite somebody.
#[utoipa::path(put, path = "/v1/channels/{channel}/members/{nick}", params(("channel" = String, Path), ("nick" = String, Path)), responses((status = 204)))]
fn invite() {}

/// Remove somebody from a channel.
#[utoipa::path(delete, path = "/v1/channels/{channel}/members/{nick}", params(("channel" = String, Path), ("nick" = String, Path), ("why" = Option<String>, Query)), responses((status = 204)))]
fn remove() {}

/// The people that you may see.
#[utoipa::path(get, path = "/v1/people", responses((status = 200, body = [PersonView])))]
fn people() {}

/// A person.
#[utoipa::path(get, path = "/v1/people/{nick}", params(("nick" = String, Path)), responses((status = 200, body = PersonView), (status = 404, body = ErrorView)))]
fn person() {}

/// Messages of a channel: the last ones, or those beside a message. At most 100.
#[utoipa::path(get, path = "/v1/channels/{channel}/messages", params(
    ("channel" = String, Path), ("limit" = Option<usize>, Query), ("before" = Option<String>, Query), ("after" = Option<String>, Query), ("around" = Option<String>, Query)
), responses((status = 200, body = MessagesView)))]
fn channel_messages() {}

/// Write to a channel.
#[utoipa::path(post, path = "/v1/channels/{channel}/messages", params(("channel" = String, Path)), request_body = NewMessage, responses(
    (status = 201, body = MessageView), (status = 200, description = "It was posted before", body = MessageView)
))]
fn channel_post() {}

/// Remove a message, where the service can do that.
#[utoipa::path(delete, path = "/v1/channels/{channel}/messages/{id}", params(("channel" = String, Path), ("id" = String, Path)), responses((status = 204)))]
fn channel_redact() {}

/// Say what you have read.
#[utoipa::path(put, path = "/v1/channels/{channel}/read", params(("channel" = String, Path)), request_body = ReadMark, responses((status = 204)))]
fn channel_read() {}

/// Messages between you and somebody else, as those of a channel.
#[utoipa::path(get, path = "/v1/people/{nick}/messages", params(
    ("nick" = String, Path), ("limit" = Option<usize>, Query), ("before" = Option<String>, Query), ("after" = Option<String>, Query), ("around" = Option<String>, Query)
), responses((status = 200, body = MessagesView)))]
fn messages() {}

/// Write to somebody.
#[utoipa::path(post, path = "/v1/people/{nick}/messages", params(("nick" = String, Path)), request_body = NewMessage, responses(
    (status = 201, body = MessageView), (status = 200, description = "It was posted before", body = MessageView),
    (status = 204, description = "It was a command for the service, whose answers come as events")
))]
fn post() {}

/// Remove a message, where the service can do that.
#[utoipa::path(delete, path = "/v1/people/{nick}/messages/{id}", params(("nick" = String, Path), ("id" = String, Path)), responses((status = 204)))]
fn redact() {}

/// Say what you have read.
#[utoipa::path(put, path = "/v1/people/{nick}/read", params(("nick" = String, Path)), request_body = ReadMark, responses((status = 204)))]
fn read() {}

/// Messages that have all these words, in one conversation or in all. The search ends after some seconds.
#[utoipa::path(get, path = "/v1/search", params(
    ("q" = String, Query), ("in" = Option<String>, Query, description = "A channel with its #, or a nickname"), ("limit" = Option<usize>, Query)
), responses((status = 200, body = FoundView)))]
fn search() {}

/// What happens from now on (server-sent events): `hello` first, then `message`, `joined`, `left`, `renamed`, `topic`, `invited`,
/// `person`, `removed`, `read`, `remark`, `beat` and, at last, `ended`. After a break, send the last event's id as `Last-Event-ID` or
/// `after`. If `hello` says `anew`, some events are lost.
#[utoipa::path(get, path = "/v1/events", params(("after" = Option<String>, Query), ("last-event-id" = Option<String>, Header)), responses(
    (status = 200, body = String, content_type = "text/event-stream")
))]
fn events() {}
