//! The JSON types of the responses and events.

use bytes::Bytes;
use ovid_agent::HttpResponse;
use serde::Serialize;
use utoipa::ToSchema;

use crate::{Channel, Delivery, Event, Kind, Member, Overview, Person, Registration, Said};

/// Information about the service, available without a session.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct ServiceView {
    pub(super) name: String,
    pub(super) server: String,
    pub(super) version: &'static str,
    pub(super) greeting: Vec<String>,
    /// Whether users log in to an account: `none`, `optional` or `required`.
    pub(super) accounts: &'static str,
    /// Who can create an account, if the service has accounts.
    pub(super) registration: Option<Registration>,
    /// Whether a server password is required.
    pub(super) password: bool,
    /// Whether your cookie holds a login that you can try to resume.
    pub(super) resumable: bool,
    /// The nickname that every client gets, if clients cannot choose their own.
    pub(super) nick: Option<String>,
    /// The maximum size of a message's text, in bytes.
    pub(super) text_bytes_max: usize,
    /// Whether channels have topics.
    pub(super) topics: bool,
    /// Your user, if you have a session.
    pub(super) own: Option<PersonView>,
}

/// The information that a client shows next to its conversations. The events `overview` and `invited`
/// announce changes.
#[derive(Debug, Serialize, ToSchema)]
#[expect(clippy::struct_excessive_bools, reason = "a service supports each action or not")]
pub(super) struct OverviewView {
    /// Present only on a peer-to-peer node.
    connection: Option<ConnectionView>,
    /// Step-by-step instructions that tell a new user how to chat with a friend. Commands are enclosed in
    /// backticks.
    guide: Vec<String>,
    /// Your open invitations. Join the channel to accept one, or leave the channel to decline it.
    invitations: Vec<InvitationView>,
    /// The users that you have blocked, if the service supports blocking.
    blocked: Option<Vec<String>>,
    /// Whether you can create private channels.
    founds: bool,
    /// Whether you can create shareable invitations.
    writes_invitations: bool,
    /// Whether you can change your password.
    changes_password: bool,
    /// Whether you can download your data.
    exports: bool,
}

#[derive(Debug, Serialize, ToSchema)]
struct ConnectionView {
    /// Whether the node is connected to other nodes.
    connected: bool,
    text: String,
}

#[derive(Debug, Serialize, ToSchema)]
struct InvitationView {
    channel: String,
    /// The inviter's nickname.
    by: String,
}

/// A message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(super) struct MessageView {
    /// The message id, if the service stores the message.
    pub(super) id: Option<String>,
    /// In milliseconds since 1970 (UTC).
    pub(super) time_ms: u64,
    /// The sender's nickname.
    pub(super) from: String,
    /// A channel or a nickname.
    pub(super) to: String,
    /// `message`, `notice` or `action`. An action describes what the sender does, as in "ann waves".
    pub(super) kind: &'static str,
    /// The text, which may have several lines.
    pub(super) text: String,
    /// The delivery state of your own message, if the service tracks delivery. The event `delivery` updates
    /// it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) delivery: Option<Delivery>,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct ChannelView {
    pub(super) name: String,
    pub(super) topic: Option<String>,
    /// The number of members.
    pub(super) size: usize,
    /// Whether you are a member.
    pub(super) joined: bool,
    /// Whether the channel is private. If it is not, anyone can join and read it.
    pub(super) by_invitation: bool,
    /// The members. Present only in responses about a single channel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) members: Option<Vec<MemberView>>,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct MemberView {
    #[serde(flatten)]
    pub(super) person: PersonView,
    /// Whether the member is a channel operator or the founder.
    pub(super) operator: bool,
    pub(super) founder: bool,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct PersonView {
    pub(super) nick: String,
    pub(super) name: String,
    pub(super) account: Option<String>,
    pub(super) online: bool,
    /// The away message, if the user is away.
    pub(super) away: Option<String>,
    pub(super) bot: bool,
}

/// One of your channels or direct conversations.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct ConversationView {
    /// A channel or a nickname.
    pub(super) name: String,
    /// When the last message was written, in milliseconds since 1970 (UTC).
    pub(super) last_ms: Option<u64>,
    /// How many messages you have not read, if the service counts them.
    pub(super) unread: Option<u64>,
    /// Whether the other user is online. Present only for direct conversations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) online: Option<bool>,
    /// The channel's details. Present only for channels.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) channel: Option<ChannelView>,
}

impl OverviewView {
    pub(super) fn of(overview: Overview) -> Self {
        let Overview {
            connection,
            guide,
            invitations,
            blocked,
            founds,
            writes_invitations,
            changes_password,
            exports,
        } = overview;
        let invitations = invitations
            .iter()
            .map(|(channel, by)| InvitationView { channel: channel.to_string(), by: by.to_string() });
        Self {
            connection: connection.map(|(connected, text)| ConnectionView { connected, text }),
            guide,
            invitations: invitations.collect(),
            blocked: blocked.map(|nicks| nicks.iter().map(ToString::to_string).collect()),
            founds,
            writes_invitations,
            changes_password,
            exports,
        }
    }
}

impl MessageView {
    /// Returns `None` for messages that are not meant for display: `TAGMSG`, and CTCP other than `ACTION`.
    pub(super) fn of(said: &Said) -> Option<Self> {
        let (kind, text) = match (said.kind, said.text.strip_prefix('\u{1}')) {
            (Kind::Tags, _) => return None,
            (Kind::Action, None) => ("action", said.text.as_str()),
            (Kind::Notice, None) => ("notice", said.text.as_str()),
            (Kind::Message, None) => ("message", said.text.as_str()),
            (_, Some(command)) => ("action", command.strip_prefix("ACTION ")?.trim_end_matches('\u{1}')),
        };
        Some(Self {
            id: said.stamp.id.as_deref().map(str::to_owned),
            time_ms: said.stamp.time_ms,
            from: said.from.nick.to_string(),
            to: said.to.to_string(),
            kind,
            text: text.to_owned(),
            delivery: None,
        })
    }
}

impl ChannelView {
    pub(super) fn of(channel: &Channel) -> Self {
        Self {
            name: channel.name.to_string(),
            topic: channel.topic.as_ref().map(|topic| topic.text.to_string()),
            size: channel.members,
            joined: channel.joined,
            by_invitation: channel.modes.first().is_some_and(|modes| modes.contains('i')),
            members: None,
        }
    }
}

impl MemberView {
    pub(super) fn of(member: &Member) -> Self {
        let (operator, founder) = (member.prefixes.contains(['~', '@']), member.prefixes.contains('~'));
        Self { person: PersonView::of(&member.person), operator, founder }
    }
}

impl PersonView {
    pub(super) fn of(person: &Person) -> Self {
        Self {
            nick: person.nick.to_string(),
            name: person.realname.to_string(),
            account: person.account.as_deref().map(str::to_owned),
            online: person.is_online,
            away: person.away.as_deref().map(str::to_owned),
            bot: person.is_bot,
        }
    }
}

/// Encodes an event as a server-sent event without an id. Returns `None` if streams do not carry this kind of
/// event.
pub(super) fn stream_event(event: &Event) -> Option<Bytes> {
    let (name, data) = match event {
        Event::Said(said) => ("message", serde_json::json!(MessageView::of(said)?)),
        Event::Joined { who, channel, stamp } => (
            "joined",
            serde_json::json!({ "channel": &**channel, "nick": &*who.nick, "time_ms": stamp.time_ms }),
        ),
        Event::Parted { who, channel, why, stamp } => (
            "left",
            serde_json::json!({ "channel": &**channel, "nick": &*who.nick, "why": why.as_deref(), "time_ms": stamp.time_ms }),
        ),
        Event::Kicked { by, nick, channel, why } => (
            "left",
            serde_json::json!({ "channel": &**channel, "nick": &**nick, "by": &*by.nick, "why": &**why }),
        ),
        Event::Quit { who, why } => {
            ("left", serde_json::json!({ "channel": null, "nick": &*who.nick, "why": &**why }))
        }
        Event::Nick { who, nick } => ("renamed", serde_json::json!({ "from": &*who.nick, "to": &**nick })),
        Event::Topic { by, channel, text, .. } => {
            ("topic", serde_json::json!({ "channel": &**channel, "text": &**text, "by": &*by.nick }))
        }
        Event::Invited { by, nick, channel } => {
            ("invited", serde_json::json!({ "channel": &**channel, "nick": &**nick, "by": &*by.nick }))
        }
        Event::Away(who) | Event::Account(who) | Event::Realname(who) => {
            ("person", serde_json::json!(PersonView::of(who)))
        }
        Event::Presence { who, online } => {
            ("person", serde_json::json!(PersonView { online: *online, ..PersonView::of(who) }))
        }
        Event::Redacted { by, target, id, .. } => {
            ("removed", serde_json::json!({ "to": &**target, "id": id, "by": &*by.nick }))
        }
        Event::Read { target, upto_ms } => {
            ("read", serde_json::json!({ "conversation": &**target, "upto_ms": upto_ms }))
        }
        Event::Remark(text) => ("remark", serde_json::json!({ "text": text })),
        _ => return None,
    };
    Some(HttpResponse::event(name, &data.to_string()))
}
