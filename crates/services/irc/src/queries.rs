//! Answers an IRC client's queries about channels and the server.

use super::caps::Cap;
use super::client::Client;
use super::request::Request;
use super::service::{Channel, Moment, Rules, Service};
use crate::wire::{Line, matches_mask, time_of};

impl Client {
    /// Answers a query, or reports an unknown command.
    pub(super) fn answer_query(&mut self, at: Moment, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        match line.command.as_str() {
            "NAMES" => self.names_command(line, service),
            "LIST" => {
                let conditions =
                    line.params.first().map(|words| words.split(',').map(str::to_owned).collect());
                let conditions = conditions.unwrap_or_default();
                if service.looks_for_channels() {
                    self.requests.push_back(Request::Channels { conditions });
                } else {
                    self.list(at, &conditions, service);
                }
            }
            "WHO" => self.who(line, service),
            "WHOIS" => self.whois(at, line, service),
            "WHOWAS" => self.whowas(line, service),
            "USERHOST" => self.userhost(line, service),
            "ISON" => self.ison(line, service),
            "MONITOR" => self.monitor(line, service),
            "TIME" => self.numeric(rules, 391, &[&rules.server], &time_of(at.unix_ms)),
            "VERSION" => {
                let version = concat!("ovid-", env!("CARGO_PKG_VERSION"));
                self.numeric(rules, 351, &[version, &rules.server], "");
            }
            "MOTD" => self.show_motd(rules),
            "INFO" => {
                self.numeric(rules, 371, &[], concat!("ovid ", env!("CARGO_PKG_VERSION")));
                self.numeric(rules, 374, &[], "End of INFO");
            }
            "HELP" | "HELPOP" => self.help(line, rules),
            command => self.numeric(rules, 421, &[command], "Unknown command"),
        }
    }

    fn help(&mut self, line: &Line<'_>, rules: &Rules) {
        let Some(subject) = line.params.first() else {
            self.numeric(rules, 704, &["*"], "Help is available for these commands:");
            for (command, _) in HELP {
                self.numeric(rules, 705, &["*"], command);
            }
            return self.numeric(rules, 706, &["*"], "HELP <command> shows one of them");
        };
        match HELP.iter().find(|(command, _)| command.eq_ignore_ascii_case(subject)) {
            Some((command, text)) => {
                self.numeric(rules, 704, &[command], &format!("{command} {text}"));
                self.numeric(rules, 706, &[command], "End of help");
            }
            None => self.numeric(rules, 524, &[subject], "There is no help for this"),
        }
    }

    /// Sends the topic, read marker and member list of a channel that the client has just joined.
    pub(super) fn greet_in_channel(&mut self, name: &str, service: &dyn Service) {
        let rules = service.rules();
        if let Some(channel) = service.channel(self.conn, name).filter(|channel| channel.topic.is_some()) {
            self.show_topic(rules, &channel);
        }
        if self.caps.has(Cap::ReadMarker) {
            self.show_read(rules, name, service.read_upto(self.conn, name));
        }
        self.names(name, service);
        self.numeric(rules, 366, &[name], "End of NAMES list");
    }

    pub(super) fn show_topic(&mut self, rules: &Rules, channel: &Channel) {
        let Some(topic) = &channel.topic else { return };
        self.numeric(rules, 332, &[&channel.name], &topic.text);
        let at = (topic.at_ms / 1000).to_string();
        let reply = self.server_reply(rules, "333").param(&channel.name).param(&topic.by).param(&at);
        self.send(reply);
    }

    fn names_command(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        let Some(&names) = line.params.first() else {
            for channel in service.channels(self.conn) {
                self.names(&channel.name, service);
            }
            return self.numeric(rules, 366, &["*"], "End of NAMES list");
        };
        for name in names.split(',') {
            self.names(name, service);
        }
        self.numeric(rules, 366, &[names], "End of NAMES list");
    }

    fn names(&mut self, name: &str, service: &dyn Service) {
        let rules = service.rules();
        let Some(channel) = service.channel(self.conn, name) else { return };
        let words = service.members(self.conn, name).into_iter().map(|member| {
            let prefixes = self.shown(&member.prefixes);
            if self.caps.has(Cap::UserhostInNames) {
                format!("{prefixes}{}", member.person.source())
            } else {
                format!("{prefixes}{}", member.person.nick)
            }
        });
        let words: Vec<String> = words.collect();
        let sign = if channel.is_secret { "@" } else { "=" };
        let head = self.server_reply(rules, "353").param(sign).param(&channel.name);
        self.send_words(&head, &words);
    }

    pub(super) fn list(&mut self, at: Moment, conditions: &[String], service: &dyn Service) {
        let rules = service.rules();
        self.numeric(rules, 321, &["Channel"], "Users  Name");
        for channel in service.channels(self.conn) {
            if conditions.iter().all(|condition| is_listed(&channel, condition, at.unix_ms)) {
                let topic = channel.topic.as_ref().map_or("", |topic| &topic.text);
                self.numeric(rules, 322, &[&channel.name, &channel.members.to_string()], topic);
            }
        }
        self.numeric(rules, 323, &[], "End of LIST");
    }

    /// Sends the `LUSERS` replies.
    pub(super) fn count_users(&mut self, rules: &Rules, counts: Counts) {
        let Counts { unknown, users, most, channels } = counts;
        self.numeric(rules, 251, &[], &format!("There are {users} users and 0 invisible on 1 servers"));
        self.numeric(rules, 252, &["0"], "operators online");
        self.numeric(rules, 253, &[&unknown.to_string()], "unknown connections");
        self.numeric(rules, 254, &[&channels.to_string()], "channels formed");
        self.numeric(rules, 255, &[], &format!("I have {users} clients and 0 servers"));
        for (code, which) in [(265, "local"), (266, "global")] {
            let (users, most) = (users.to_string(), most.to_string());
            self.numeric(
                rules,
                code,
                &[&users, &most],
                &format!("Current {which} users {users}, max {most}"),
            );
        }
    }
}

/// The counts that `LUSERS` reports. `unknown` counts unregistered connections, and `most` is the peak number
/// of users.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) unknown: usize,
    pub(super) users: usize,
    pub(super) most: usize,
    pub(super) channels: usize,
}

/// Whether a channel meets a condition of `LIST`, in the syntax that `ELIST=CMNTU` advertises. Times are in
/// minutes before now.
fn is_listed(channel: &Channel, condition: &str, now_ms: u64) -> bool {
    let minutes = |since_ms: u64| now_ms.saturating_sub(since_ms) / 60_000;
    let compare = |condition: &str, value: u64| {
        let (sign, limit) = condition.split_at(1);
        let limit = limit.parse::<u64>().unwrap_or(0);
        if sign == "<" { value < limit } else { value > limit }
    };
    match condition.as_bytes() {
        [b'<' | b'>', ..] => compare(condition, channel.members as u64),
        [b'C', b'<' | b'>', ..] => compare_time(&condition[1..], minutes(channel.created_ms)),
        [b'T', b'<' | b'>', ..] => {
            channel.topic.as_ref().is_some_and(|topic| compare_time(&condition[1..], minutes(topic.at_ms)))
        }
        [b'!', ..] => !matches_mask(&condition[1..], &channel.name),
        _ => matches_mask(condition, &channel.name),
    }
}

/// `<5` means less than five minutes ago, and `>5` means five or more minutes ago.
fn compare_time(condition: &str, minutes: u64) -> bool {
    let (sign, limit) = condition.split_at(1);
    let limit = limit.parse::<u64>().unwrap_or(0);
    if sign == "<" { minutes < limit } else { minutes >= limit }
}

const HELP: [(&str, &str); 14] = [
    ("AWAY", "[reason]: marks you as away; omit the reason to mark yourself as back"),
    ("CHATHISTORY", "LATEST <channel or nick> * <number>: shows earlier messages"),
    ("INVITE", "<nick> <channel>: invites a user"),
    ("JOIN", "<channel>[,<channel>...] [key]: joins channels"),
    ("KICK", "<channel> <nick> [reason]: removes a user from a channel"),
    ("LIST", "[mask]: lists channels"),
    ("MODE", "<channel> [modes]: shows or changes the modes of a channel"),
    ("NAMES", "<channel>: shows who is in a channel"),
    ("NICK", "<nick>: changes your nickname"),
    ("PART", "<channel> [reason]: leaves a channel"),
    ("PRIVMSG", "<channel or nick> <text>: sends a message"),
    ("QUIT", "[reason]: closes the connection"),
    ("TOPIC", "<channel> [text]: shows or changes the topic of a channel"),
    ("WHOIS", "<nick>: shows what is known about a user"),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::Topic;

    #[test]
    fn channels_are_listed_by_mask_size_and_age() {
        let minute = 60_000;
        let topic = Topic { text: "news".into(), by: "ann".into(), at_ms: 9 * minute };
        let channel = Channel {
            name: "#ovid".into(),
            topic: Some(topic),
            modes: Vec::new(),
            created_ms: 5 * minute,
            members: 3,
            is_secret: false,
            joined: false,
        };
        for (condition, expected) in [
            ("#ov*", true),
            ("!#ov*", false),
            (">2", true),
            (">3", false),
            ("<4", true),
            ("<", false),
            ("*", true),
            ("C>4", true),
            ("C<5", false),
            ("T<2", true),
            ("T>5", false),
            ("T", false),
        ] {
            assert_eq!(is_listed(&channel, condition, 10 * minute), expected, "{condition}");
        }
    }
}
