//! Dispatches the commands of an IRC client. Most commands become requests to the chat [`Service`], while
//! queries are answered immediately.

use ovid_agent::Secret;

use super::caps::Cap;
use super::client::{Client, Stage};
use super::limits::{CHANGES_MAX, REALNAME_BYTES_MAX, TARGETS_MAX, TEXT_BYTES_MAX};
use super::request::Request;
use super::service::{Kind, ModeChange, Moment, Rules, Service, Tags};
use crate::wire::{Line, Reply, beginning, unescaped};

impl Client {
    pub(super) fn command(&mut self, at: Moment, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        match line.command.as_str() {
            "CAP" => self.cap(line, service),
            "NICK" => self.nick_command(line, service),
            "USER" => self.user_command(line, service),
            "PASS" => self.pass_command(line, service),
            "AUTHENTICATE" => self.authenticate(line, service),
            "REGISTER" if !rules.without.contains(&Cap::AccountRegistration) => self.register(line, service),
            "PING" => self.ping(line, rules),
            "PONG" | "ERROR" => {}
            // A malicious web page can make a browser send an HTTP request to this port. Close the
            // connection, so that the request's body is not executed as IRC commands. Whatever its method, a
            // request has the header `Host`.
            "POST" | "PUT" | "GET" | "HEAD" | "OPTIONS" | "HOST:" if !self.entered() => {
                self.close("This is IRC");
            }
            command if !self.entered() => self.numeric(rules, 451, &[command], "You have not registered"),
            "PRIVMSG" => self.say(line, Kind::Message, service),
            "NOTICE" => self.say(line, Kind::Notice, service),
            "TAGMSG" => self.say(line, Kind::Tags, service),
            "JOIN" => self.join(line, service),
            "PART" => self.part(line, rules),
            "TOPIC" => self.topic(line, service),
            "MODE" => self.mode(line, service),
            "KICK" => self.kick(line, rules),
            "INVITE" => self.invite(line, service),
            "AWAY" => {
                let why = line.params.first().filter(|why| !why.is_empty());
                let why = why.map(|why| beginning(why, TEXT_BYTES_MAX).to_owned());
                self.requests.push_back(Request::Away(why));
            }
            "SILENCE" => self.silence(line, service),
            "PASSWORD" if service.overview(self.conn).changes_password => self.change_password(line, rules),
            "SETNAME" if !rules.without.contains(&Cap::Setname) => match line.params.first() {
                None => self.needs_more(rules, "SETNAME"),
                Some(name) if name.is_empty() || name.len() > REALNAME_BYTES_MAX => {
                    self.fail(rules, "SETNAME", "INVALID_REALNAME", &[], "This name cannot be used");
                }
                Some(name) => self.requests.push_back(Request::Realname((*name).to_owned())),
            },
            "CHATHISTORY" => self.history_command(line, rules),
            "MARKREAD" => self.mark_read(line, service),
            "REDACT" => self.redact(line, rules),
            _ => self.answer_query(at, line, service),
        }
    }

    fn ping(&mut self, line: &Line<'_>, rules: &Rules) {
        match line.params.first() {
            None => self.numeric(rules, 409, &[], "No origin specified"),
            Some(token) => self.send(Reply::new(&rules.server, "PONG").param(&rules.server).text(token)),
        }
    }

    fn say(&mut self, line: &Line<'_>, kind: Kind, service: &dyn Service) {
        let rules = service.rules();
        // "Automatic replies must never be sent in response to a NOTICE": RFC 1459, section 4.4.2.
        self.is_quiet = kind == Kind::Notice;
        let Some(targets) = line.params.first().filter(|targets| !targets.is_empty()) else {
            return self.error(rules, 411, &[], &format!("No recipient given ({})", line.command));
        };
        let text = line.params.get(1).copied().unwrap_or_default();
        if text.is_empty() && kind != Kind::Tags {
            return self.error(rules, 412, &[], "No text to send");
        }
        let tags = if self.caps.has(Cap::MessageTags) { client_tags(line) } else { Tags::new() };
        let targets: Vec<&str> = targets.split(',').filter(|target| !target.is_empty()).collect();
        if targets.len() > TARGETS_MAX {
            return self.error(rules, 407, &[targets[TARGETS_MAX]], "Too many recipients");
        }
        if kind == Kind::Tags && rules.supports.iter().any(|token| token == "CLIENTTAGDENY=*") {
            // Report the error only once for typing notifications, because a client that ignores
            // `CLIENTTAGDENY` sends one every few seconds.
            let is_typing = matches!(&tags[..], [(key, _)] if key == "+typing" || key == "+draft/typing");
            if !(is_typing && std::mem::replace(&mut self.was_refused_typing, true)) {
                let why = "This server does not relay reactions, typing notifications or other client tags";
                self.numeric(rules, 404, &[line.params[0]], why);
            }
            return;
        }
        let own = self.nick.as_deref().and_then(|nick| service.find(self.conn, nick));
        for to in targets {
            let head = own.as_ref().map(|own| Reply::new(&own.source(), &line.command).param(to));
            if !rules.any_length && head.is_some_and(|head| head.room() < text.len() + 2) {
                return self.error(rules, 417, &[], "The text is too long for one line");
            }
            let (to, text, tags) = (to.to_owned(), text.to_owned(), tags.clone());
            self.requests.push_back(Request::Say { to, kind, text, tags });
        }
    }

    /// Sends an error numeric, unless the current command is a `NOTICE`.
    fn error(&mut self, rules: &Rules, code: u16, about: &[&str], text: &str) {
        if !self.is_quiet {
            self.numeric(rules, code, about, text);
        }
    }

    fn join(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        let Some(channels) = line.params.first().filter(|channels| !channels.is_empty()) else {
            return self.needs_more(rules, "JOIN");
        };
        if *channels == "0" {
            let own = self.nick.as_deref().and_then(|nick| service.find(self.conn, nick));
            for (_, channel) in own.map_or_default(|own| service.channels_of(self.conn, &own)) {
                self.requests.push_back(Request::Part { channel: channel.to_string(), why: None });
            }
            return;
        }
        let mut keys = line.params.get(1).copied().unwrap_or_default().split(',');
        for channel in channels.split(',').filter(|channel| !channel.is_empty()) {
            let key = keys.next().filter(|key| !key.is_empty()).map(str::to_owned);
            let can_be_joined = is_channel(channel) || service.is_invitation(channel);
            if can_be_joined && channel.len() <= rules.channel_bytes_max {
                self.requests.push_back(Request::Join { channel: channel.to_owned(), key });
            } else {
                self.numeric(rules, 403, &[channel], "No such channel");
            }
        }
    }

    fn part(&mut self, line: &Line<'_>, rules: &Rules) {
        let Some(channels) = line.params.first() else { return self.needs_more(rules, "PART") };
        let why = line
            .params
            .get(1)
            .filter(|why| !why.is_empty())
            .map(|why| beginning(why, TEXT_BYTES_MAX).to_owned());
        for channel in channels.split(',') {
            self.requests.push_back(Request::Part { channel: channel.to_owned(), why: why.clone() });
        }
    }

    fn topic(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        let Some(&name) = line.params.first() else { return self.needs_more(rules, "TOPIC") };
        if let Some(text) = line.params.get(1) {
            let text = beginning(text, TEXT_BYTES_MAX).to_owned();
            return self.requests.push_back(Request::Topic { channel: name.to_owned(), text });
        }
        match service.channel(self.conn, name) {
            None => self.numeric(rules, 403, &[name], "No such channel"),
            Some(channel) if channel.topic.is_none() => self.numeric(rules, 331, &[name], "No topic is set"),
            Some(channel) => self.show_topic(rules, &channel),
        }
    }

    fn kick(&mut self, line: &Line<'_>, rules: &Rules) {
        let (Some(channels), Some(nicks)) = (line.params.first(), line.params.get(1)) else {
            return self.needs_more(rules, "KICK");
        };
        let why = line
            .params
            .get(2)
            .filter(|why| !why.is_empty())
            .map(|why| beginning(why, TEXT_BYTES_MAX).to_owned());
        // The command names either one channel for all users, or one channel per user.
        let channels: Vec<&str> = channels.split(',').collect();
        for (number, nick) in nicks.split(',').enumerate() {
            let Some(channel) = channels.get(number).or(channels.first()) else { return };
            let (channel, nick) = ((*channel).to_owned(), nick.to_owned());
            self.requests.push_back(Request::Kick { channel, nick, why: why.clone() });
        }
    }

    fn invite(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        match line.params[..] {
            [] => {
                for channel in service.invitations(self.conn) {
                    let reply = self.server_reply(rules, "336").param(&channel);
                    self.send(reply);
                }
                self.numeric(rules, 337, &[], "End of the list of invitations");
            }
            [_] => self.needs_more(rules, "INVITE"),
            [nick, channel, ..] => {
                let (nick, channel) = (nick.to_owned(), channel.to_owned());
                self.requests.push_back(Request::Invite { nick, channel });
            }
        }
    }

    /// `SILENCE +nick` blocks a user, `SILENCE -nick` unblocks them, and `SILENCE` lists the blocked users.
    fn silence(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        let Some(blocked) = service.overview(self.conn).blocked else {
            return self.numeric(rules, 421, &["SILENCE"], "Unknown command");
        };
        let Some(masks) = line.params.first().filter(|masks| !masks.is_empty() && !self.is(masks)) else {
            let own = self.nick.clone().unwrap_or_default();
            for nick in blocked {
                let reply = self.server_reply(rules, "271").param(&own).param(&format!("{nick}!*@*"));
                self.send(reply);
            }
            return self.numeric(rules, 272, &[&own], "End of the list of blocked users");
        };
        for mask in masks.split(',') {
            let nick = mask.strip_prefix(['+', '-']).unwrap_or(mask);
            let nick = nick.strip_suffix("!*@*").unwrap_or(nick).to_owned();
            self.requests.push_back(Request::Block { nick, yes: !mask.starts_with('-') });
        }
    }

    /// `PASSWORD old :new`. Only the last parameter can have spaces, so `old` is escaped like a tag's value.
    fn change_password(&mut self, line: &Line<'_>, rules: &Rules) {
        let [old, new] = line.params[..] else {
            let usage = "Use PASSWORD old :new. In the old password, write \\s for a space and \\\\ for \\";
            return self.numeric(rules, 461, &["PASSWORD"], usage);
        };
        let [old, new] = [&*unescaped(old), new].map(|text| Secret(text.to_owned().into()));
        self.requests.push_back(Request::ChangePassword { old, new });
    }

    fn mode(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        let Some(&target) = line.params.first() else { return self.needs_more(rules, "MODE") };
        if !target.starts_with('#') {
            return self.user_mode(target, line, service);
        }
        let Some(channel) = service.channel(self.conn, target) else {
            return self.numeric(rules, 403, &[target], "No such channel");
        };
        if line.params.len() == 1 {
            let mut reply = self.server_reply(rules, "324").param(&channel.name);
            for word in &channel.modes {
                reply = reply.param(word);
            }
            self.send(reply);
            if channel.created_ms == 0 {
                return;
            }
            let created = (channel.created_ms / 1000).to_string();
            let reply = self.server_reply(rules, "329").param(&channel.name).param(&created);
            return self.send(reply);
        }
        match mode_changes(rules, &line.params[1..]) {
            Ok(changes) => {
                self.requests.push_back(Request::Modes { channel: target.to_owned(), changes });
            }
            Err(letter) => self.numeric(rules, 472, &[&letter.to_string()], "is an unknown mode"),
        }
    }

    fn user_mode(&mut self, target: &str, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        if service.find(self.conn, target).is_none() {
            return self.numeric(rules, 401, &[target], "No such nick");
        }
        if !self.nick.as_deref().is_some_and(|nick| nick.eq_ignore_ascii_case(target)) {
            return self.numeric(rules, 502, &[], "Modes of other users cannot be changed");
        }
        let Some(letters) = line.params.get(1) else {
            let reply = self.server_reply(rules, "221").param(&format!("+{}", service.user_modes(self.conn)));
            return self.send(reply);
        };
        let (mut set, mut changes) = (true, Vec::new());
        for letter in letters.chars() {
            match letter {
                '+' | '-' => set = letter == '+',
                _ if rules.user_modes.contains(letter) => {
                    changes.push(ModeChange { set, letter, value: None });
                }
                _ => self.numeric(rules, 501, &[], "Unknown mode"),
            }
        }
        if !changes.is_empty() {
            self.requests.push_back(Request::UserModes { changes });
        }
    }

    /// Whether the client has sent no registration command yet.
    pub(super) fn is_silent(&self) -> bool {
        matches!(&self.stage, Stage::New { wanted: None, user: None, password: None }) && !self.negotiates
    }
}

/// Extracts the client-only tags (`+name`), which are relayed to other clients.
fn client_tags(line: &Line<'_>) -> Tags {
    let tags = line.tags.iter().filter(|(key, _)| key.len() > 1 && key.starts_with('+'));
    let is_key =
        |key: &str| key[1..].bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-./".contains(&byte));
    tags.filter(|(key, _)| is_key(key)).map(|(key, value)| ((*key).to_owned(), value.to_string())).collect()
}

/// Whether `name` is a valid channel name. Does not check its length.
pub(crate) fn is_channel(name: &str) -> bool {
    name.len() > 1 && name.starts_with('#') && !name.contains([' ', ',', '\u{7}', '\0', '\r', '\n'])
}

/// Parses channel mode changes. The error is the first unknown mode letter.
fn mode_changes(rules: &Rules, words: &[&str]) -> Result<Vec<ModeChange>, char> {
    let (mut set, mut changes) = (true, Vec::new());
    let mut values = words.iter().skip(1);
    let [lists, always, when_set, flags] = rules.channel_modes;
    for letter in words.first().copied().unwrap_or_default().chars() {
        let is_member = rules.prefixes.iter().any(|(mode, _)| *mode == letter);
        let has_value = lists.contains(letter)
            || always.contains(letter)
            || is_member
            || (set && when_set.contains(letter));
        match letter {
            '+' | '-' => set = letter == '+',
            _ if has_value || when_set.contains(letter) || flags.contains(letter) => {
                let value = if has_value { values.next().map(|value| (*value).to_owned()) } else { None };
                changes.push(ModeChange { set, letter, value });
            }
            _ => return Err(letter),
        }
    }
    changes.truncate(CHANGES_MAX);
    Ok(changes)
}
