//! Connection registration: `NICK`, `USER`, `PASS`, `AUTHENTICATE` (SASL), `REGISTER` and the welcome
//! replies.

use std::fmt::Write as _;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ovid_agent::Secret;

use super::client::{Client, Sasl, Stage};
use super::limits::{CHANGES_MAX, HISTORY_MAX, MONITORED_MAX, REALNAME_BYTES_MAX, USERNAME_BYTES_MAX};
use super::request::Request;
use super::service::{Entry, Person, Rules, Service};
use crate::wire::{Line, beginning};

/// The maximum size of one Base64-encoded SASL chunk. `SASL_BYTES_MAX` limits all chunks together.
const SASL_PART_BYTES: usize = 400;
const SASL_BYTES_MAX: usize = 4096;

impl Client {
    pub(super) fn nick_command(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        let wanted = line.params.first().copied().unwrap_or_default();
        if wanted.is_empty() {
            return self.numeric(rules, 431, &[], "No nickname given");
        }
        if !is_nick(wanted) || wanted.len() > rules.nick_bytes_max {
            return self.numeric(rules, 432, &[wanted], "Erroneous nickname");
        }
        if let Stage::New { wanted: nick, .. } = &mut self.stage {
            *nick = Some(wanted.to_owned());
        } else if !self.is(wanted) {
            self.requests.push_back(Request::Nick(wanted.to_owned()));
        }
    }

    pub(super) fn user_command(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        let (Some(username), Some(realname)) = (line.params.first(), line.params.get(3)) else {
            return self.needs_more(rules, "USER");
        };
        if realname.is_empty() {
            return self.needs_more(rules, "USER");
        }
        let username: String =
            username.chars().filter(|letter| is_host_letter(*letter)).take(USERNAME_BYTES_MAX).collect();
        let username = if username.is_empty() { "user".to_owned() } else { username };
        match &mut self.stage {
            Stage::New { user, .. } => {
                *user = Some((username, beginning(realname, REALNAME_BYTES_MAX).to_owned()));
            }
            Stage::Entered => self.numeric(rules, 462, &[], "You may not reregister"),
        }
    }

    pub(super) fn pass_command(&mut self, line: &Line<'_>, service: &dyn Service) {
        match (line.params.first(), &mut self.stage) {
            (None, _) => self.needs_more(service.rules(), "PASS"),
            (Some(word), Stage::New { password, .. }) => *password = Some(secret(word)),
            (Some(_), Stage::Entered) => self.numeric(service.rules(), 462, &[], "You may not reregister"),
        }
    }

    /// Asks the service to register the connection, once the client has sent `NICK` and `USER` and has
    /// finished capability negotiation.
    pub(super) fn try_to_register(&mut self, rules: &Rules) {
        let Stage::New { wanted, user, password } = &mut self.stage else { return };
        if self.negotiates || self.waits || !self.requests.is_empty() {
            return;
        }
        let (Some(nick), Some((username, realname))) = (wanted.as_ref(), user.as_ref()) else { return };
        let entry = Entry {
            nick: nick.clone(),
            username: username.clone(),
            realname: realname.clone(),
            host: self.peer.ip().to_canonical().to_string(),
            password: password.clone(),
        };
        // Clear the requested nickname, so that after a rejection the client has to send a new one.
        *wanted = None;
        if std::mem::take(&mut self.sasl) != Sasl::Idle {
            self.numeric(rules, 906, &[], "SASL authentication aborted");
        }
        self.requests.push_back(Request::Enter(Box::new(entry)));
    }

    pub(super) fn authenticate(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        let Some(&part) = line.params.first() else { return self.needs_more(rules, "AUTHENTICATE") };
        if (self.entered() || self.account.is_some()) && !rules.changes_account {
            return self.numeric(rules, 907, &[], "You have already authenticated using SASL");
        }
        let Sasl::Reading(read) = &mut self.sasl else {
            if part.eq_ignore_ascii_case("PLAIN") {
                self.sasl = Sasl::Reading(String::new());
                return self.send(crate::wire::Reply::new("", "AUTHENTICATE").param("+"));
            }
            self.numeric(rules, 908, &["PLAIN"], "are available SASL mechanisms");
            return self.numeric(rules, 904, &[], "SASL authentication failed");
        };
        if part == "*" {
            self.sasl = Sasl::Idle;
            return self.numeric(rules, 906, &[], "SASL authentication aborted");
        }
        if part.len() > SASL_PART_BYTES {
            self.sasl = Sasl::Idle;
            return self.numeric(rules, 905, &[], "SASL message too long");
        }
        if part != "+" {
            read.push_str(part);
        }
        if part.len() == SASL_PART_BYTES && read.len() <= SASL_BYTES_MAX {
            return;
        }
        let credentials = plain(read);
        self.sasl = Sasl::Idle;
        match credentials {
            Some((account, password)) => {
                self.sasl = Sasl::Checking;
                self.requests.push_back(Request::LogIn { account, password });
            }
            None => self.numeric(rules, 904, &[], "SASL authentication failed"),
        }
    }

    /// `REGISTER <account> <email> <password>` creates an account.
    pub(super) fn register(&mut self, line: &Line<'_>, service: &dyn Service) {
        let [account, email, password] = line.params[..] else {
            let text = "Expected an account or *, an e-mail address or *, and a password";
            return self.fail(service.rules(), "REGISTER", "NEED_MORE_PARAMS", &[], text);
        };
        let given = |word: &str| Some(word.to_owned()).filter(|word| word != "*");
        let nick = match &self.stage {
            Stage::New { wanted, .. } => wanted.clone(),
            Stage::Entered => self.nick.as_deref().map(str::to_owned),
        };
        if account == "*" && nick.is_none() {
            let text = "Send a nickname first, or name the account";
            return self.fail(service.rules(), "REGISTER", "INVALID_USERNAME", &["*"], text);
        }
        self.requests.push_back(Request::Register {
            account: given(account),
            nick,
            email: given(email),
            password: secret(password),
        });
    }

    /// Completes the registration and sends the welcome replies.
    pub(super) fn welcome(&mut self, person: &Arc<Person>, service: &dyn Service) {
        let rules = service.rules();
        self.stage = Stage::Entered;
        self.nick = Some(Arc::clone(&person.nick));
        self.account.clone_from(&person.account);
        let Rules { server, network, .. } = rules;
        self.numeric(rules, 1, &[], &format!("Welcome to {network}, {}", person.source()));
        let version = concat!("ovid-", env!("CARGO_PKG_VERSION"));
        self.numeric(rules, 2, &[], &format!("Your host is {server}, running version {version}"));
        self.numeric(rules, 3, &[], "This server was created by ovid, and speaks IRCv3");
        let [lists, always, when_set, flags] = rules.channel_modes;
        let members: String = rules.prefixes.iter().map(|(mode, _)| *mode).collect();
        let with_value = format!("{lists}{always}{when_set}{members}");
        let info = [&**server, version, or_none(rules.user_modes), &format!("{flags}{with_value}")];
        let mut reply = self.server_reply(rules, "004");
        for word in info {
            reply = reply.param(word);
        }
        self.send(reply.param(or_none(&with_value)));
        for words in supported(rules).chunks(ISUPPORT_WORDS_MAX) {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            self.numeric(rules, 5, &words, "are supported by this server");
        }
        self.show_motd(rules);
    }

    pub(super) fn show_motd(&mut self, rules: &Rules) {
        if rules.greeting.is_empty() {
            return self.numeric(rules, 422, &[], "There is no message of the day");
        }
        self.numeric(rules, 375, &[], &format!("- {} -", rules.server));
        for line in &rules.greeting {
            self.numeric(rules, 372, &[], &format!("- {line}"));
        }
        self.numeric(rules, 376, &[], "End of the message of the day");
    }
}

/// The `RPL_ISUPPORT` tokens.
fn supported(rules: &Rules) -> Vec<String> {
    let (modes, prefixes): (String, String) = rules.prefixes.iter().copied().unzip();
    let mut words = vec![
        format!("NETWORK={}", rules.network.replace([' ', '='], "_")),
        "CASEMAPPING=ascii".to_owned(),
        "CHANTYPES=#".to_owned(),
        format!("CHANMODES={}", rules.channel_modes.join(",")),
        format!("PREFIX=({modes}){prefixes}"),
        format!("NICKLEN={}", rules.nick_bytes_max),
        format!("CHANNELLEN={}", rules.channel_bytes_max),
        format!("USERLEN={USERNAME_BYTES_MAX}"),
        "UTF8ONLY".to_owned(),
        "WHOX".to_owned(),
        format!("MONITOR={MONITORED_MAX}"),
        "ELIST=CMNTU".to_owned(),
        "SAFELIST".to_owned(),
        format!("MODES={CHANGES_MAX}"),
    ];
    if !rules.without.contains(&super::Cap::ChatHistory) {
        words.push(format!("CHATHISTORY={HISTORY_MAX}"));
        words.push("MSGREFTYPES=msgid,timestamp".to_owned());
    }
    let mut targets = String::from("TARGMAX=");
    for (command, most) in
        [("JOIN", ""), ("PART", ""), ("KICK", ""), ("NAMES", ""), ("PRIVMSG", "4"), ("NOTICE", "4")]
    {
        let _ = write!(targets, "{command}:{most},");
    }
    words.push(targets.trim_end_matches(',').to_owned());
    words.extend(rules.supports.iter().cloned());
    words
}

fn or_none(modes: &str) -> &str {
    if modes.is_empty() { "-" } else { modes }
}

/// Parses the account and password from a SASL `PLAIN` message (RFC 4616).
fn plain(message: &str) -> Option<(String, Secret)> {
    let message = String::from_utf8(BASE64_STANDARD.decode(message).ok()?).ok()?;
    let (acts_as, rest) = message.split_once('\0')?;
    let (account, password) = rest.split_once('\0')?;
    let is_valid = !account.is_empty() && !password.is_empty() && !password.contains('\0');
    // Authorizing as a different user is not supported.
    let is_same = acts_as.is_empty() || acts_as == account;
    (is_valid && is_same).then(|| (account.to_owned(), secret(password)))
}

fn secret(password: &str) -> Secret {
    Secret(Bytes::copy_from_slice(password.as_bytes()))
}

/// Whether `word` is a valid nickname (RFC 2812, section 2.3.1). Does not check its length.
pub fn is_nick(word: &str) -> bool {
    let is_letter = |byte: u8| byte.is_ascii_alphabetic() || b"[]\\`_^{|}".contains(&byte);
    word.bytes().next().is_some_and(is_letter)
        && word.bytes().all(|byte| is_letter(byte) || byte.is_ascii_digit() || byte == b'-')
}

fn is_host_letter(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || matches!(letter, '.' | '_' | '-')
}

/// The maximum number of tokens per `RPL_ISUPPORT` line. A line has at most 15 parameters, two of which are
/// the nickname and the trailing text.
const ISUPPORT_WORDS_MAX: usize = 13;
