//! Routes HTTP requests and translates them into service requests.

use std::collections::VecDeque;
use std::net::IpAddr;

use ovid_agent::{Conn, HttpRequest, HttpResponse, Secret, SecretText};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use utoipa::ToSchema;

use super::jobs::{self, Answer, LIST_MAX};
use super::search::{Query, Search};
use super::views::{OverviewView, PersonView};
use crate::page::Page;
use crate::{
    Accounts, Admission, Entry, HistoryRequest, Kind, Part, Place, Request, Service, Tags, is_channel,
    is_nick,
};

/// How to handle an HTTP request.
#[derive(Debug)]
pub(super) enum Plan {
    Now(HttpResponse),
    Do(VecDeque<Request>, Answer),
    /// Posts a message, unless it was already posted with this idempotency key.
    Post(Request, Option<String>),
    Listen,
    Export,
}

/// The credentials for a new session. `/v1/service` says which of them the service requires.
#[derive(Default, Deserialize, ToSchema)]
pub(super) struct NewSession {
    pub(super) nick: Option<String>,
    /// The account name, if it differs from the nickname.
    pub(super) account: Option<String>,
    /// The account's password.
    #[schema(value_type = Option<String>)]
    pub(super) password: Option<SecretText>,
    /// Whether to create the account.
    #[serde(default)]
    pub(super) register: bool,
    /// The invitation code, if creating an account requires one.
    pub(super) invitation: Option<String>,
    /// The server password, if one is required.
    #[schema(value_type = Option<String>)]
    pub(super) server_password: Option<SecretText>,
    /// Whether to resume the login in the cookie, for example after a restart of the server. The other fields
    /// are then ignored.
    #[serde(default)]
    pub(super) resume: bool,
}

/// A new private channel.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct NewChannel {
    pub(super) name: String,
}

/// A new message.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct NewMessage {
    /// The text, which may have several lines.
    pub(super) text: String,
    /// `message` (the default), `notice` or `action`.
    #[serde(default)]
    pub(super) kind: NewKind,
    /// An idempotency key of at most 64 bytes, chosen by the client. A message that is resent with the same
    /// id is posted only once: in `ovid chat` through any server and session, and elsewhere within a session.
    pub(super) id: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum NewKind {
    #[default]
    Message,
    Notice,
    Action,
}

/// The last message that you have read.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct ReadMark {
    /// The message's id. Required by `ovid chat`.
    pub(super) id: Option<String>,
    pub(super) time_ms: u64,
}

#[derive(Debug, Default, Deserialize, ToSchema)]
pub(super) struct JoinOptions {
    /// The channel's password, if it has one.
    pub(super) key: Option<String>,
}

#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct NewTopic {
    /// The topic. An empty text removes it.
    pub(super) text: String,
}

/// Changes to your own user.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct OwnChanges {
    pub(super) nick: Option<String>,
    /// Your away message. An empty text marks you as back.
    pub(super) away: Option<String>,
    /// Your new password. Send it with `old_password` and no other field. It ends all your sessions.
    #[schema(value_type = Option<String>)]
    pub(super) password: Option<SecretText>,
    #[schema(value_type = Option<String>)]
    pub(super) old_password: Option<SecretText>,
}

impl NewSession {
    /// The service requests that log in a client from `peer`.
    pub(super) fn requests(
        self,
        peer: IpAddr,
        service: &dyn Service,
    ) -> Result<VecDeque<Request>, HttpResponse> {
        let Self { nick, account, password, register, invitation, server_password, .. } = self;
        let Admission { nick: given, accounts, password: is_closed } = service.admission();
        let name = |name: Option<String>| name.filter(|name| !name.trim().is_empty());
        let (nick, account) = (name(nick), name(account));
        let nick = given.map(|nick| nick.to_string()).or(nick).or_else(|| account.clone());
        let nick =
            nick.ok_or_else(|| HttpResponse::error(400, "a nickname is required: set the field `nick`"))?;
        let mut requests = VecDeque::new();
        match password.filter(|password| !password.expose().is_empty()) {
            _ if accounts == Accounts::None => {}
            Some(password) if password.expose().len() > PASSWORD_BYTES_MAX => {
                return Err(HttpResponse::error(413, "the password is too long"));
            }
            Some(password) => {
                let (account, password) = (account.unwrap_or_else(|| nick.clone()), Secret::from(password));
                requests.push_back(if register {
                    Request::Register {
                        account: Some(account),
                        nick: None,
                        email: name(invitation),
                        password,
                    }
                } else {
                    Request::LogIn { account, password }
                });
            }
            None if register || accounts == Accounts::Required => {
                return Err(HttpResponse::error(400, "a password is required: set the field `password`"));
            }
            None => {}
        }
        // If accounts are required, the account determines the nickname, so `nick` needs no validation.
        if accounts != Accounts::Required {
            valid_nick(&nick, service)?;
        }
        requests.push_back(Request::Enter(Box::new(Entry {
            realname: nick.clone(),
            nick,
            username: "web".to_owned(),
            host: peer.to_canonical().to_string(),
            password: server_password.filter(|_| is_closed).map(Secret::from),
        })));
        Ok(requests)
    }
}

const PASSWORD_BYTES_MAX: usize = 1024;
const MESSAGES_MAX: usize = 100;
const MESSAGES_DEFAULT: usize = 50;
const SEARCH_WORDS_MAX: usize = 10;
/// The maximum length of a topic or reason.
const WORDS_BYTES_MAX: usize = 390;
const ID_BYTES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 256;

/// Routes a request. An error is the HTTP response to send.
pub(super) fn plan(client: Conn, request: &HttpRequest, service: &dyn Service) -> Result<Plan, HttpResponse> {
    let parts: Vec<String> = request.segments().iter().skip(1).map(|part| part.replace("%2F", "/")).collect();
    let parts: Vec<&str> = parts.iter().map(|part| unescape_dots(part)).collect();
    let method = request.method.as_str();
    let one = |request, answer| Ok(Plan::Do([request].into(), answer));
    match (method, &*parts) {
        ("GET", ["conversations"]) => {
            let all = Request::Targets { after_ms: 0, before_ms: u64::MAX, limit: usize::MAX };
            one(all, Answer::Conversations)
        }
        ("GET", ["channels"]) if service.looks_for_channels() => {
            one(Request::Channels { conditions: Vec::new() }, Answer::Channels)
        }
        ("GET", ["channels"]) => Ok(Plan::Now(jobs::channels(client, service))),
        ("POST", ["channels"]) => {
            let NewChannel { name } = request.json()?;
            let channel = channel_name(&name, service)?;
            one(Request::Found { channel: channel.clone() }, Answer::Joined(channel))
        }
        ("POST", ["channels", name, "invitations"]) => {
            one(Request::NewInvitation { channel: channel_name(name, service)? }, Answer::Invitation)
        }
        ("PUT" | "DELETE", ["people", name, "block"]) => {
            one(Request::Block { nick: person(name)?, yes: method == "PUT" }, Answer::Nothing)
        }
        ("GET", ["people"]) => {
            let people = service.people(client);
            let people: Vec<_> = people.iter().take(LIST_MAX).map(|person| PersonView::of(person)).collect();
            Ok(Plan::Now(HttpResponse::json(&people)))
        }
        ("GET", ["people", name]) => Ok(Plan::Now(HttpResponse::found(jobs::own(client, name, service)))),
        ("GET", ["search"]) => search(request, service),
        ("GET", ["events"]) => Ok(Plan::Listen),
        ("GET", ["overview"]) => {
            Ok(Plan::Now(HttpResponse::json(&OverviewView::of(service.overview(client)))))
        }
        ("GET", ["export"]) => Ok(Plan::Export),
        ("PATCH", ["session"]) => change_own(request, service),
        (_, ["channels", name]) => channel(client, &channel_name(name, service)?, request, service),
        ("PUT", ["channels", name, "topic"]) => {
            let NewTopic { text } = request.json()?;
            let channel = channel_name(name, service)?;
            one(Request::Topic { channel: channel.clone(), text: words(&text)? }, Answer::Channel(channel))
        }
        ("PUT" | "DELETE", ["channels", name, "members", member]) => {
            let (channel, nick) = (channel_name(name, service)?, (*member).to_owned());
            let why = request.param("why").map(|why| words(&why)).transpose()?;
            let request = if method == "PUT" {
                Request::Invite { nick, channel }
            } else {
                Request::Kick { channel, nick, why }
            };
            one(request, Answer::Nothing)
        }
        (_, [kind @ ("channels" | "people"), name, rest @ ..]) => {
            let target = if *kind == "channels" { channel_name(name, service)? } else { person(name)? };
            conversation(target, rest, request, service)
        }
        _ if is_path(&parts) => Err(HttpResponse::error(
            405,
            format!("{method} is not allowed for this path; see /v1/openapi.json"),
        )),
        _ => Err(HttpResponse::error(404, "there is no such path; see /v1/openapi.json")),
    }
}

/// Clients remove the segments `.` and `..` from a URL, so a user with such a name is written `@.` or `@..`.
fn unescape_dots(segment: &str) -> &str {
    if matches!(segment, "@." | "@..") { &segment[1..] } else { segment }
}

fn is_path(parts: &[&str]) -> bool {
    matches!(
        parts,
        ["conversations" | "channels" | "people" | "search" | "events" | "session" | "overview" | "export"]
    )
}

fn channel(
    client: Conn,
    name: &str,
    request: &HttpRequest,
    service: &dyn Service,
) -> Result<Plan, HttpResponse> {
    match request.method.as_str() {
        "GET" => Ok(Plan::Now(jobs::channel(client, name, service))),
        "PUT" => {
            let JoinOptions { key } = body(request)?;
            let join = Request::Join { channel: name.to_owned(), key };
            Ok(Plan::Do([join].into(), Answer::Joined(name.to_owned())))
        }
        "DELETE" => {
            let why =
                request.param("why").filter(|why| !why.is_empty()).map(|why| words(&why)).transpose()?;
            Ok(Plan::Do([Request::Part { channel: name.to_owned(), why }].into(), Answer::Nothing))
        }
        _ => Err(HttpResponse::error(405, "a channel can be read, joined (PUT) and left (DELETE)")),
    }
}

/// Routes the paths that channels and direct conversations have in common.
fn conversation(
    target: String,
    rest: &[&str],
    request: &HttpRequest,
    service: &dyn Service,
) -> Result<Plan, HttpResponse> {
    match (request.method.as_str(), rest) {
        ("GET", ["messages"]) => {
            let place = |name| request.param(name).filter(|id| !id.is_empty()).map(Place::Id);
            let part = match (place("before"), place("after"), place("around")) {
                (None, None, None) => Part::Latest(None),
                (Some(place), None, None) => Part::Before(place),
                (None, Some(place), None) => Part::After(place),
                (None, None, Some(place)) => Part::Around(place),
                _ => {
                    return Err(HttpResponse::error(400, "expected at most one of before, after and around"));
                }
            };
            let (limit, with_person) = (limit(request, MESSAGES_DEFAULT)?, !target.starts_with('#'));
            let mut wanted = HistoryRequest { target, part, limit, events: false };
            let page = Page::widen(&mut wanted);
            Ok(Plan::Do([Request::History(wanted)].into(), Answer::Messages { with_person, page }))
        }
        ("POST", ["messages"]) => post(target, request, service),
        ("DELETE", ["messages", id]) => {
            if service.rules().without.contains(&crate::Cap::MessageRedaction) {
                return Err(HttpResponse::error(403, "messages cannot be removed here"));
            }
            let redact = Request::Redact { target, id: (*id).to_owned(), why: None };
            Ok(Plan::Do([redact].into(), Answer::Nothing))
        }
        ("PUT", ["read"]) => {
            let ReadMark { id, time_ms } = request.json()?;
            if id.is_none() && service.rules().without.contains(&crate::Cap::ReadMarker) {
                let why = "this server cannot mark messages as read by time: also send the `id` of the \
                    last message read";
                return Err(HttpResponse::error(400, why));
            }
            let arrived = id.map(|id| Request::Arrived { ids: vec![id.into()] });
            let read = Request::Read { target, upto_ms: time_ms };
            Ok(Plan::Do(arrived.into_iter().chain([read]).collect(), Answer::Nothing))
        }
        (_, ["messages" | "read"]) => {
            Err(HttpResponse::error(405, "this method is not allowed for this path; see /v1/openapi.json"))
        }
        _ => Err(HttpResponse::error(404, "there is no such path; see /v1/openapi.json")),
    }
}

fn post(to: String, request: &HttpRequest, service: &dyn Service) -> Result<Plan, HttpResponse> {
    let NewMessage { text, kind, id } = request.json()?;
    // Remove control characters, so that the text cannot be taken for a CTCP command.
    let text = text.replace("\r\n", "\n").replace(['\u{1}', '\0', '\r'], " ");
    let text = text.trim_end();
    if text.trim().is_empty() {
        return Err(HttpResponse::error(400, "the message has no text"));
    }
    let bytes_max = service.text_bytes_max();
    if text.len() > bytes_max {
        return Err(HttpResponse::error(413, format!("a message is limited to {bytes_max} bytes")));
    }
    if id.as_ref().is_some_and(|id| id.is_empty() || id.len() > ID_BYTES_MAX) {
        return Err(HttpResponse::error(400, format!("an id must be 1 to {ID_BYTES_MAX} bytes long")));
    }
    let kind = match kind {
        NewKind::Message => Kind::Message,
        NewKind::Notice => Kind::Notice,
        NewKind::Action => Kind::Action,
    };
    Ok(Plan::Post(Request::Say { to, kind, text: text.to_owned(), tags: Tags::new() }, id))
}

fn search(request: &HttpRequest, service: &dyn Service) -> Result<Plan, HttpResponse> {
    let text = request.param("q").unwrap_or_default().to_lowercase();
    let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
    if request.param("q").is_none() {
        return Err(HttpResponse::error(400, "expected the search words in the parameter q"));
    }
    if !(1..=SEARCH_WORDS_MAX).contains(&words.len()) {
        let why =
            format!("a search must have 1 to {SEARCH_WORDS_MAX} words, but this one has {}", words.len());
        return Err(HttpResponse::error(400, why));
    }
    let [only, cursor] = ["in", "cursor"].map(|name| request.param(name).filter(|value| !value.is_empty()));
    let limit = limit(request, MESSAGES_DEFAULT)?;
    if !service.has_index() {
        let search = Search::new(Query { words, only, limit }, cursor.as_deref());
        let search = search
            .ok_or_else(|| HttpResponse::error(400, "the cursor is not one that a search has returned"))?;
        return Ok(Plan::Do(VecDeque::new(), Answer::Search(Box::new(search))));
    }
    let search = Request::Search { words: words.join(" "), only, limit, cursor };
    Ok(Plan::Do([search].into(), Answer::Found))
}

fn change_own(request: &HttpRequest, service: &dyn Service) -> Result<Plan, HttpResponse> {
    let OwnChanges { nick, away, password, old_password } = request.json()?;
    if password.is_some() || old_password.is_some() {
        let (Some(old), Some(new), None, None) = (old_password, password, nick, away) else {
            let why = "to change the password, send `password` and `old_password`, and no other field";
            return Err(HttpResponse::error(400, why));
        };
        let (old, new) = (old.into(), new.into());
        return Ok(Plan::Do([Request::ChangePassword { old, new }].into(), Answer::PasswordChanged));
    }
    let nick = nick.map(|nick| valid_nick(&nick, service).map(|()| Request::Nick(nick))).transpose()?;
    let away = away.map(|why| words(&why)).transpose()?;
    let away = away.map(|why| Request::Away(Some(why).filter(|why| !why.is_empty())));
    Ok(Plan::Do(nick.into_iter().chain(away).collect(), Answer::Own))
}

/// Fails if `nick` is not a valid nickname.
pub(super) fn valid_nick(nick: &str, service: &dyn Service) -> Result<(), HttpResponse> {
    let bytes_max = service.rules().nick_bytes_max;
    if is_nick(nick) && nick.len() <= bytes_max {
        return Ok(());
    }
    let why = format!(
        "a nickname must have 1 to {bytes_max} ASCII letters, digits or symbols such as - and _, and \
         cannot start with a digit"
    );
    Err(HttpResponse::error(400, why))
}

/// Validates a channel name from a path, where the `#` is optional.
fn channel_name(name: &str, service: &dyn Service) -> Result<String, HttpResponse> {
    let name = if name.starts_with('#') { name.to_owned() } else { format!("#{name}") };
    if is_channel(&name) && name.len() <= service.rules().channel_bytes_max {
        return Ok(name);
    }
    Err(HttpResponse::error(400, "invalid channel name: it is too long, or contains spaces or commas"))
}

fn person(name: &str) -> Result<String, HttpResponse> {
    let is_name = !name.is_empty() && name.len() <= NAME_BYTES_MAX && !name.starts_with(['#', '@', '+']);
    if is_name { Ok(name.to_owned()) } else { Err(HttpResponse::error(400, "invalid nickname")) }
}

/// Validates a topic or reason and reduces it to one line.
fn words(text: &str) -> Result<String, HttpResponse> {
    if text.len() > WORDS_BYTES_MAX {
        return Err(HttpResponse::error(413, format!("the text has more than {WORDS_BYTES_MAX} bytes")));
    }
    Ok(text.replace(|letter: char| letter.is_control(), " "))
}

fn limit(request: &HttpRequest, default: usize) -> Result<usize, HttpResponse> {
    let Some(limit) = request.param("limit") else { return Ok(default) };
    match limit.parse::<usize>() {
        Ok(limit @ 1..) => Ok(limit.min(MESSAGES_MAX)),
        _ => Err(HttpResponse::error(400, "the limit must be a positive number")),
    }
}

/// Parses an optional JSON body.
pub(super) fn body<T: DeserializeOwned + Default>(request: &HttpRequest) -> Result<T, HttpResponse> {
    if request.body.is_empty() { Ok(T::default()) } else { request.json() }
}
