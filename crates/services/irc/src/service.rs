//! The [`Service`] trait and its types. The IRC and web front ends access users, channels and messages
//! through this trait.

use std::net::SocketAddr;
use std::sync::Arc;

use ovid_agent::time::Time;
use ovid_agent::{Conn, Secret};

use super::caps::Cap;
use super::extensions::{Delivery, ExportPart, Overview, Registration};
use super::request::Request;

/// The time of an input, on the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub now: Time,
    /// In milliseconds since 1970 (UTC).
    pub unix_ms: u64,
}

/// A chat service with users, channels and messages.
///
/// The front end calls the service in two ways: queries and requests. A query returns immediately. A
/// [`Request`] produces [`Event`]s and may complete later, in which case the client's next commands wait for
/// it.
pub trait Service {
    /// The service's features and limits.
    fn rules(&self) -> &Rules;

    /// The user with this nickname, if visible to the client.
    fn find(&self, client: Conn, nick: &str) -> Option<Arc<Person>>;

    /// The users that a search by mask (a wildcard pattern, as in `WHO`) may return.
    fn people(&self, client: Conn) -> Vec<Arc<Person>>;

    /// The channel with this name, if visible to the client.
    fn channel(&self, client: Conn, name: &str) -> Option<Channel>;

    /// The members of a channel, if the channel is visible to the client.
    fn members(&self, client: Conn, channel: &str) -> Vec<Member>;

    /// The channels to list for the client.
    fn channels(&self, client: Conn) -> Vec<Channel>;

    /// Whether `word` is an invitation, which `JOIN` accepts in place of a channel name.
    fn is_invitation(&self, _word: &str) -> bool {
        false
    }

    /// Whether the service has to discover channels before it can list them. If so, the front end first sends
    /// [`Request::Channels`].
    fn looks_for_channels(&self) -> bool {
        false
    }

    /// Whether the service handles [`Request::Search`]. If not, a search scans the histories.
    fn has_index(&self) -> bool {
        false
    }

    /// Where the client's latest search has stopped, if it may have more matches.
    fn search_cursor(&self, _client: Conn) -> Option<String> {
        None
    }

    /// Takes the part that [`Request::Export`] has prepared.
    fn take_export(&mut self, _client: Conn) -> Option<ExportPart> {
        None
    }

    /// The channels of `person` that are visible to the client, each with that user's membership prefixes.
    fn channels_of(&self, client: Conn, person: &Person) -> Vec<(String, Arc<str>)>;

    /// The modes that the client's user has set.
    fn user_modes(&self, _client: Conn) -> String {
        String::new()
    }

    /// The channels to which the client's user is invited.
    fn invitations(&self, _client: Conn) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// The disconnected users with this nickname, most recent first, for `WHOWAS`.
    fn former(&self, _nick: &str) -> Vec<Arc<Person>> {
        Vec::new()
    }

    /// The time up to which the client's user has read a conversation (the read marker), in Unix
    /// milliseconds.
    fn read_upto(&self, _client: Conn, _target: &str) -> Option<u64> {
        None
    }

    /// The credentials that a web client must provide.
    fn admission(&self) -> Admission {
        Admission::default()
    }

    /// Who can create an account, if the service has accounts.
    fn registration(&self) -> Registration {
        Registration::Open
    }

    /// Issues a secret to a web client that has just logged in. The client uses it to log in again after the
    /// server restarts ([`Request::Resume`]).
    fn credential(&self, _client: Conn) -> Option<Secret> {
        None
    }

    /// The information that the client shows next to its conversations.
    fn overview(&self, _client: Conn) -> Overview {
        Overview::default()
    }

    /// The delivery state of a message that the client's user sent, if the service tracks delivery.
    fn delivery(&self, _client: Conn, _message: &Said) -> Option<Delivery> {
        None
    }

    /// The maximum size of a message from a web client, in bytes. The message may have several lines.
    fn text_bytes_max(&self) -> usize {
        if self.rules().any_length { 64 * 1024 } else { 400 }
    }

    /// The number of unread messages in a conversation, if the service counts them.
    fn unread(&self, _client: Conn, _target: &str) -> Option<u64> {
        None
    }

    /// Called when a web client starts a session, which `client` identifies. Return an error to reject the
    /// session, with the error as the reason.
    fn opened(&mut self, _at: Moment, _client: Conn, _peer: SocketAddr) -> Result<(), String> {
        Ok(())
    }

    /// Executes a request. If this returns [`Progress::Later`], the agent that embeds the front end must
    /// later pass the results to [`Irc::finish`](super::Irc::finish).
    fn request(&mut self, at: Moment, client: Conn, request: Request, events: &mut Events) -> Progress;

    /// Executes a [`Request::Say`] that has an idempotency key. The front end recognises a key only within
    /// one session. A service that remembers keys answers a retry with the numeric
    /// [`POSTED_BEFORE`](crate::POSTED_BEFORE) and the original message.
    fn post(&mut self, at: Moment, client: Conn, say: Request, _key: &str, events: &mut Events) -> Progress {
        self.request(at, client, say, events)
    }

    /// Called when a client has quit or its connection has closed.
    fn left(&mut self, at: Moment, client: Conn, why: &str, events: &mut Events);
}

/// Whether a request has completed or is deferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Done,
    Later,
}

/// The credentials that a web client must provide to start a session.
#[derive(Clone, Debug, Default)]
pub struct Admission {
    /// The nickname that the service assigns to every client, or `None` if clients choose their own.
    pub nick: Option<Arc<str>>,
    pub accounts: Accounts,
    /// Whether a server password is required.
    pub password: bool,
}

/// Whether users log in to accounts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Accounts {
    #[default]
    None,
    Optional,
    Required,
}

/// A service's features and limits.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "a service answers each of these questions by itself")]
pub struct Rules {
    /// The server name, which must contain a dot.
    pub server: Arc<str>,
    pub network: Arc<str>,
    /// The message of the day.
    pub greeting: Vec<String>,
    /// The four `CHANMODES` groups: list modes, modes that always take a parameter, modes that take a
    /// parameter only when they are being set, and modes without a parameter.
    pub channel_modes: [&'static str; 4],
    /// The membership modes and their prefixes, highest first.
    pub prefixes: &'static [(char, char)],
    pub user_modes: &'static str,
    /// Additional `RPL_ISUPPORT` tokens.
    pub supports: Vec<String>,
    pub nick_bytes_max: usize,
    pub channel_bytes_max: usize,
    /// The capabilities that this service does not support.
    pub without: &'static [Cap],
    /// Whether messages of any length are accepted. If not, a message must fit into one line when it is
    /// relayed.
    pub any_length: bool,
    /// Whether the service wants delivery confirmations ([`Request::Arrived`]).
    pub confirms: bool,
    /// Whether WebSocket connections from any origin are allowed. Keep this off if clients need no password,
    /// because any web page could otherwise act on behalf of its visitor.
    pub any_page: bool,
    /// Whether a logged-in user can switch to another account.
    pub changes_account: bool,
}

/// A user, as seen by other users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Person {
    pub nick: Arc<str>,
    pub username: Arc<str>,
    pub host: Arc<str>,
    pub realname: Arc<str>,
    pub account: Option<Arc<str>>,
    /// The away message, if the user is away.
    pub away: Option<Arc<str>>,
    pub is_bot: bool,
    /// Whether the user appears online to the client.
    pub is_online: bool,
    /// The time at which the user connected, in Unix milliseconds, or 0 if unknown.
    pub since_ms: u64,
    /// The time at which the user last sent a message.
    pub active_ms: u64,
}

impl Person {
    /// The user's hostmask, `nick!user@host`.
    pub fn source(&self) -> String {
        format!("{}!{}@{}", self.nick, self.username, self.host)
    }
}

#[derive(Clone, Debug)]
pub struct Channel {
    pub name: Arc<str>,
    pub topic: Option<Topic>,
    /// The modes that are set, such as `+ntl`, followed by their parameters.
    pub modes: Vec<String>,
    pub created_ms: u64,
    pub members: usize,
    pub is_secret: bool,
    /// Whether the client's user is a member.
    pub joined: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub text: Arc<str>,
    /// The user who set the topic.
    pub by: Arc<str>,
    pub at_ms: u64,
}

#[derive(Clone, Debug)]
pub struct Member {
    pub person: Arc<Person>,
    /// The membership prefixes, highest first, such as `@+`.
    pub prefixes: String,
}

/// The data with which a client registers.
#[derive(Clone, Debug)]
pub struct Entry {
    pub nick: String,
    pub username: String,
    pub realname: String,
    /// The client's IP address.
    pub host: String,
    /// The password sent with `PASS`.
    pub password: Option<Secret>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Message,
    Notice,
    /// A `TAGMSG`, which has tags but no text.
    Tags,
    /// A CTCP `ACTION`, such as "ann waves".
    Action,
}

/// Client-only message tags, as pairs of name and value.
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
    /// Whether to include events other than messages (`event-playback`).
    pub events: bool,
}

/// The `CHATHISTORY` subcommand, which selects messages relative to a reference (a message id or a time).
/// Only `Around` includes the referenced message itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The latest messages, optionally only those after a given message or time.
    Latest(Option<Place>),
    Before(Place),
    After(Place),
    Around(Place),
    /// The messages between two references, starting from the first reference.
    Between(Place, Place),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    Id(String),
    Time(u64),
}

/// A notification for clients. If an event requires a capability, the front end sends it only to clients that
/// have enabled that capability.
#[derive(Clone, Debug)]
pub enum Event {
    Entered(Arc<Person>),
    /// Registration was refused, and the connection is closed.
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
    /// A user has changed their nickname.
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
    /// The modes of a channel or user have changed. `changes` holds the mode string and its parameters.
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
    /// A user's away status has changed.
    Away(Arc<Person>),
    Account(Arc<Person>),
    /// A user's real name has changed.
    Realname(Arc<Person>),
    /// A user has come online or gone offline. Only clients that monitor the nickname are notified.
    Presence {
        who: Arc<Person>,
        online: bool,
    },
    History {
        target: String,
        items: Vec<Event>,
    },
    /// The results of a search, newest first.
    Found {
        items: Vec<Event>,
        is_complete: bool,
    },
    Targets(Vec<(Arc<str>, u64)>),
    /// The channels that meet these conditions are ready to be listed.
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
    /// A numeric reply or error.
    Numeric {
        code: u16,
        about: Vec<String>,
        text: String,
    },
    /// A `FAIL` message (IRCv3 standard replies).
    Fail {
        command: &'static str,
        code: &'static str,
        about: Vec<String>,
        text: String,
    },
    /// A notice from the server.
    Remark(String),
    /// Closes the connection with this reason.
    Closing(String),
}

/// The message id and the time of an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    pub id: Option<Arc<str>>,
    pub time_ms: u64,
}

/// A chat message.
#[derive(Clone, Debug)]
pub struct Said {
    pub from: Arc<Person>,
    /// A channel or a nickname.
    pub to: Arc<str>,
    pub kind: Kind,
    /// The text, which may have several lines.
    pub text: String,
    pub tags: Tags,
    pub stamp: Stamp,
}

/// An ordered list of events with their recipients.
#[derive(Debug, Default)]
pub struct Events(pub(crate) Vec<(Receivers, Event)>);

#[derive(Debug)]
pub(crate) enum Receivers {
    /// The client that sent the current request.
    Requester,
    Some(Vec<Conn>),
}

impl Events {
    /// Replies to the client that sent the current request. If the event is the client's own chat message, it
    /// is sent only if the client has enabled `echo-message`.
    pub fn reply(&mut self, event: Event) {
        self.0.push((Receivers::Requester, event));
    }

    /// Replies with a numeric.
    pub fn numeric(&mut self, code: u16, about: &[&str], text: &str) {
        let about = about.iter().map(|word| (*word).to_owned()).collect();
        self.reply(Event::Numeric { code, about, text: text.to_owned() });
    }

    /// Notifies the clients in `to`, which may include the requesting client.
    pub fn send(&mut self, to: impl IntoIterator<Item = Conn>, event: Event) {
        self.0.push((Receivers::Some(to.into_iter().collect()), event));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The lowest `Conn` number that identifies a web session. Network connections have smaller numbers.
pub const WEB_CLIENTS_FROM: Conn = Conn(1 << 63);

/// Output for web sessions, which is forwarded to [`WebFrontEnd`](crate::web_client::WebFrontEnd).
#[derive(Debug)]
pub(crate) enum Forwarded {
    Events(Events),
    /// A deferred request has completed.
    Finished(Conn, Events),
    HangUp(Conn, String),
}
