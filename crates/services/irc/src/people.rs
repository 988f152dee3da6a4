//! Queries about users: `WHO`, `WHOIS`, `WHOWAS`, `USERHOST`, `ISON` and `MONITOR`.

use std::sync::Arc;

use super::caps::Cap;
use super::client::Client;
use super::limits::{MONITORED_MAX, TARGETS_MAX};
use super::registration::is_nick;
use super::service::{Member, Moment, Person, Rules, Service};
use crate::wire::{Line, Reply, fold, matches_mask};

/// The maximum number of users in a `WHO` response.
const FOUND_MAX: usize = 2000;

impl Client {
    pub(super) fn who(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        let mask = line.params.first().copied().unwrap_or("*");
        let fields = line.params.get(1).and_then(|word| word.strip_prefix('%'));
        if mask.starts_with('#') {
            let name = service.channel(self.conn, mask).map(|channel| channel.name);
            for member in service.members(self.conn, mask) {
                self.who_reply(rules, name.as_deref().unwrap_or(mask), &member, fields);
            }
        } else {
            let found = service.find(self.conn, mask).map_or_else(
                || {
                    let mut people = service.people(self.conn);
                    people.retain(|it| matches_mask(mask, &it.nick) || matches_mask(mask, &it.source()));
                    people.truncate(FOUND_MAX);
                    people
                },
                |person| vec![person],
            );
            for person in found {
                self.who_reply(rules, "*", &Member { person, prefixes: String::new() }, fields);
            }
        }
        self.numeric(rules, 315, &[mask], "End of WHO list");
    }

    fn who_reply(&mut self, rules: &Rules, channel: &str, member: &Member, fields: Option<&str>) {
        let Member { person, prefixes } = member;
        let mut flags = String::from(if person.away.is_some() { "G" } else { "H" });
        if person.is_bot {
            flags.push('B');
        }
        flags.push_str(self.shown(prefixes));
        let Some(fields) = fields else {
            let words = [channel, &person.username, &person.host, &rules.server, &person.nick, &flags];
            return self.numeric(rules, 352, &words, &format!("0 {}", person.realname));
        };
        // WHOX fields are sent in this fixed order, regardless of the order in the request.
        let (fields, token) = fields.split_once(',').unwrap_or((fields, ""));
        let mut reply = self.server_reply(rules, "354");
        for field in "tcuihsnfdlaor".chars().filter(|field| fields.contains(*field)) {
            reply = match field {
                't' => reply.param(token),
                'c' => reply.param(channel),
                'u' => reply.param(&person.username),
                // IP addresses are hidden from other users.
                'i' => reply.param("255.255.255.255"),
                'h' => reply.param(&person.host),
                's' => reply.param(&rules.server),
                'n' => reply.param(&person.nick),
                'f' => reply.param(&flags),
                'd' | 'l' => reply.param("0"),
                'a' => reply.param(person.account.as_deref().unwrap_or("0")),
                'o' => reply.param("n/a"),
                _ => reply.text(&person.realname),
            };
        }
        self.send(reply);
    }

    /// The membership prefixes (such as `@+`) to show: all of them if the client has enabled `multi-prefix`,
    /// otherwise only the highest.
    pub(super) fn shown<'p>(&self, prefixes: &'p str) -> &'p str {
        if self.caps.has(Cap::MultiPrefix) { prefixes } else { &prefixes[..prefixes.len().min(1)] }
    }

    pub(super) fn whois(&mut self, at: Moment, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        // With two parameters, the first names a server and is ignored.
        let Some(nicks) = line.params.get(1).or(line.params.first()) else {
            return self.numeric(rules, 431, &[], "No nickname given");
        };
        for nick in nicks.split(',').take(TARGETS_MAX) {
            match service.find(self.conn, nick) {
                Some(person) => self.describe(at, &person, service),
                None => self.numeric(rules, 401, &[nick], "No such nick"),
            }
            self.numeric(rules, 318, &[nick], "End of WHOIS list");
        }
    }

    fn describe(&mut self, at: Moment, person: &Person, service: &dyn Service) {
        let rules = service.rules();
        let nick = &*person.nick;
        self.numeric(rules, 311, &[nick, &person.username, &person.host, "*"], &person.realname);
        let channels = service.channels_of(self.conn, person).into_iter();
        let channels: Vec<String> =
            channels.map(|(prefixes, name)| format!("{}{name}", self.shown(&prefixes))).collect();
        let reply = self.server_reply(rules, "319").param(nick);
        self.send_words(&reply, &channels);
        self.numeric(rules, 312, &[nick, &rules.server], &rules.network);
        if let Some(why) = &person.away {
            self.numeric(rules, 301, &[nick], why);
        }
        if person.is_bot {
            self.numeric(rules, 335, &[nick], "is a bot");
        }
        if let Some(account) = &person.account {
            self.numeric(rules, 330, &[nick, account], "is logged in as");
        }
        if person.since_ms > 0 {
            let idle = (at.unix_ms.saturating_sub(person.active_ms) / 1000).to_string();
            let since = (person.since_ms / 1000).to_string();
            self.numeric(rules, 317, &[nick, &idle, &since], "seconds idle, signon time");
        }
    }

    /// Sends `words` in as many lines as necessary, each starting with `head`. Sends nothing if there are no
    /// words.
    pub(super) fn send_words(&mut self, head: &Reply, words: &[String]) {
        let (room, mut text) = (head.room().saturating_sub(2), String::new());
        for word in words {
            if !text.is_empty() && text.len() + 1 + word.len() > room {
                self.send(head.clone().text(&text));
                text.clear();
            }
            if !text.is_empty() {
                text.push(' ');
            }
            text.push_str(word);
        }
        if !text.is_empty() {
            self.send(head.clone().text(&text));
        }
    }

    pub(super) fn whowas(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        let Some(&nick) = line.params.first() else {
            return self.numeric(rules, 431, &[], "No nickname given");
        };
        let count =
            line.params.get(1).and_then(|count| count.parse::<usize>().ok()).filter(|count| *count > 0);
        let former = service.former(nick);
        if former.is_empty() {
            self.numeric(rules, 406, &[nick], "There was no such nickname");
        }
        for person in former.iter().take(count.unwrap_or(usize::MAX)) {
            self.numeric(rules, 314, &[&person.nick, &person.username, &person.host, "*"], &person.realname);
            self.numeric(rules, 312, &[&person.nick, &rules.server], &rules.network);
        }
        self.numeric(rules, 369, &[nick], "End of WHOWAS");
    }

    pub(super) fn userhost(&mut self, line: &Line<'_>, service: &dyn Service) {
        if line.params.is_empty() {
            return self.needs_more(service.rules(), "USERHOST");
        }
        let found = line.params.iter().take(5).filter_map(|nick| service.find(self.conn, nick));
        let words = found.map(|person| {
            let away = if person.away.is_some() { '-' } else { '+' };
            format!("{}={away}{}@{}", person.nick, person.username, person.host)
        });
        let words: Vec<String> = words.collect();
        self.numeric(service.rules(), 302, &[], &words.join(" "));
    }

    pub(super) fn ison(&mut self, line: &Line<'_>, service: &dyn Service) {
        let nicks = line.params.iter().flat_map(|nicks| nicks.split_ascii_whitespace());
        let found = nicks.filter_map(|nick| service.find(self.conn, nick)).filter(|person| person.is_online);
        let words: Vec<String> = found.map(|person| person.nick.to_string()).collect();
        self.numeric(service.rules(), 303, &[], &words.join(" "));
    }

    pub(super) fn monitor(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        let nicks =
            line.params.get(1).copied().unwrap_or_default().split(',').filter(|nick| !nick.is_empty());
        match line.params.first().copied().unwrap_or_default() {
            "+" => {
                let mut added = Vec::new();
                for nick in nicks {
                    if !is_nick(nick) {
                        self.numeric(rules, 432, &[nick], "Erroneous nickname");
                    } else if self.monitored.len() < MONITORED_MAX || self.monitored.contains_key(&fold(nick))
                    {
                        self.monitored.insert(fold(nick), nick.to_owned());
                        added.push(nick.to_owned());
                    } else {
                        self.numeric(rules, 734, &[&MONITORED_MAX.to_string(), nick], "The list is full");
                    }
                }
                self.show_monitored(&added, service);
            }
            "-" => {
                for nick in nicks {
                    self.monitored.remove(&fold(nick));
                }
            }
            "C" | "c" => self.monitored.clear(),
            "L" | "l" => {
                let nicks: Vec<String> = self.monitored.values().cloned().collect();
                for some in nicks.chunks(NICKS_IN_LINE) {
                    self.numeric(rules, 732, &[], &some.join(","));
                }
                self.numeric(rules, 733, &[], "End of the list");
            }
            "S" | "s" => {
                let nicks: Vec<String> = self.monitored.values().cloned().collect();
                self.show_monitored(&nicks, service);
            }
            _ => self.needs_more(rules, "MONITOR"),
        }
    }

    /// Reports which of these nicknames are online.
    fn show_monitored(&mut self, nicks: &[String], service: &dyn Service) {
        let find = |nick: &String| service.find(self.conn, nick).filter(|person| person.is_online);
        let (online, offline): (Vec<_>, Vec<_>) =
            nicks.iter().map(|nick| (nick, find(nick))).partition(|(_, found)| found.is_some());
        let online: Vec<String> =
            online.iter().filter_map(|(_, found)| Some(found.as_ref()?.source())).collect();
        let offline: Vec<&str> = offline.iter().map(|(nick, _)| nick.as_str()).collect();
        for some in online.chunks(3) {
            self.numeric(service.rules(), 730, &[], &some.join(","));
        }
        for some in offline.chunks(NICKS_IN_LINE) {
            self.numeric(service.rules(), 731, &[], &some.join(","));
        }
    }

    /// Reports that a user came online or went offline. Returns whether the client monitors that user.
    pub(super) fn presence(&mut self, rules: &Rules, who: &Arc<Person>, online: bool) -> bool {
        if self.monitored.is_empty() || !self.monitored.contains_key(&fold(&who.nick)) {
            return false;
        }
        let (code, text) = if online { (730, who.source()) } else { (731, who.nick.to_string()) };
        self.numeric(rules, code, &[], &text);
        true
    }
}

/// The number of nicknames that fit into one line, even if each has the maximum length.
const NICKS_IN_LINE: usize = 6;
