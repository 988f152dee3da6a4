//! The `OpenAPI` description of the HTTP API. The functions are never called; only their attributes and doc
//! comments are used.
#![expect(dead_code, reason = "only the descriptions are used")]

use ovid_agent::HttpResponse;
use serde::Serialize;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::{Modify, OpenApi, ToSchema};

use super::routes::{JoinOptions, NewChannel, NewMessage, NewSession, NewTopic, OwnChanges, ReadMark};
use super::views::{ChannelView, ConversationView, MessageView, OverviewView, PersonView, ServiceView};

pub(super) fn document() -> HttpResponse {
    HttpResponse::openapi(&Interface::openapi())
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "ovid chat API",
        version = env!("CARGO_PKG_VERSION"),
        license(name = "MIT", identifier = "MIT"),
        description = "Start with POST /v1/session. In paths, the # of a channel can be omitted. Errors are {\"error\": \"...\"}."
    ),
    paths(
        service, enter, change, leave, conversations, channels, channel, join, part, topic, invite, remove, people, person,
        channel_messages, channel_post, channel_redact, channel_read, messages, post, redact, read, search, events,
        overview, found, new_invitation, block, unblock, export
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
    /// The session token. Send it in the header `Authorization: Bearer TOKEN`.
    token: String,
    own: PersonView,
    /// An event id. Send it in the header `Last-Event-ID` to receive all events since the session started.
    events: String,
}

#[derive(Serialize, ToSchema)]
struct NewInvitationView {
    /// Any holder of this text can join the channel.
    invitation: String,
}

#[derive(Serialize, ToSchema)]
struct MessagesView {
    /// Oldest first. There are fewer than the limit only if there are no more, or at 1 MiB of text.
    messages: Vec<MessageView>,
    /// Whether there are more messages in the requested direction. For `around`, that is either direction.
    more: bool,
}

#[derive(Serialize, ToSchema)]
struct FoundView {
    /// Newest first.
    messages: Vec<MessageView>,
    /// Whether there are no further matches.
    complete: bool,
    /// If the search is not complete, repeat it with this `cursor` for the next matches.
    cursor: Option<String>,
}

/// Describe the service and its login requirements.
#[utoipa::path(get, path = "/v1/service", security(()), responses((status = 200, body = ServiceView)))]
fn service() {}

/// Start a session. It expires after an hour without a request or an open stream, or when the server stops.
/// Once a stream was opened with the cookie, as browsers do, it expires after 30 seconds instead.
#[utoipa::path(post, path = "/v1/session", security(()), request_body = NewSession, responses(
    (status = 201, body = SessionView), (status = 401, description = "The login to resume has ended", body = ErrorView), (status = 403, body = ErrorView), (status = 409, description = "The name is taken", body = ErrorView)
))]
fn enter() {}

/// Change your nickname, away status or password.
#[utoipa::path(patch, path = "/v1/session", request_body = OwnChanges, responses((status = 200, body = PersonView), (status = 400, body = ErrorView), (status = 403, description = "The old password is wrong", body = ErrorView)))]
fn change() {}

/// End the session, and revoke its cookie.
#[utoipa::path(delete, path = "/v1/session", responses((status = 204), (status = 503, description = "The session has ended, but the cookie may not be revoked", body = ErrorView)))]
fn leave() {}

/// Download your data as JSON Lines, if the service supports it. The last line of a whole file has the type
/// `end`.
#[utoipa::path(get, path = "/v1/export", responses((status = 200, body = String, content_type = "application/jsonl")))]
fn export() {}

/// Get your open invitations, the users that you have blocked, and the state of a peer-to-peer node.
#[utoipa::path(get, path = "/v1/overview", responses((status = 200, body = OverviewView)))]
fn overview() {}

/// Create a private channel, if the service supports it. The response has the name under which you see it.
#[utoipa::path(post, path = "/v1/channels", request_body = NewChannel, responses((status = 200, body = ChannelView), (status = 409, description = "The name is taken", body = ErrorView)))]
fn found() {}

/// Create a shareable invitation to a private channel, if the service supports it.
#[utoipa::path(post, path = "/v1/channels/{channel}/invitations", params(("channel" = String, Path)), responses((status = 200, body = NewInvitationView)))]
fn new_invitation() {}

/// Block a user, if the service supports it.
#[utoipa::path(put, path = "/v1/people/{nick}/block", params(("nick" = String, Path)), responses((status = 204)))]
fn block() {}

/// Unblock a user.
#[utoipa::path(delete, path = "/v1/people/{nick}/block", params(("nick" = String, Path)), responses((status = 204)))]
fn unblock() {}

/// List your channels and direct conversations, most recently active first.
#[utoipa::path(get, path = "/v1/conversations", responses((status = 200, body = [ConversationView])))]
fn conversations() {}

/// List the channels that are visible to you. The service may have to discover them first, which delays your
/// next requests.
#[utoipa::path(get, path = "/v1/channels", responses((status = 200, body = [ChannelView])))]
fn channels() {}

/// Get a channel and its members.
#[utoipa::path(get, path = "/v1/channels/{channel}", params(("channel" = String, Path)), responses((status = 200, body = ChannelView), (status = 404, body = ErrorView)))]
fn channel() {}

/// Join a channel, creating it if necessary. You can pass an invitation instead of the name; the response has
/// the real name.
#[utoipa::path(put, path = "/v1/channels/{channel}", params(("channel" = String, Path)), request_body = Option<JoinOptions>, responses((status = 200, body = ChannelView), (status = 403, body = ErrorView), (status = 409, description = "You are already in the channel of this invitation", body = ErrorView)))]
fn join() {}

/// Leave a channel, or decline an invitation to it.
#[utoipa::path(delete, path = "/v1/channels/{channel}", params(("channel" = String, Path), ("why" = Option<String>, Query)), responses((status = 204)))]
fn part() {}

/// Set the topic of a channel.
#[utoipa::path(put, path = "/v1/channels/{channel}/topic", params(("channel" = String, Path)), request_body = NewTopic, responses((status = 200, body = ChannelView)))]
fn topic() {}

/// Invite a user to a channel.
#[utoipa::path(put, path = "/v1/channels/{channel}/members/{nick}", params(("channel" = String, Path), ("nick" = String, Path)), responses((status = 204)))]
fn invite() {}

/// Remove a user from a channel.
#[utoipa::path(delete, path = "/v1/channels/{channel}/members/{nick}", params(("channel" = String, Path), ("nick" = String, Path), ("why" = Option<String>, Query)), responses((status = 204)))]
fn remove() {}

/// List the users that are visible to you.
#[utoipa::path(get, path = "/v1/people", responses((status = 200, body = [PersonView])))]
fn people() {}

/// Get a user.
#[utoipa::path(get, path = "/v1/people/{nick}", params(("nick" = String, Path)), responses((status = 200, body = PersonView), (status = 404, body = ErrorView)))]
fn person() {}

/// Get up to 100 messages of a channel: the latest ones, or those before, after or around a message.
#[utoipa::path(get, path = "/v1/channels/{channel}/messages", params(
    ("channel" = String, Path), ("limit" = Option<usize>, Query), ("before" = Option<String>, Query), ("after" = Option<String>, Query), ("around" = Option<String>, Query)
), responses((status = 200, body = MessagesView)))]
fn channel_messages() {}

/// Post a message to a channel.
#[utoipa::path(post, path = "/v1/channels/{channel}/messages", params(("channel" = String, Path)), request_body = NewMessage, responses(
    (status = 201, body = MessageView), (status = 200, description = "A message with this id was already posted", body = MessageView),
    (status = 504, description = "The message may still be posted. Send it again with the same id", body = ErrorView)
))]
fn channel_post() {}

/// Delete a message, if the service supports it.
#[utoipa::path(delete, path = "/v1/channels/{channel}/messages/{id}", params(("channel" = String, Path), ("id" = String, Path)), responses((status = 204)))]
fn channel_redact() {}

/// Set your read marker.
#[utoipa::path(put, path = "/v1/channels/{channel}/read", params(("channel" = String, Path)), request_body = ReadMark, responses((status = 204)))]
fn channel_read() {}

/// Get your direct messages with a user. The parameters are the same as for a channel.
#[utoipa::path(get, path = "/v1/people/{nick}/messages", params(
    ("nick" = String, Path), ("limit" = Option<usize>, Query), ("before" = Option<String>, Query), ("after" = Option<String>, Query), ("around" = Option<String>, Query)
), responses((status = 200, body = MessagesView)))]
fn messages() {}

/// Send a direct message to a user.
#[utoipa::path(post, path = "/v1/people/{nick}/messages", params(("nick" = String, Path)), request_body = NewMessage, responses(
    (status = 201, body = MessageView), (status = 200, description = "A message with this id was already posted", body = MessageView),
    (status = 204, description = "The message was a command for the service, which replies with events"),
    (status = 504, description = "The message may still be posted. Send it again with the same id", body = ErrorView)
))]
fn post() {}

/// Delete a message, if the service supports it.
#[utoipa::path(delete, path = "/v1/people/{nick}/messages/{id}", params(("nick" = String, Path), ("id" = String, Path)), responses((status = 204)))]
fn redact() {}

/// Set your read marker.
#[utoipa::path(put, path = "/v1/people/{nick}/read", params(("nick" = String, Path)), request_body = ReadMark, responses((status = 204)))]
fn read() {}

/// Find the messages that contain all the given words, in one conversation or in all. A response has fewer
/// matches than the limit only if there are no more, or, in `ovid chat`, after 5 seconds or 768 KiB of text.
#[utoipa::path(get, path = "/v1/search", params(
    ("q" = String, Query), ("in" = Option<String>, Query, description = "A channel with its #, or a nickname"), ("limit" = Option<usize>, Query), ("cursor" = Option<String>, Query)
), responses((status = 200, body = FoundView)))]
fn search() {}

/// Stream server-sent events. The first is `hello` and the last is `ended`. In between come `message`,
/// `joined`, `left`, `renamed`, `topic`, `invited`, `person`, `removed`, `read`, `remark`, `delivery`,
/// `overview` and `beat`. To resume after a disconnect, send the last event's id as `Last-Event-ID` or
/// `after`. If `hello` has `anew` set, some events were lost.
#[utoipa::path(get, path = "/v1/events", params(("after" = Option<String>, Query), ("last-event-id" = Option<String>, Header)), responses(
    (status = 200, body = String, content_type = "text/event-stream")
))]
fn events() {}
