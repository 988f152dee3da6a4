//! Formats the events of the chat [`Service`] as IRC lines.

use std::sync::Arc;

use super::caps::Cap;
use super::client::{Client, Sasl};
use super::service::{Event, Kind, Moment, Person, Rules, Said, Service, Stamp};
use crate::wire::{Reply, time_of};

impl Client {
    /// Sends an event to this client. `answers` says whether the event is the reply to the client's current
    /// command.
    pub(super) fn event(&mut self, at: Moment, event: &Event, answers: bool, service: &dyn Service) {
        if !self.understands(event) {
            return;
        }
        let rules = service.rules();
        let now = Stamp { id: None, time_ms: at.unix_ms };
        match event {
            Event::Said(said) => self.said(said, answers, rules),
            Event::Joined { who, channel, stamp } => self.joined(who, channel, stamp, service),
            Event::Parted { who, channel, why, stamp } => {
                let reply = line_of(who, "PART").param(channel);
                let reply = why.as_deref().map_or(reply.clone(), |why| reply.text(why));
                self.send_stamped(reply, stamp, who);
            }
            Event::Quit { who, why } => self.send_stamped(line_of(who, "QUIT").text(why), &now, who),
            Event::Kicked { by, nick, channel, why } => {
                self.send_stamped(line_of(by, "KICK").param(channel).param(nick).text(why), &now, by);
            }
            Event::Nick { who, nick } => {
                self.send_stamped(line_of(who, "NICK").param(nick), &now, who);
                if self.is(&who.nick) {
                    self.nick = Some(Arc::clone(nick));
                }
            }
            Event::Topic { by, channel, text, stamp } => {
                self.send_stamped(line_of(by, "TOPIC").param(channel).text(text), stamp, by);
            }
            Event::Modes { by, target, changes } => {
                let head = line_of(by, "MODE").param(target);
                let reply = changes.iter().fold(head, |reply, word| reply.param(word));
                self.send_stamped(reply, &now, by);
            }
            Event::Invited { by, nick, channel } => {
                if self.is(nick) || self.caps.has(Cap::InviteNotify) {
                    self.send_stamped(line_of(by, "INVITE").param(nick).param(channel), &now, by);
                }
            }
            Event::Away(who) => {
                let reply = line_of(who, "AWAY");
                let reply = who.away.as_deref().map_or(reply.clone(), |why| reply.text(why));
                self.send_stamped(reply, &now, who);
            }
            Event::Account(who) => {
                let account = who.account.as_deref().unwrap_or("*");
                self.send_stamped(line_of(who, "ACCOUNT").param(account), &now, who);
            }
            Event::Realname(who) => {
                self.send_stamped(line_of(who, "SETNAME").text(&who.realname), &now, who);
            }
            Event::Redacted { by, target, id, why } => {
                let reply = line_of(by, "REDACT").param(target).param(id);
                let reply = why.as_deref().map_or(reply.clone(), |why| reply.text(why));
                self.send_stamped(reply, &now, by);
            }
            Event::Presence { who, online } => {
                self.presence(rules, who, *online);
            }
            Event::History { target, items } => self.history(target, items, rules),
            Event::Targets(targets) => self.targets(rules, targets),
            Event::Channels { conditions } => self.list(at, conditions, service),
            Event::Read { target, upto_ms } => self.show_read(rules, target, *upto_ms),
            event => self.own_event(event, service),
        }
    }

    /// Handles the events that concern only this client.
    fn own_event(&mut self, event: &Event, service: &dyn Service) {
        let rules = service.rules();
        match event {
            Event::Entered(person) => self.welcome(person, service),
            Event::Rejected(why) => {
                self.numeric(rules, 464, &[], why);
                self.close(why);
            }
            Event::LoggedIn { account, source } => {
                self.account = Some(Arc::clone(account));
                let text = format!("You are now logged in as {account}");
                self.numeric(rules, 900, &[source, account], &text);
                if std::mem::take(&mut self.sasl) == Sasl::Checking {
                    self.numeric(rules, 903, &[], "SASL authentication successful");
                }
            }
            Event::NotLoggedIn(why) => {
                self.sasl = Sasl::Idle;
                self.numeric(rules, 904, &[], why);
            }
            Event::Registered { account } => {
                let reply = Reply::new(&rules.server, "REGISTER").param("SUCCESS").param(account);
                self.send(reply.text("The account is registered"));
            }
            Event::Numeric { code, about, text } if !self.is_quiet => {
                let head = self.server_reply(rules, &format!("{code:03}"));
                let reply = about.iter().fold(head, |reply, word| reply.param(word));
                self.send(if text.is_empty() { reply } else { reply.text(text) });
            }
            Event::Fail { command, code, about, text } => {
                let about: Vec<&str> = about.iter().map(String::as_str).collect();
                self.fail(rules, command, code, &about, text);
            }
            Event::Remark(text) => {
                let reply = self.server_reply(rules, "NOTICE").text(text);
                self.send(reply);
            }
            Event::Closing(why) => self.close(why),
            _ => {}
        }
    }

    fn send_stamped(&mut self, mut reply: Reply, stamp: &Stamp, by: &Person) {
        self.stamp(&mut reply, stamp, by.account.as_deref());
        self.send(reply);
    }

    fn said(&mut self, said: &Said, answers: bool, rules: &Rules) {
        // Without `echo-message`, a client receives neither its own messages nor the private messages that
        // its user sent from another client.
        let is_to_other = self.is(&said.from.nick) && !said.to.starts_with('#') && !self.is(&said.to);
        if (answers || is_to_other) && !self.caps.has(Cap::EchoMessage) {
            return;
        }
        let lines = self.message(said);
        if rules.confirms && !lines.is_empty() && !answers {
            self.expects(said);
        }
        for line in lines {
            self.send(line);
        }
    }

    fn joined(&mut self, who: &Arc<Person>, channel: &Arc<str>, stamp: &Stamp, service: &dyn Service) {
        let mut reply = line_of(who, "JOIN").param(channel);
        if self.caps.has(Cap::ExtendedJoin) {
            reply = reply.param(who.account.as_deref().unwrap_or("*")).text(&who.realname);
        }
        self.send_stamped(reply, stamp, who);
        if self.is(&who.nick) {
            self.greet_in_channel(channel, service);
        } else if who.away.is_some() && self.caps.has(Cap::AwayNotify) {
            let reply = line_of(who, "AWAY").text(who.away.as_deref().unwrap_or_default());
            self.send_stamped(reply, stamp, who);
        }
    }

    /// Sends a `CHATHISTORY` result, as a batch if the client supports batches.
    fn history(&mut self, target: &str, items: &[Event], rules: &Rules) {
        let (items, has_more) = self.page.take().map_or((items, true), |page| page.select(items));
        let batch = self.caps.has(Cap::Batch).then(|| self.batch());
        if let Some(batch) = &batch {
            let mut begin = Reply::new(&rules.server, "BATCH").param(&format!("+{batch}"));
            if !has_more && self.caps.has(Cap::ChatHistory) {
                begin.put_tag("draft/chathistory-end", "");
            }
            self.send(begin.param("chathistory").param(target));
        }
        for item in items {
            let lines = match item {
                Event::Said(said) if said.kind != Kind::Tags || self.caps.has(Cap::EventPlayback) => {
                    self.message(said)
                }
                Event::Topic { by, channel, text, stamp } => {
                    let mut reply = line_of(by, "TOPIC").param(channel).text(text);
                    self.stamp(&mut reply, stamp, by.account.as_deref());
                    vec![reply]
                }
                _ => Vec::new(),
            };
            for mut line in lines {
                if let Some(batch) = &batch {
                    line.put_tag("batch", batch);
                }
                self.send(line);
            }
        }
        if let Some(batch) = &batch {
            self.send(Reply::new(&rules.server, "BATCH").param(&format!("-{batch}")));
        }
    }

    fn targets(&mut self, rules: &Rules, targets: &[(Arc<str>, u64)]) {
        let batch = self.batch();
        let begin = Reply::new(&rules.server, "BATCH").param(&format!("+{batch}"));
        self.send(begin.param("draft/chathistory-targets"));
        for (target, last_ms) in targets {
            let mut line = Reply::new(&rules.server, "CHATHISTORY").param("TARGETS").param(target);
            line = line.param(&time_of(*last_ms));
            line.put_tag("batch", &batch);
            self.send(line);
        }
        self.send(Reply::new(&rules.server, "BATCH").param(&format!("-{batch}")));
    }
}

/// Builds the beginning of a line whose source is a user.
fn line_of(who: &Person, command: &str) -> Reply {
    Reply::new(&who.source(), command)
}
