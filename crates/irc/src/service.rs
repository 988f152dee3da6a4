//! What stands behind the interface: who the users and channels are, and what may be done. See [`Service`].

use std::net::SocketAddr;
use std::sync::Arc;

use ovid_agent::time::Time;
use ovid_agent::{Conn, Secret};

use super::caps::Cap;

/// The time of an input.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub now: Time,
    /// In milliseconds since 1970 (UTC).
    pub unix_ms: u64,
}

/// A service with users, channels and messages.
///
/// The interface asks it in two ways. Questions are answered at once. A [`Request`] may take a while: its results are
/// [`Event`]s, and the client's next commands wait until it is done.
pub trait Service {
    /// What is the same for all clients.
    fn rules(&self) -> &Rules;

    /// The user with this nickname, if the client may know about it.
    fn find(&self, client: Conn, nick: &str) -> Option<Arc<Person>>;

    /// The users that a search with masks may find.
    fn people(&self, client: Conn) -> Vec<Arc<Person>>;

    /// The channel with this name, if the client may know about it.
    fn channel(&self, client: Conn, name: &str) -> Option<Channel>;

    /// Who is in a channel, if the client may know that.
    fn members(&self, client: Conn, channel: &str) -> Vec<Member>;

    /// The channels that are listed for the client.
    fn channels(&self, client: Conn) -> Vec<Channel>;

    /// Whether this word, which is the name of no channel, lets the client join one.
    fn is_invitation(&self, _word: &str) -> bool {
        false
    }

    /// Whether the channels have to be looked for by [`Request::Channels`] before they are listed.
    fn looks_for_channels(&self) -> bool {
        false
    }

    /// Whether the service answers [`Request::Search`]. Otherwise a search reads the histories.
    fn has_index(&self) -> bool {
        false
    }

    /// The channels in which a user is, as far as the client may know, each with the user's prefixes there.
    fn channels_of(&self, client: Conn, person: &Person) -> Vec<(String, Arc<str>)>;

    /// The modes that the client's user has set.
    fn user_modes(&self, _client: Conn) -> String {
        String::new()
    }

    /// The channels to which the client's user is invited.
    fn invitations(&self, _client: Conn) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Users who have left, the last one first.
    fn former(&self, _nick: &str) -> Vec<Arc<Person>> {
        Vec::new()
    }

    /// How far the client's user has read in a conversation, as a time.
    fn read_upto(&self, _client: Conn, _target: &str) -> Option<u64> {
        None
    }

    /// What somebody says to enter by a page or by HTTP.
    fn admission(&self) -> Admission {
        Admission::default()
    }

    /// The longest text of a message that is written on a page or by HTTP, in bytes. It may have several lines.
    fn text_bytes_max(&self) -> usize {
        if self.rules().any_length { 64 * 1024 } else { 400 }
    }

    /// How many messages of a conversation the client's user has not read, if the service counts them.
    fn unread(&self, _client: Conn, _target: &str) -> Option<u64> {
        None
    }

    /// Somebody begins to use a page or HTTP, and gets this number. An error is the reason why not.
    fn opened(&mut self, _at: Moment, _client: Conn, _peer: SocketAddr) -> Result<(), String> {
        Ok(())
    }

    /// Carries out a request. After [`Progress::Later`] the host passes the results to
    /// [`Irc::finish`](super::Irc::finish).
    fn request(&mut self, at: Moment, client: Conn, request: Request, events: &mut Events) -> Progress;

    /// A client has left, or its connection is closed.
    fn left(&mut self, at: Moment, client: Conn, why: &str, events: &mut Events);
}

/// Whether a request is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Done,
    Later,
}

/// What somebody says to enter by a page or by HTTP.
#[derive(Clone, Debug, Default)]
pub struct Admission {
    /// The nickname that everyone gets, if nobody can choose one.
    pub nick: Option<Arc<str>>,
    pub accounts: Accounts,
    /// Whether the server has a password of its own.
    pub password: bool,
}

/// Whether users log in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Accounts {
    #[default]
    None,
    Optional,
    Required,
}

/// What a service offers, and its limits.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "a service answers each of these questions by itself")]
pub struct Rules {
    /// The server's name, which has a dot.
    pub server: Arc<str>,
    pub network: Arc<str>,
    /// Lines that each client gets at first.
    pub greeting: Vec<String>,
    /// Modes of channels in four groups, as `CHANMODES` has them: lists, always with a value, with a value when set,
    /// without one.
    pub channel_modes: [&'static str; 4],
    /// The modes of members and their prefixes, the highest first.
    pub prefixes: &'static [(char, char)],
    pub user_modes: &'static str,
    /// Further words for `RPL_ISUPPORT`.
    pub supports: Vec<String>,
    pub nick_bytes_max: usize,
    pub channel_bytes_max: usize,
    /// Capabilities that this service does not have.
    pub without: &'static [Cap],
    /// Whether texts of any length are accepted. Otherwise a text has to fit into one line of its receivers.
    pub any_length: bool,
    /// Whether the service wants to know what has arrived ([`Request::Arrived`]).
    pub confirms: bool,
    /// Whether pages of any site may connect. They should not if a client needs no password: a page could then speak
    /// for whoever looks at it.
    pub any_page: bool,
    /// Whether users can log in again, as someone else.
    pub changes_account: bool,
}

/// A user, as others see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Person {
    pub nick: Arc<str>,
    pub username: Arc<str>,
    pub host: Arc<str>,
    pub realname: Arc<str>,
    pub account: Option<Arc<str>>,
    /// Why the user is away, if so.
    pub away: Option<Arc<str>>,
    pub is_bot: bool,
    /// Whether the user is connected, as far as the client may know.
    pub is_online: bool,
    /// Since when the user is connected, in milliseconds since 1970 (UTC); 0 if that is not known.
    pub since_ms: u64,
    /// When the user has written last.
    pub active_ms: u64,
}

impl Person {
    /// `nick!user@host`.
    pub fn source(&self) -> String {
        format!("{}!{}@{}", self.nick, self.username, self.host)
    }
}

#[derive(Clone, Debug)]
pub struct Channel {
    pub name: Arc<str>,
    pub topic: Option<Topic>,
    /// The modes that are set, such as `+ntl`, and their values.
    pub modes: Vec<String>,
    pub created_ms: u64,
    pub members: usize,
    pub is_secret: bool,
    /// Whether the client's user is in it.
    pub joined: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub text: Arc<str>,
    /// Who has set it.
    pub by: Arc<str>,
    pub at_ms: u64,
}

#[derive(Clone, Debug)]
pub struct Member {
    pub person: Arc<Person>,
    /// Such as `@+`, the highest first.
    pub prefixes: String,
}

/// What a client wants done.
#[derive(Clone, Debug)]
pub enum Request {
    /// Check a password. The result is [`Event::LoggedIn`] or [`Event::NotLoggedIn`].
    LogIn {
        account: String,
        password: Secret,
    },
    /// Make an account. The result is [`Event::Registered`] or [`Event::Fail`].
    Register {
        account: Option<String>,
        nick: Option<String>,
        email: Option<String>,
        password: Secret,
    },
    /// The client has said who it is. The result is [`Event::Entered`], [`Event::Rejected`], or an error about the
    /// nickname, after which the client may choose another one.
    Enter(Box<Entry>),
    Nick(String),
    Join {
        channel: String,
        key: Option<String>,
    },
    Part {
        channel: String,
        why: Option<String>,
    },
    Say {
        to: String,
        kind: Kind,
        text: String,
        tags: Tags,
    },
    Topic {
        channel: String,
        text: String,
    },
    Modes {
        channel: String,
        changes: Vec<ModeChange>,
    },
    UserModes {
        changes: Vec<ModeChange>,
    },
    Kick {
        channel: String,
        nick: String,
        why: Option<String>,
    },
    Invite {
        nick: String,
        channel: String,
    },
    Away(Option<String>),
    Realname(String),
    /// The result is [`Event::History`] or [`Event::Fail`].
    History(HistoryRequest),
    /// Find messages with all these words, in one conversation or in all. The result is [`Event::Found`] or [`Event::Fail`].
    Search {
        words: String,
        only: Option<String>,
        limit: usize,
    },
    /// Which conversations had their last message between these times. The result is [`Event::Targets`].
    Targets {
        after_ms: u64,
        before_ms: u64,
        limit: usize,
    },
    /// The user has read up to this time.
    Read {
        target: String,
        upto_ms: u64,
    },
    /// Remove a message.
    Redact {
        target: String,
        id: String,
        why: Option<String>,
    },
    /// Look for channels. The result is [`Event::Channels`] with the same conditions, when [`Service::channels`] has them.
    Channels {
        conditions: Vec<String>,
    },
    /// These messages have arrived at the client, and all before them in the same conversation.
    Arrived {
        ids: Vec<Arc<str>>,
    },
}

/// How a client introduces itself.
#[derive(Clone, Debug)]
pub struct Entry {
    pub nick: String,
    pub username: String,
    pub realname: String,
    /// The address from which it comes.
    pub host: String,
    /// What it has sent by `PASS`.
    pub password: Option<Secret>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Message,
    Notice,
    /// Only tags, without a text.
    Tags,
    /// "ann waves": a message about what its sender does.
    Action,
}

/// Tags that clients send to each other.
pub type Tags = Vec<(String, String)>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModeChange {
    pub set: bool,
    pub letter: char,
    pub value: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryRequest {
    pub target: String,
    pub part: Part,
    pub limit: usize,
    /// Whether other events than messages are wanted.
    pub events: bool,
}

/// A part of a history. The places themselves do not belong to it, except for `Around`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The last ones, and only those behind a place if there is one.
    Latest(Option<Place>),
    Before(Place),
    After(Place),
    Around(Place),
    /// From the first place in the direction of the second one.
    Between(Place, Place),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    Id(String),
    Time(u64),
}

/// Something that clients are notified of. The interface leaves out what a client does not understand.
#[derive(Clone, Debug)]
pub enum Event {
    Entered(Arc<Person>),
    /// The client cannot enter, and its connection is closed.
    Rejected(String),
    LoggedIn {
        account: Arc<str>,
        source: String,
    },
    NotLoggedIn(String),
    Registered {
        account: Arc<str>,
    },
    Said(Arc<Said>),
    Joined {
        who: Arc<Person>,
        channel: Arc<str>,
        stamp: Stamp,
    },
    Parted {
        who: Arc<Person>,
        channel: Arc<str>,
        why: Option<Arc<str>>,
        stamp: Stamp,
    },
    Quit {
        who: Arc<Person>,
        why: Arc<str>,
    },
    Kicked {
        by: Arc<Person>,
        nick: Arc<str>,
        channel: Arc<str>,
        why: Arc<str>,
    },
    /// A user has another nickname from now on.
    Nick {
        who: Arc<Person>,
        nick: Arc<str>,
    },
    Topic {
        by: Arc<Person>,
        channel: Arc<str>,
        text: Arc<str>,
        stamp: Stamp,
    },
    /// Modes of a channel or user have changed: the letters and their values.
    Modes {
        by: Arc<Person>,
        target: Arc<str>,
        changes: Vec<String>,
    },
    Invited {
        by: Arc<Person>,
        nick: Arc<str>,
        channel: Arc<str>,
    },
    /// A user is away, or back.
    Away(Arc<Person>),
    Account(Arc<Person>),
    /// A user has another real name.
    Realname(Arc<Person>),
    /// A user has come or left, for those who watch the nickname.
    Presence {
        who: Arc<Person>,
        online: bool,
    },
    History {
        target: String,
        items: Vec<Event>,
    },
    /// The messages that a search has found, the newest one first.
    Found {
        items: Vec<Event>,
        is_complete: bool,
    },
    Targets(Vec<(Arc<str>, u64)>),
    /// The channels can be listed that meet these conditions.
    Channels {
        conditions: Vec<String>,
    },
    Read {
        target: Arc<str>,
        upto_ms: Option<u64>,
    },
    Redacted {
        by: Arc<Person>,
        target: Arc<str>,
        id: String,
        why: Option<String>,
    },
    /// An answer or error with a number.
    Numeric {
        code: u16,
        about: Vec<String>,
        text: String,
    },
    /// An error without a number, as IRCv3's standard replies have them.
    Fail {
        command: &'static str,
        code: &'static str,
        about: Vec<String>,
        text: String,
    },
    /// A remark of the server.
    Remark(String),
    /// The connection is closed.
    Closing(String),
}

/// When something has happened, and under which id it can be found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    pub id: Option<Arc<str>>,
    pub time_ms: u64,
}

/// A message.
#[derive(Clone, Debug)]
pub struct Said {
    pub from: Arc<Person>,
    /// A channel or a nickname.
    pub to: Arc<str>,
    pub kind: Kind,
    /// It may have several lines.
    pub text: String,
    pub tags: Tags,
    pub stamp: Stamp,
}

/// Events and their receivers, in order.
#[derive(Debug, Default)]
pub struct Events(pub(crate) Vec<(Receivers, Event)>);

#[derive(Debug)]
pub(crate) enum Receivers {
    /// The client whose request this answers.
    Asker,
    Some(Vec<Conn>),
}

impl Events {
    /// Answers the client whose request is carried out. Its own messages come back to it in this way, if it wants that.
    pub fn reply(&mut self, event: Event) {
        self.0.push((Receivers::Asker, event));
    }

    /// Answers that client by a number.
    pub fn numeric(&mut self, code: u16, about: &[&str], text: &str) {
        let about = about.iter().map(|word| (*word).to_owned()).collect();
        self.reply(Event::Numeric { code, about, text: text.to_owned() });
    }

    /// Notifies clients, perhaps the one that asks among them.
    pub fn send(&mut self, to: impl IntoIterator<Item = Conn>, event: Event) {
        self.0.push((Receivers::Some(to.into_iter().collect()), event));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Clients that use a page or HTTP have numbers from here on. Hosts give smaller ones to connections.
pub const WEB_CLIENTS_FROM: Conn = Conn(1 << 63);

/// What this interface passes on to [`WebChat`](crate::web_chat::WebChat), since it concerns clients of that.
#[derive(Debug)]
pub(crate) enum Passed {
    Events(Events),
    /// A request that was to be done later is done.
    Finished(Conn, Events),
    HangUp(Conn, String),
}
