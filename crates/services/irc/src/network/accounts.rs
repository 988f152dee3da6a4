//! The password-protected accounts of the in-memory IRC server.

use std::sync::Arc;

use ovid_agent::sorted::SortedMap;
use ovid_agent::{Conn, Done, Secret, Work};

use super::Network;
use crate::service::{Event, Events, Progress};
use crate::wire::fold;

#[derive(Debug)]
pub(super) struct Account {
    name: Arc<str>,
    hash: String,
    /// The account's read markers: for each conversation, the time up to which the user has read.
    pub(super) read: SortedMap<String, u64>,
}

/// A request that is waiting for a password to be hashed or verified.
#[derive(Debug)]
pub(super) enum Check {
    LogIn { client: Conn, account: String },
    Register { client: Conn, name: String },
}

const ACCOUNTS_MAX: usize = 10_000;
const ACCOUNT_BYTES_MAX: usize = 32;
const PASSWORD_BYTES_MAX: usize = 1024;
const CHECKS_MAX: usize = 64;
const WRONG: &str = "The account or the password is wrong";

impl Network {
    pub(crate) fn take_works(&mut self) -> Vec<(u64, Work)> {
        std::mem::take(&mut self.works)
    }

    fn compute(&mut self, check: Check, work: Work) -> Progress {
        self.tokens += 1;
        self.checks.insert(self.tokens, check);
        self.works.push((self.tokens, work));
        Progress::Later
    }

    pub(super) fn log_in(
        &mut self,
        client: Conn,
        account: &str,
        password: Secret,
        events: &mut Events,
    ) -> Progress {
        let hash = self.accounts.get(&fold(account)).map(|account| account.hash.clone());
        match hash {
            Some(hash) if self.checks.len() < CHECKS_MAX => {
                let check = Check::LogIn { client, account: fold(account) };
                self.compute(check, Work::CheckPassword { password, hash })
            }
            _ => {
                events.reply(Event::NotLoggedIn(WRONG.to_owned()));
                Progress::Done
            }
        }
    }

    pub(super) fn register(
        &mut self,
        client: Conn,
        name: Option<String>,
        password: Secret,
        events: &mut Events,
    ) -> Progress {
        let name = name.unwrap_or_default();
        let is_held_by_other = self.conn_of(&name).is_some_and(|holder| holder != client);
        let why = if !super::super::registration::is_nick(&name) || name.len() > ACCOUNT_BYTES_MAX {
            Some(("BAD_ACCOUNT_NAME", "Invalid account name"))
        } else if self.accounts.contains_key(&fold(&name)) || is_held_by_other {
            Some(("ACCOUNT_EXISTS", "The name is taken"))
        } else if password.0.is_empty() || password.0.len() > PASSWORD_BYTES_MAX {
            Some(("UNACCEPTABLE_PASSWORD", "A password must be 1 to 1024 bytes long"))
        } else if self.accounts.len() >= ACCOUNTS_MAX || self.checks.len() >= CHECKS_MAX {
            Some(("TEMPORARILY_UNAVAILABLE", "Try again later"))
        } else {
            None
        };
        if let Some((code, text)) = why {
            let (about, text) = (vec![name], text.to_owned());
            events.reply(Event::Fail { command: "REGISTER", code, about, text });
            return Progress::Done;
        }
        let work = Work::HashPassword { password, salt: self.rng.bytes(), cost: self.cost };
        self.compute(Check::Register { client, name }, work)
    }

    /// Handles the result of hashing or verifying a password. Returns the client that is waiting for the
    /// result.
    pub(crate) fn computed(&mut self, token: u64, done: Done, events: &mut Events) -> Option<Conn> {
        match (self.checks.remove(&token)?, done) {
            (Check::LogIn { client, account }, Done::Matches(true)) => {
                let name = self.accounts.get(&account).map(|account| Arc::clone(&account.name));
                if let Some(name) = name {
                    self.logged_in(client, &name, events);
                }
                Some(client)
            }
            (Check::Register { client, name }, Done::Hash(hash)) => {
                // Another client may have registered the name in the meantime.
                if self.accounts.contains_key(&fold(&name)) {
                    let (about, text) = (vec![name], "The name is taken".to_owned());
                    events.reply(Event::Fail { command: "REGISTER", code: "ACCOUNT_EXISTS", about, text });
                    return Some(client);
                }
                let account: Arc<str> = name.as_str().into();
                let read = SortedMap::new();
                self.accounts.insert(fold(&name), Account { name: Arc::clone(&account), hash, read });
                events.reply(Event::Registered { account: Arc::clone(&account) });
                self.logged_in(client, &account, events);
                Some(client)
            }
            (Check::LogIn { client, .. }, _) => {
                events.reply(Event::NotLoggedIn(WRONG.to_owned()));
                Some(client)
            }
            (Check::Register { client, name }, _) => {
                let (about, text) = (vec![name], "Try again later".to_owned());
                events.reply(Event::Fail {
                    command: "REGISTER",
                    code: "TEMPORARILY_UNAVAILABLE",
                    about,
                    text,
                });
                Some(client)
            }
        }
    }

    fn logged_in(&mut self, client: Conn, account: &Arc<str>, events: &mut Events) {
        self.logged_in.insert(client, Arc::clone(account));
        let who = self.change(client, |person| person.account = Some(Arc::clone(account)));
        let source = who.as_ref().map_or_else(|| "*".to_owned(), |who| who.source());
        events.reply(Event::LoggedIn { account: Arc::clone(account), source });
        if let Some(who) = who {
            let mut others = self.neighbours(client);
            others.remove(&client);
            events.send(others, Event::Account(who));
        }
    }

    /// The read markers of a client's user. They are stored in the account if the user is logged in.
    pub(super) fn marks(&self, client: Conn) -> Option<&SortedMap<String, u64>> {
        let account = self.logged_in.get(&client).and_then(|name| self.accounts.get(&fold(name)));
        account.map(|account| &account.read).or_else(|| self.users.get(&client).map(|user| &user.read))
    }

    pub(super) fn read(&mut self, client: Conn, target: &str, upto_ms: u64, events: &mut Events) {
        let account = self.logged_in.get(&client).and_then(|name| self.accounts.get_mut(&fold(name)));
        let marks = match account {
            Some(account) => &mut account.read,
            None => match self.users.get_mut(&client) {
                Some(user) => &mut user.read,
                None => return,
            },
        };
        if marks.len() >= MARKS_MAX && !marks.contains_key(&fold(target)) {
            marks.pop_first();
        }
        let mark = marks.entry(fold(target)).or_default();
        *mark = upto_ms.max(*mark);
        events.reply(Event::Read { target: target.into(), upto_ms: Some(*mark) });
    }
}

const MARKS_MAX: usize = 1000;
