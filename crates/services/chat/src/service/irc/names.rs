//! Maps chat names to IRC nicknames and channel names.
//!
//! IRC names are case-insensitive, and nicknames cannot contain dots. Capital letters, dots and leading
//! digits are therefore escaped with symbols that never occur in chat names, so every name has a unique IRC
//! form:
//!
//! | chat name | nickname | channel |
//! |---|---|---|
//! | `ann` | `ann` | `#ann` |
//! | `Ann` | `^ann` | `#^ann` |
//! | `ann.lee` | `ann\|lee` | `#ann.lee` |
//! | `4ann` | `` `4ann `` | `#4ann` |
//! | `ann` of cluster `west` | `ann[west]` | `#ann@west` |
//!
//! Web and HTTP clients see names unescaped, and remote users as `ann@west`.

use ovid_agent::Conn;
use ovid_irc::WEB_CLIENTS_FROM;

use super::super::{ConversationId, State, UserId};

/// How names are written for a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Names {
    Irc,
    /// Unescaped.
    Plain,
}

/// The maximum length of a nickname. A name has up to 64 characters, and escaping can turn each into two.
pub(super) const NICK_BYTES_MAX: usize = 160;
const NAME_LETTERS_MAX: usize = 64;
const TAG_LETTERS_MAX: usize = 16;

impl Names {
    pub(super) fn of(client: Conn) -> Self {
        if client >= WEB_CLIENTS_FROM { Self::Plain } else { Self::Irc }
    }

    /// The nickname of a user, who may belong to another cluster.
    pub(super) fn nick_of(self, name: &str, cluster: Option<&str>) -> String {
        if self == Self::Plain {
            return cluster.map_or_else(|| name.to_owned(), |tag| format!("{name}@{tag}"));
        }
        let mut nick = String::with_capacity(name.len() + 2);
        if !name.starts_with(|letter: char| letter.is_ascii_alphabetic() || "._".contains(letter)) {
            nick.push('`');
        }
        escape(name, "|", &mut nick);
        if let Some(tag) = cluster {
            nick.push('[');
            nick.push_str(&short_tag(tag));
            nick.push(']');
        }
        nick
    }

    /// The channel name of a group, which may belong to another cluster.
    pub(super) fn channel_of(self, name: &str, cluster: Option<&str>) -> String {
        if self == Self::Plain {
            return format!("#{}", self.nick_of(name, cluster));
        }
        let mut channel = String::from("#");
        escape(name, ".", &mut channel);
        if let Some(tag) = cluster {
            channel.push('@');
            channel.push_str(&short_tag(tag));
        }
        channel
    }

    /// Splits a nickname into its name and its cluster tag.
    pub(super) fn split(self, nick: &str) -> (&str, Option<&str>) {
        let parts = match self {
            Self::Irc => nick.trim_end_matches(']').split_once('['),
            Self::Plain => nick.split_once('@'),
        };
        parts.map_or((nick, None), |(nick, tag)| (nick, Some(tag)))
    }

    /// The user name that a nickname encodes, without its cluster.
    pub(super) fn name_of(self, nick: &str) -> String {
        let (nick, _) = self.split(nick);
        match self {
            Self::Irc => unescape(nick.strip_prefix('`').unwrap_or(nick), '|'),
            Self::Plain => nick.to_owned(),
        }
    }

    /// The user name to register for a nickname. A cluster tag stays in it, so that the chat refuses the name
    /// instead of registering only a part.
    pub(super) fn name_to_register(self, nick: &str) -> String {
        if self.split(nick).1.is_some() { nick.to_owned() } else { self.new_name(nick) }
    }

    /// The user name for a nickname that is unknown here, without its cluster. An IRC nickname is lowercased
    /// first, because IRC is case-insensitive.
    pub(super) fn new_name(self, nick: &str) -> String {
        if self == Self::Irc { self.name_of(&nick.to_ascii_lowercase()) } else { self.name_of(nick) }
    }

    /// The `receiverId` for a nickname that is unknown here. It keeps the cluster tag, because other clusters
    /// may have users with the same name.
    pub(super) fn address(self, name: &str, nick: &str) -> String {
        Self::Plain.nick_of(name, self.split(nick).1)
    }

    /// The group name that a channel name encodes, or `None` for a group of another cluster.
    pub(super) fn group_of(self, channel: &str) -> Option<String> {
        let name = channel.strip_prefix('#').filter(|name| !name.contains('@'))?;
        Some(if self == Self::Irc { unescape(name, '.') } else { name.to_owned() })
    }

    /// The group name to use when a channel is created.
    pub(super) fn new_group(self, channel: &str) -> Option<String> {
        if self == Self::Irc { self.group_of(&channel.to_ascii_lowercase()) } else { self.group_of(channel) }
    }

    /// Finds the user for a nickname. The unescaped name is accepted too.
    pub(super) fn find_user(self, state: &State, nick: &str) -> Option<UserId> {
        let find = |nick: &str| state.find_user(&self.name_of(nick));
        let found = find(nick).or_else(|| find(&nick.to_ascii_lowercase()))?;
        let (_, Some(tag)) = self.split(nick) else { return Some(found) };
        // A nickname with a cluster tag matches only a guest, a local user whose account is in that cluster.
        let home = &state.home(found)?.cluster.tag;
        short_tag(home).eq_ignore_ascii_case(&short_tag(tag)).then_some(found)
    }

    /// Finds the group for a channel name.
    pub(super) fn find_group(self, state: &State, channel: &str) -> Option<ConversationId> {
        let find = |channel: &str| state.find_group(&self.group_of(channel)?);
        find(channel).or_else(|| find(&channel.to_ascii_lowercase()))
    }
}

fn escape(name: &str, dot: &str, out: &mut String) {
    // Names from other clusters may be longer than local ones and contain any character.
    for letter in name.chars().take(NAME_LETTERS_MAX) {
        match letter {
            '.' => out.push_str(dot),
            letter if letter.is_ascii_uppercase() => out.extend(['^', letter.to_ascii_lowercase()]),
            letter if letter.is_ascii_alphanumeric() || "_-".contains(letter) => out.push(letter),
            _ => out.push('-'),
        }
    }
}

/// Sanitises and shortens a cluster tag, which may be any text, for use in a name.
pub(crate) fn short_tag(tag: &str) -> String {
    let tag = tag.chars().take(TAG_LETTERS_MAX);
    tag.map(|letter| if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '-' }).collect()
}

fn unescape(text: &str, dot: char) -> String {
    let (mut name, mut is_capital) = (String::with_capacity(text.len()), false);
    for letter in text.chars() {
        match letter {
            '^' => is_capital = true,
            letter if letter == dot => name.push('.'),
            letter if std::mem::take(&mut is_capital) => name.push(letter.to_ascii_uppercase()),
            letter => name.push(letter),
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use ovid_irc::wire::fold;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_name_has_a_unique_valid_irc_form(
            name in "[a-zA-Z0-9._-]{1,64}", other in "[aA0._-]{1,3}", more in "[aA0._-]{1,3}",
        ) {
            let (nick, channel) = (Names::Irc.nick_of(&name, None), Names::Irc.channel_of(&name, None));
            prop_assert!(nick.len() <= NICK_BYTES_MAX);
            prop_assert!(ovid_irc::is_nick(&nick), "{}", nick);
            prop_assert_eq!(Names::Irc.name_of(&fold(&nick)), name.clone());
            prop_assert_eq!(Names::Irc.group_of(&fold(&channel)), Some(name));
            prop_assert_eq!(fold(&Names::Irc.nick_of(&other, None)) == fold(&Names::Irc.nick_of(&more, None)), other == more);
        }
    }

    #[test]
    fn users_of_other_clusters_have_their_cluster_in_their_nickname() {
        assert_eq!(Names::Irc.nick_of("bob.lee", Some("West 1")), "bob|lee[west-1]");
        assert_eq!(Names::Irc.name_of("bob|lee[west-1]"), "bob.lee");
        assert_eq!(
            Names::Irc.nick_of("ann!x@y \u{e9}", Some("west")),
            "ann-x-y--[west]",
            "a remote name cannot impersonate another user"
        );
        assert!(Names::Irc.nick_of(&"A".repeat(256), Some("west")).len() <= NICK_BYTES_MAX);
        assert_eq!(
            (Names::Irc.channel_of("tea", Some("west")), Names::Irc.group_of("#tea@west")),
            ("#tea@west".to_owned(), None)
        );
    }
}
