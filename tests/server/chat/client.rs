//! A simple client of the chat for tests, which sends requests and collects messages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{Read, Write};
use std::net::TcpStream;

use ovid_agent::wire::LengthCutter;
use ovid_chat::proto::{
    ConversationsRequest, ErrorCode, Login, Message, Position, Response, Route, User, message, put_frame,
    route, user,
};
use prost::Message as _;

use crate::support::{LIMIT, wait_for, wait_until};

/// A client's connection to a server.
pub(crate) struct Client {
    stream: TcpStream,
    cutter: LengthCutter,
    read: VecDeque<Route>,
    ids: i64,
}

impl Client {
    /// Connects to a server; `None` if it does not listen.
    pub(crate) fn connect(at: &str) -> Option<Self> {
        let stream = TcpStream::connect(at).ok()?;
        stream.set_nodelay(true).expect("a socket");
        stream.set_read_timeout(Some(LIMIT)).expect("a limit");
        stream.set_write_timeout(Some(LIMIT)).expect("a limit");
        Some(Self { stream, cutter: LengthCutter::new(1 << 20), read: VecDeque::new(), ids: 0 })
    }

    /// Logs the user `name` in to a server, and registers the user if needed. Retries until it succeeds, as
    /// clients do after "busy" or "unknown".
    pub(crate) fn log_in(at: &str, name: &str, have: &[Position]) -> Self {
        let mut action = user::Action::Register;
        wait_for(&format!("{name} is logged in at {at}"), || {
            let mut client = Self::connect(at)?;
            let answer = client.ask(user_route(name, action, have.to_vec()))?;
            if refusal(&answer) == Some(ErrorCode::NameTaken) {
                action = user::Action::Access;
            }
            is_done(&answer).then_some(client)
        })
    }

    /// Logs in a user of another cluster, as soon as the server knows and reaches that cluster.
    pub(crate) fn log_in_as_guest(at: &str, name: &str) -> Self {
        wait_for(&format!("{name} is a guest at {at}"), || {
            let mut client = Self::connect(at)?;
            is_done(&client.ask(user_route(name, user::Action::Access, Vec::new()))?).then_some(client)
        })
    }

    /// Sends a request and returns its id.
    pub(crate) fn send(&mut self, route: Route) -> i64 {
        self.send_all([route])
    }

    /// Sends requests in one write, and returns the id of the last one.
    pub(crate) fn send_all(&mut self, routes: impl IntoIterator<Item = Route>) -> i64 {
        let mut frames = Vec::new();
        for mut route in routes {
            self.ids += 1;
            route.id = self.ids;
            put_frame(&route, &mut frames);
        }
        // A write to a dead server fails, and then there is no answer either.
        let _ = self.stream.write_all(&frames);
        self.ids
    }

    /// The next Route; `None` once the connection is closed.
    pub(crate) fn next(&mut self) -> Option<Route> {
        while self.read.is_empty() {
            let mut bytes = [0; 16_384];
            let length = match self.stream.read(&mut bytes) {
                Ok(length) => length,
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                    panic!("nothing arrived within {LIMIT:?}")
                }
                Err(_) => 0,
            };
            let mut rest = &bytes[..length];
            if rest.is_empty() {
                return None;
            }
            while !rest.is_empty() {
                let frames = self.cutter.cut(&mut rest).expect("short frames");
                self.read.extend(frames.map(|frame| Route::decode(frame).expect("a Route")));
            }
        }
        self.read.pop_front()
    }

    /// Sends a request and waits for the answer. Keeps messages that arrive before it. `None` once the
    /// connection is closed.
    pub(crate) fn ask(&mut self, route: Route) -> Option<Route> {
        let id = self.send(route);
        let mut others = Vec::new();
        let answer = loop {
            match self.next()? {
                route if route.id == id => break route,
                other => others.push(other),
            }
        };
        for other in others.into_iter().rev() {
            self.read.push_front(other);
        }
        Some(answer)
    }

    /// Posts messages with these numbers, one at a time, until each is accepted. Retries as clients do after
    /// "busy" or "unknown".
    pub(crate) fn post_all(&mut self, to: &str, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            wait_until(&format!("message {number} is accepted"), || {
                is_done(&self.ask(post(to, number)).expect("the server is running"))
            });
        }
    }

    /// Posts messages with these numbers until each is accepted, with a thousand in flight.
    pub(crate) fn post_many(&mut self, to: &str, numbers: std::ops::RangeInclusive<u64>) {
        let (mut next, last) = numbers.into_inner();
        while next <= last {
            let batch: Vec<u64> = (next..=last).take(1000).collect();
            let last_id = self.send_all(batch.iter().map(|number| post(to, *number)));
            let first_id = last_id + 1 - i64::try_from(batch.len()).expect("small");
            let mut accepted = BTreeSet::new();
            let mut answers = 0;
            while answers < batch.len() {
                let answer = self.next().expect("the server is running");
                if (first_id..=last_id).contains(&answer.id) {
                    answers += 1;
                    if is_done(&answer) {
                        accepted.insert(next + (answer.id - first_id).unsigned_abs());
                    }
                }
            }
            // Once a message is rejected, all later ones are rejected too.
            next += (next..=last).take_while(|number| accepted.contains(number)).count() as u64;
        }
    }

    /// Acknowledges all these messages.
    pub(crate) fn acknowledge(&mut self, received: &Received) {
        let mut last = BTreeMap::new();
        for (conversation, sequence) in &received.seen {
            last.insert(*conversation, *sequence);
        }
        let position = |(conversation, sequence)| Position { conversation, sequence };
        let acknowledged = last.into_iter().map(position).collect();
        self.send(Route { acknowledged, ..Route::default() });
    }

    /// The number of unread messages of the user.
    pub(crate) fn unread(&mut self) -> u64 {
        let conversations_request = Some(ConversationsRequest {});
        let answer =
            self.ask(Route { conversations_request, ..Route::default() }).expect("the server is running");
        let conversations = answer.conversations.expect("they were asked for");
        conversations.entries.iter().map(|entry| entry.last - entry.read).sum()
    }

    /// Waits for the next pushed messages, and appends the new ones to `received`.
    pub(crate) fn receive(&mut self, received: &mut Received) {
        let before = received.messages.len();
        while received.messages.len() == before {
            let route = self.next().expect("the server is running");
            received.take(messages_of(route));
        }
    }

    /// Waits until `count` messages are received.
    pub(crate) fn receive_upto(&mut self, received: &mut Received, count: usize) {
        while received.messages.len() < count {
            self.receive(received);
        }
    }
}

/// The messages that a user has received, without duplicates.
#[derive(Default)]
pub(crate) struct Received {
    pub(crate) seen: BTreeSet<(u64, u64)>,
    pub(crate) messages: Vec<Message>,
}

impl Received {
    fn take(&mut self, messages: Vec<Message>) {
        for message in messages {
            let Position { conversation, sequence } = message.position.expect("a place");
            if self.seen.insert((conversation, sequence)) {
                self.messages.push(message);
            }
        }
    }

    /// The texts of the messages.
    pub(crate) fn texts(&self) -> Vec<&str> {
        self.messages.iter().map(|message| message.payload.as_str()).collect()
    }
}

/// A request that registers a user or logs one in. Each user has one client instance.
pub(crate) fn user_route(name: &str, action: user::Action, have: Vec<Position>) -> Route {
    let user = User {
        uname: name.to_owned(),
        password: Some(format!("password of {name}")),
        action: action.into(),
        ..User::default()
    };
    let mut client = [b'.'; 16];
    client[..name.len()].copy_from_slice(name.as_bytes());
    let login = Login { client: Some(client.to_vec().into()), have, ..Login::default() };
    Route { payload: Some(route::Payload::User(user)), login: Some(login), ..Route::default() }
}

/// A request that posts the message with this number of a client instance.
pub(crate) fn post(to: &str, number: u64) -> Route {
    let message = Message {
        r#type: message::Type::Single.into(),
        payload: text(number),
        receiver_id: to.to_owned(),
        action: message::Action::Post.into(),
        number: Some(number),
        ..Message::default()
    };
    Route { payload: Some(route::Payload::Message(message)), ..Route::default() }
}

/// The text of the message with this number.
pub(crate) fn text(number: u64) -> String {
    format!("message {number}")
}

/// The texts of the messages with these numbers.
pub(crate) fn texts(numbers: impl IntoIterator<Item = u64>) -> Vec<String> {
    numbers.into_iter().map(text).collect()
}

/// The messages in a Route.
pub(crate) fn messages_of(route: Route) -> Vec<Message> {
    match route.payload {
        Some(route::Payload::MessagesResponse(response)) => response.messages,
        _ => Vec::new(),
    }
}

/// Whether a request succeeded.
pub(crate) fn is_done(answer: &Route) -> bool {
    matches!(&answer.payload, Some(route::Payload::Response(Response { success: Some(true), .. })))
}

/// The error of a failed request.
pub(crate) fn refusal(answer: &Route) -> Option<ErrorCode> {
    match &answer.payload {
        Some(route::Payload::Response(response)) if response.success != Some(true) => {
            Some(response.error_code.and_then(|code| code.try_into().ok()).expect("a reason"))
        }
        _ => None,
    }
}
