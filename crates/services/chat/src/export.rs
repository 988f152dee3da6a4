//! The lines of an export: one JSON object each.
//!
//! Other programs parse this format, so fields and line types may be added, but not changed or removed. Such
//! additions do not change the version number.

use data_encoding::HEXLOWER;
use ovid_irc::wire::time_of;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::proto::Message;
use crate::service::{self, Conversation, ConversationId, Sequence, State, UserId};

/// The name of the format, which appears in the first line of an export.
pub(crate) const FORMAT: &str = "ovid-chat";
pub(crate) const VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Line {
    /// The first line.
    Export(Head),
    User(UserLine),
    /// A conversation. Its messages follow this line.
    Conversation(ConversationLine),
    Message(MessageLine),
    /// The last line. A file without it is not complete.
    End {
        #[serde(flatten)]
        counts: End,
        /// Of the earlier lines, each ending in one line feed. Versions up to 0.5.0 write none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sha256: Option<String>,
    },
    /// A line type that a later version of ovid has added.
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub format: String,
    pub version: u32,
    /// The time at which the export was created.
    pub time: String,
    /// The identity of the cluster: 32 hexadecimal digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Set if the export contains only this user's data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserLine {
    /// Distinguishes the user from a later one with the same name. Absent in exports from running servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// For a guest (a user whose account is in another cluster), the tag of that cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub banned: bool,
    /// The names that the user has blocked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    /// Between two users, or from a user to themselves.
    Direct,
    Group,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConversationLine {
    pub id: u64,
    pub kind: Kind,
    /// The name of a group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The creator of a group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maker: Option<String>,
    /// The participants of a direct conversation, including deleted users.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub people: Vec<String>,
    /// The tag of the remote cluster that hosts the group or the other participant. Absent for a local
    /// conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    pub members: Vec<MemberLine>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberLine {
    pub name: String,
    /// The number of the last message that the member has read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read: Option<u64>,
    /// The number of the first message that the member may see. Absent if the member may see all exported
    /// messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MessageLine {
    pub conversation: u64,
    pub number: u64,
    /// The time at which the chat accepted the message.
    pub time: String,
    /// The author's name.
    pub from: String,
    /// Whether the author has since been deleted. If so, a current user with that name is a different user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// The timestamp supplied by the author's client, unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_time: Option<String>,
    pub text: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct End {
    pub users: u64,
    pub conversations: u64,
    pub messages: u64,
}

/// The counts and the checksum of the lines written so far.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub counts: End,
    hash: Sha256,
}

impl Tally {
    /// Counts a line, and returns its bytes.
    pub(crate) fn add(&mut self, line: &Line) -> Vec<u8> {
        match line {
            Line::User(_) => self.counts.users += 1,
            Line::Conversation(_) => self.counts.conversations += 1,
            Line::Message(_) => self.counts.messages += 1,
            Line::Export(_) | Line::End { .. } | Line::Unknown => {}
        }
        let bytes = line.bytes();
        self.hash.update(&bytes);
        bytes
    }

    /// The line that completes the export.
    pub(crate) fn end(&self) -> Line {
        Line::End { counts: self.counts, sha256: Some(HEXLOWER.encode(&self.hash.clone().finalize())) }
    }
}

impl UserLine {
    pub(crate) fn of(state: &State, id: UserId) -> Option<Self> {
        let user = state.user(id)?;
        Some(Self {
            id: Some(id.0),
            name: user.name.to_string(),
            email: user.email.clone(),
            home: state.home(id).map(|home| home.cluster.tag.clone()),
            banned: state.is_banned(id),
            blocked: state.blocked(id).map(str::to_owned).collect(),
        })
    }
}

impl MessageLine {
    /// Describes a message as a client receives it.
    pub(crate) fn of(conversation: u64, message: Message) -> Self {
        Self {
            conversation,
            number: message.position.map_or(0, |position| position.sequence),
            time: time_of(message.time_ms.and_then(|time| u64::try_from(time).ok()).unwrap_or_default()),
            from: message.sender_id,
            deleted: false,
            client_time: Some(message.timestamp).filter(|time| !time.is_empty()),
            text: message.payload,
        }
    }
}

impl ConversationLine {
    /// Describes a conversation. `first` is the number of its first exported message.
    pub(crate) fn of(
        state: &State,
        id: ConversationId,
        conversation: &Conversation,
        first: Sequence,
    ) -> Self {
        let name = |user: UserId| state.user(user).map_or_default(|user| user.name.to_string());
        let member = |user: UserId| {
            let sees_from = conversation.since(user).map_or(1, |since| since.0 + 1);
            MemberLine {
                name: name(user),
                read: state.mark(user, id).map(|mark| mark.0),
                first: (sees_from > first.0).then_some(sees_from),
            }
        };
        let members = conversation.members().map(member).collect();
        let line = Self {
            id: id.0,
            kind: Kind::Direct,
            name: None,
            maker: None,
            people: Vec::new(),
            cluster: None,
            members,
        };
        match conversation.kind() {
            service::Kind::Direct(one, other) if one == other => Self { people: vec![name(*one)], ..line },
            service::Kind::Direct(one, other) => Self { people: vec![name(*one), name(*other)], ..line },
            service::Kind::Former { user, name: gone } => {
                Self { people: vec![name(*user), gone.to_string()], ..line }
            }
            service::Kind::Group { name: group, maker } => {
                Self { kind: Kind::Group, name: Some(group.to_string()), maker: Some(name(*maker)), ..line }
            }
            service::Kind::Foreign { cluster, name: group, is_group: true, .. } => Self {
                kind: Kind::Group,
                name: Some(group.to_string()),
                cluster: Some(cluster.to_string()),
                ..line
            },
            service::Kind::Foreign { user, cluster, name: other, is_group: false } => Self {
                people: vec![name(*user), other.to_string()],
                cluster: Some(cluster.to_string()),
                ..line
            },
        }
    }

    /// Removes the details that the member `user` may not see: how far other members have read, and whether
    /// the other participant of a direct conversation still exists. Also lists `user` first.
    pub(crate) fn seen_by(mut self, user: &str) -> Self {
        self.people.sort_by_key(|name| name != user);
        if self.kind == Kind::Direct {
            self.members.retain(|member| member.name == user);
        }
        for other in self.members.iter_mut().filter(|member| member.name != user) {
            (other.read, other.first) = (None, None);
        }
        self.members
            .sort_by(|one, other| (one.name != user, &one.name).cmp(&(other.name != user, &other.name)));
        self
    }
}

impl Line {
    /// The first line. `user` is set if the export contains only that user's data.
    pub(crate) fn head(unix_ms: u64, cluster: Option<&[u8]>, user: Option<&str>) -> Self {
        Self::Export(Head {
            format: FORMAT.to_owned(),
            version: VERSION,
            time: time_of(unix_ms),
            cluster: cluster.map(|identity| HEXLOWER.encode(identity)),
            user: user.map(str::to_owned),
        })
    }

    /// The line with its newline.
    fn bytes(&self) -> Vec<u8> {
        let mut line = serde_json::to_string(self).expect("a line has only texts and numbers");
        // Escape the following characters, which are valid in JSON but which some programs treat as line
        // breaks. They can only occur inside strings, so a plain replacement is safe.
        for (separator, escape) in [('\u{85}', "\\u0085"), ('\u{2028}', "\\u2028"), ('\u{2029}', "\\u2029")] {
            if line.contains(separator) {
                line = line.replace(separator, escape);
            }
        }
        line.push('\n');
        line.into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_round_trips_and_contains_no_line_separators() {
        let text = "\"quoted\" \\ \r\n\u{b}\u{c}\u{1c}\u{1e}\u{85}\u{2028}\u{2029} \u{202e}שלום 👩‍👩‍👧 \0";
        let line = Line::Message(MessageLine {
            conversation: 1,
            number: 2,
            time: "2026-12-22T10:00:00.000Z".to_owned(),
            from: "ann".to_owned(),
            deleted: false,
            client_time: None,
            text: text.to_owned(),
        });
        let written = String::from_utf8(line.bytes()).expect("UTF-8");
        let begin = r#"{"type":"message","conversation":1,"number":2,"time":"2026-12-22T10:00:00.000Z","from":"ann","text":"#;
        assert!(written.starts_with(begin), "{written}");
        let is_separator = |letter: char| letter.is_control() || "\u{2028}\u{2029}".contains(letter);
        assert_eq!(written.find(is_separator), Some(written.len() - 1), "{written:?}");
        assert_eq!(serde_json::from_str::<Line>(&written).expect("JSON"), line);
    }
}
