//! IRCv3 capability negotiation: the `CAP` command.

use super::caps::{Cap, NAMES};
use super::client::Client;
use super::service::{Rules, Service};
use crate::wire::Line;

impl Client {
    pub(super) fn cap(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        let wanted = line.params.get(1).copied().unwrap_or_default();
        let subcommand = line.params.first().copied().unwrap_or_default().to_ascii_uppercase();
        match subcommand.as_str() {
            "LS" => {
                let is_302 = wanted.parse::<u32>().is_ok_and(|version| version >= 302);
                if is_302 {
                    self.caps.set(Cap::CapNotify, true);
                }
                self.negotiates |= !self.entered();
                let words = offered(rules).map(|(cap, name)| match cap {
                    Cap::Sasl if is_302 => format!("{name}=PLAIN"),
                    Cap::AccountRegistration if is_302 => {
                        format!("{name}=before-connect,custom-account-name")
                    }
                    _ => name.to_owned(),
                });
                let words: Vec<String> = words.collect();
                self.answer_cap(rules, "LS", &words.join(" "));
            }
            "LIST" => {
                let words = NAMES.iter().filter(|(cap, _)| self.caps.has(*cap)).map(|(_, name)| *name);
                let words: Vec<&str> = words.collect();
                self.answer_cap(rules, "LIST", &words.join(" "));
            }
            "REQ" => {
                self.negotiates |= !self.entered();
                // The request is all or nothing. The IRCv3 specification says: "The capability identifier set
                // must be accepted as a whole".
                let changes = wanted.split_ascii_whitespace().map(|word| {
                    let (name, on) = word.strip_prefix('-').map_or((word, true), |name| (name, false));
                    offered(rules).find(|(_, known)| *known == name).map(|(cap, _)| (cap, on))
                });
                match changes.collect::<Option<Vec<_>>>() {
                    Some(changes) => {
                        for (cap, on) in changes {
                            self.caps.set(cap, on);
                        }
                        self.answer_cap(rules, "ACK", wanted);
                    }
                    None => self.answer_cap(rules, "NAK", wanted),
                }
            }
            "END" => self.negotiates = false,
            _ => {
                let shown = line.params.first().copied().unwrap_or("*");
                self.numeric(rules, 410, &[shown], "Invalid CAP command");
            }
        }
    }

    fn answer_cap(&mut self, rules: &Rules, subcommand: &str, words: &str) {
        let reply = self.server_reply(rules, "CAP").param(subcommand).text(words);
        self.send(reply);
    }
}

/// The capabilities that a service offers, with their names.
fn offered(rules: &Rules) -> impl Iterator<Item = (Cap, &'static str)> {
    NAMES.into_iter().filter(|(cap, _)| !rules.without.contains(cap))
}
