//! Reads the data of one user from running servers, as any client could. The user's unread messages stay
//! unread.

#![expect(clippy::disallowed_methods, reason = "a command waits in real time")]

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use ovid_agent::SecretText;
use ovid_server::reactor::Trust;

use crate::blocking::{Line, user_route};
use crate::proto::route::{Path, Payload};
use crate::proto::{
    BLOCKED, ConversationsRequest, ErrorCode, Group, History, Login, Message, MessagesRequest, Position,
    Route, conversations, group, message, messages_request, user,
};
use crate::service::client::error;

/// A user's session, which fails over to another server if the connection is lost.
pub(super) struct Session {
    pub(super) name: String,
    password: SecretText,
    trust: Option<Trust>,
    servers: Vec<SocketAddr>,
    /// The index of the server that is tried next.
    next_server: usize,
    line: Option<Line>,
    token: Option<Bytes>,
    /// The identity of the cluster.
    pub(super) cluster: Option<Bytes>,
    /// The position of the last message in each conversation. It is sent at log-in, so that servers do not
    /// push the messages up to that position.
    have: Vec<Position>,
}

/// A user's email address and conversations.
pub(super) struct Profile {
    pub(super) email: Option<String>,
    pub(super) conversations: Vec<conversations::Entry>,
}

impl Session {
    /// Logs in at `server`, which is `host:port`.
    pub(super) fn log_in(
        server: &str,
        name: &str,
        password: SecretText,
        trust: Option<Trust>,
    ) -> anyhow::Result<Self> {
        let found =
            server.to_socket_addrs().with_context(|| format!("{server:?} is not a server's host:port"))?;
        let mut session = Self {
            name: name.to_owned(),
            password,
            trust,
            servers: found.collect(),
            next_server: 0,
            line: None,
            token: None,
            cluster: None,
            have: Vec::new(),
        };
        // Use a short timeout, so that a wrong address is reported quickly.
        session.connect(FIRST_LOG_IN_TIMEOUT)?;
        Ok(session)
    }

    /// Fetches the user's email address and conversations.
    pub(super) fn profile(&mut self) -> anyhow::Result<Profile> {
        let request = Route {
            path: Path::MessagesRequest.into(),
            conversations_request: Some(ConversationsRequest {}),
            ..Route::default()
        };
        let answer = self.ask(&request)?;
        let conversations =
            answer.conversations.context("the server's response lacks the conversation list")?.entries;
        let email = match answer.payload {
            Some(Payload::User(user)) => user.email,
            _ => None,
        };
        let last = |entry: &conversations::Entry| Position {
            conversation: entry.conversation,
            sequence: entry.last,
        };
        self.have = conversations.iter().map(last).collect();
        // Drop the connection, or the server would keep pushing unread messages on it. The next request logs
        // in again and sends `have`.
        self.line = None;
        Ok(Profile { email, conversations })
    }

    /// Fetches the names that the user has blocked. Older servers have no block lists, and refuse the
    /// request.
    pub(super) fn blocked(&mut self) -> anyhow::Result<Vec<String>> {
        let list =
            Group { gname: BLOCKED.to_owned(), action: group::Action::Adduser.into(), ..Group::default() };
        let request =
            Route { path: Path::Group.into(), payload: Some(Payload::Group(list)), ..Route::default() };
        let entries = self.ask(&request)?.conversations.unwrap_or_default().entries;
        Ok(entries.into_iter().map(|entry| entry.name).collect())
    }

    /// Calls `take` for each message of a conversation, in order and in constant memory. Returns `false` if
    /// the user has left the conversation meanwhile.
    pub(super) fn messages(
        &mut self,
        of: &conversations::Entry,
        mut take: impl FnMut(Message) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let (mut from, mut count) = (1, COUNT_MAX);
        while from <= of.last {
            // Servers read backwards from `before`. To get the next `count` messages, set `before` just past
            // the end of that range.
            let before = (from + count).min(of.last + 1);
            let Some(answer) = self.history(of, before, before - from)? else { return Ok(false) };
            let end = answer.history_end.context("the server's response lacks `historyEnd`")?;
            let Some(Payload::MessagesResponse(response)) = answer.payload else {
                bail!("the server's response lacks the message list")
            };
            if end.more && end.before.is_some_and(|before| before > from) {
                // The response was truncated and lacks the oldest messages. Retry with a smaller range.
                count = (response.messages.len() as u64).clamp(1, (count - 1).max(1));
                continue;
            }
            for message in response.messages {
                let position = message.position.context("the server does not number its messages")?;
                ensure!(
                    position.conversation == of.conversation,
                    "there are two conversations with the name {:?}, and the servers are too old to tell them apart",
                    of.name
                );
                take(message)?;
            }
            (from, count) = (before, (count + count / 4 + 1).min(COUNT_MAX));
        }
        Ok(true)
    }

    /// Fetches a part of a conversation's history. Returns `None` if the user is no longer in that
    /// conversation.
    fn history(
        &mut self,
        of: &conversations::Entry,
        before: u64,
        count: u64,
    ) -> anyhow::Result<Option<Route>> {
        let name = match &of.cluster {
            Some(cluster) => format!("{}@{cluster}", of.name),
            None => of.name.clone(),
        };
        let kind = match of.r#type() {
            message::Type::Single => messages_request::Type::User,
            message::Type::Group => messages_request::Type::Group,
        };
        let history =
            History { before: Some(before), limit: u32::try_from(count).ok(), ..History::default() };
        // Try the conversation's number first and then its name, because older servers know only names.
        for id in [format!("#{}", of.conversation), name.clone()] {
            let answer = self.ask(&Route {
                path: Path::MessagesRequest.into(),
                payload: Some(Payload::MessagesRequest(MessagesRequest { r#type: kind.into(), id })),
                history: Some(history),
                ..Route::default()
            })?;
            match refusal(&answer) {
                Some((ErrorCode::NotFound, _)) => {}
                Some((_, why)) => bail!("the server refuses to return the messages of {name}: {why}"),
                None => return Ok(Some(answer)),
            }
        }
        Ok(None)
    }

    /// Retries a request until a server responds. Gives up after [`FAILOVER_TIMEOUT`].
    fn ask(&mut self, request: &Route) -> anyhow::Result<Route> {
        let limit = Instant::now() + FAILOVER_TIMEOUT;
        loop {
            let Some(line) = &mut self.line else {
                self.connect(FAILOVER_TIMEOUT)?;
                continue;
            };
            let why = match line.ask(request, RESPONSE_TIMEOUT) {
                Ok(answer) => match refusal(&answer) {
                    Some((ErrorCode::Busy | ErrorCode::Unknown, why)) => anyhow::Error::msg(why),
                    _ => return Ok(answer),
                },
                Err(error) => {
                    self.line = None;
                    error
                }
            };
            if Instant::now() >= limit {
                return Err(why);
            }
            thread::sleep(RETRY_DELAY);
        }
    }

    /// Connects to the next server that accepts the log-in.
    fn connect(&mut self, timeout: Duration) -> anyhow::Result<()> {
        let start = Instant::now();
        let mut limit = start + timeout;
        loop {
            let Some(server) = self.servers.get(self.next_server % self.servers.len().max(1)).copied() else {
                bail!("the host has no address")
            };
            self.next_server += 1;
            let why = match self.try_server(server) {
                Ok(None) => return Ok(()),
                Ok(Some((ErrorCode::WrongPassword, _))) if self.token.is_some() => {
                    // The token has expired.
                    self.token = None;
                    continue;
                }
                Ok(Some((
                    code @ (ErrorCode::WrongPassword | ErrorCode::Invalid | ErrorCode::Forbidden),
                    why,
                ))) => {
                    bail!("{server} refused the log-in of {}: {why} ({code:?})", self.name)
                }
                Ok(Some((code, why))) => {
                    // The address is right, and one such response can take longer than the first timeout.
                    if matches!(code, ErrorCode::Busy | ErrorCode::Unknown) {
                        limit = start + FAILOVER_TIMEOUT;
                    }
                    anyhow::anyhow!("{server}: {why}")
                }
                Err(error) => error.context(format!("cannot log in at {server}")),
            };
            if Instant::now() >= limit {
                return Err(why);
            }
            if self.next_server.is_multiple_of(self.servers.len()) {
                thread::sleep(RETRY_DELAY);
            }
        }
    }

    /// Logs in at `server`. Returns the error code and reason if the server rejects the log-in.
    fn try_server(&mut self, server: SocketAddr) -> anyhow::Result<Option<(ErrorCode, String)>> {
        let mut line = Line::connect(server, DIAL_TIMEOUT, self.trust.as_ref())?;
        let mut request = user_route(&self.name, self.password.expose(), user::Action::Access);
        if let (Some(_), Some(Payload::User(user))) = (&self.token, &mut request.payload) {
            user.password = None;
        }
        request.login = Some(Login {
            token: self.token.clone(),
            have: self.have.clone(),
            cluster: self.cluster.clone(),
            ..Login::default()
        });
        let answer = line.ask(&request, RESPONSE_TIMEOUT)?;
        if let Some(refusal) = refusal(&answer) {
            return Ok(Some(refusal));
        }
        let welcome = answer.welcome.context("the server is too old: its log-in response lacks `welcome`")?;
        if let (Some(before), Some(now)) = (&self.cluster, &welcome.cluster) {
            ensure!(before == now, "{server} belongs to another cluster");
        }
        (self.token, self.cluster) = (welcome.token, welcome.cluster);
        for other in welcome.servers.iter().filter_map(|other| other.parse().ok()) {
            if !self.servers.contains(&other) {
                self.servers.push(other);
            }
        }
        self.line = Some(line);
        Ok(None)
    }
}

/// Returns the error code and the reason, if `answer` reports a failure.
fn refusal(answer: &Route) -> Option<(ErrorCode, String)> {
    match &answer.payload {
        Some(Payload::Response(response)) => error(response.clone()),
        _ => None,
    }
}

/// The maximum number of messages in one request. Servers have the same limit.
const COUNT_MAX: u64 = 1000;
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the first log-in is retried while no server responds.
const FIRST_LOG_IN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long other servers are tried after a connection is lost.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(300);
