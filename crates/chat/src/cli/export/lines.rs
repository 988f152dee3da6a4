//! The lines of an export: one JSON object each.
//!
//! Programs of others read them. So fields and types of lines are only ever added, and the version stays 1 as long as that is enough.

use std::io::{self, Write};

use serde::{Deserialize, Serialize};

/// The name of the format, in its first line.
pub(in crate::cli) const FORMAT: &str = "ovid-chat";
pub(in crate::cli) const VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(in crate::cli) enum Line {
    /// The first line.
    Export(Head),
    User(UserLine),
    /// A conversation, which its messages follow.
    Conversation(ConversationLine),
    Message(MessageLine),
    /// The last line. A file without it is not complete.
    End(End),
    /// A line of a later version.
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cli) struct Head {
    pub format: String,
    pub version: u32,
    /// When it was made.
    pub time: String,
    /// The identity of the cluster: 32 hexadecimal digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The user whose data it has, if it does not have everything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cli) struct UserLine {
    /// Tells the user from a later one with the same name. Running servers do not show it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// Of a guest: the tag of the cluster where the account is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::cli) enum Kind {
    /// Between two people, or of one with themselves.
    Direct,
    Group,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cli) struct ConversationLine {
    pub id: u64,
    pub kind: Kind,
    /// The name of a group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Who created a group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maker: Option<String>,
    /// The people of a direct conversation, also those who are no users any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub people: Vec<String>,
    /// The tag of the cluster of the group or of the other person, if it is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    pub members: Vec<MemberLine>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cli) struct MemberLine {
    pub name: String,
    /// The number of the last message that the member has read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read: Option<u64>,
    /// The number of the first message that the member may see, if there are earlier ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cli) struct MessageLine {
    pub conversation: u64,
    pub number: u64,
    /// When the chat accepted it.
    pub time: String,
    /// The name of its author.
    pub from: String,
    /// Whether the author has been deleted since. A present user with that name is somebody else.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// The time that the author's client gave, as it gave it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_time: Option<String>,
    pub text: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cli) struct End {
    pub users: u64,
    pub conversations: u64,
    pub messages: u64,
}

impl ConversationLine {
    /// The line as the member `user` may see it, who comes first in it: how far others have read is left out, and so is
    /// whether the other person of a direct conversation is still there.
    pub(in crate::cli) fn seen_by(mut self, user: &str) -> Self {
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
    /// Writes the line with its newline.
    pub(in crate::cli) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let mut line = serde_json::to_string(self)?;
        // Valid in JSON, but some programs take them for the end of a line. They can occur in strings only.
        for (separator, escape) in [('\u{85}', "\\u0085"), ('\u{2028}', "\\u2028"), ('\u{2029}', "\\u2029")] {
            if line.contains(separator) {
                line = line.replace(separator, escape);
            }
        }
        line.push('\n');
        out.write_all(line.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_no_separator_of_lines_within_and_comes_back() {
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
        let mut bytes = Vec::new();
        line.write(&mut bytes).expect("a vector grows");
        let written = String::from_utf8(bytes).expect("UTF-8");
        let begin = r#"{"type":"message","conversation":1,"number":2,"time":"2026-12-22T10:00:00.000Z","from":"ann","text":"#;
        assert!(written.starts_with(begin), "{written}");
        let is_separator = |letter: char| letter.is_control() || "\u{2028}\u{2029}".contains(letter);
        assert_eq!(written.find(is_separator), Some(written.len() - 1), "{written:?}");
        assert_eq!(serde_json::from_str::<Line>(&written).expect("JSON"), line);
    }
}
