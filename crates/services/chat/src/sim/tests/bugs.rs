//! Chat servers with one injected bug each.

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::wire::LengthFrames;
use ovid_agent::{Agent, Conn, Index, Input, NetworkEvent, NetworkRequest, Opening, Outbox, Output, Row};
use prost::Message as _;

use crate::proto::{Message, MessagesResponse, Position, Route, route};
use crate::service::{Change, Command, Messenger, MessengerMessage, Record, UserId};

/// An injected bug. Each variant is named after what the server fails to do, and its comment describes the
/// buggy behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailsTo {
    /// Acknowledges and pushes messages before they are committed.
    WaitForCommit,
    /// Considers messages read as soon as they are sent.
    WaitForAcknowledgements,
    /// Does not store read marks.
    StoreReadMarks,
    /// Sends each message to all connected users.
    SeparateUsers,
    /// Accepts retransmitted messages as new ones.
    Deduplicate,
    /// Ignores message numbers, and reverses messages that arrive together.
    KeepTheOrder,
    /// Omits clients' message numbers from its snapshots.
    KeepNumbers,
    /// Omits messages from its snapshots.
    KeepMessages,
    /// Pushes some messages after later ones.
    PushInOrder,
    /// Sends read marks that are lower than earlier ones.
    KeepMarksMonotonic,
    /// Drops some messages, even if they are retransmitted.
    Answer,
    /// Does not connect to other clusters.
    Fetch,
    /// Acknowledges another cluster's messages before their import is committed.
    ImportFirst,
    /// Reports fetched messages as read before their recipient has read them.
    WaitForReaders,
    /// Omits the origin of fetched messages.
    SendOrigin,
    /// Imports a message twice if it was fetched twice.
    DeduplicateFetched,
    /// Swaps fetched messages.
    FetchInOrder,
    /// Imports messages for the wrong user.
    FetchForTheRightUser,
    /// Omits the last message of each history page.
    SendWholeHistory,
    /// Ignores presence changes on other servers.
    SharePresence,
    /// Keeps users in groups that they have left.
    RemoveMembers,
    /// Does not delete users.
    DeleteUsers,
    /// Does not respond to its clients while another cluster is unreachable.
    ServeWhilePartitioned,
}

/// A chat server with one injected bug.
pub(super) struct Broken {
    messenger: Messenger,
    fails: FailsTo,
    conns: SortedSet<Conn>,
    /// The connections to other clusters, numbered in the order in which they were opened.
    dialled: SortedMap<Conn, u64>,
    dials: u64,
    /// The records that were applied before they were committed.
    early: SortedSet<Vec<u8>>,
    /// For each connection, the push that is held back until after the next one.
    held: SortedMap<Conn, Bytes>,
    frames: u64,
}

impl Broken {
    pub(super) fn new(messenger: Messenger, fails: FailsTo) -> Self {
        let (conns, early, held) = (SortedSet::new(), SortedSet::new(), SortedMap::new());
        let dialled = SortedMap::new();
        Self { messenger, fails, conns, dialled, dials: 0, early, held, frames: 0 }
    }

    /// Passes frames to the wrapped server as if a client had sent them.
    fn apply_frames(&mut self, now: Time, conn: Conn, routes: &[Route], out: &mut Outbox<MessengerMessage>) {
        let bytes = encoded(routes);
        let (frames, _) = LengthFrames::split(&bytes, usize::MAX).expect("the length is within the limit");
        let mut outbox = Outbox::default();
        self.messenger.handle(now, Input::Outside(NetworkEvent::Frames { conn, frames }), &mut outbox);
        self.pass_on(now, outbox, out);
    }

    fn pass_on(
        &mut self,
        now: Time,
        mut outbox: Outbox<MessengerMessage>,
        out: &mut Outbox<MessengerMessage>,
    ) {
        for output in outbox.drain() {
            match output {
                Output::Propose { record } => self.propose(now, record, out),
                Output::Outside(NetworkRequest::Frames { conn, bytes })
                    if !self.dialled.contains_key(&conn) =>
                {
                    self.send(now, conn, bytes, out);
                }
                Output::Outside(NetworkRequest::Frames { conn, bytes })
                    if self.fails == FailsTo::WaitForReaders =>
                {
                    let mut routes = decoded(&bytes);
                    for route in &mut routes {
                        route.acknowledged.extend(route.arrived.clone());
                    }
                    out.outside(NetworkRequest::Frames { conn, bytes: encoded(&routes).into() });
                }
                Output::Outside(NetworkRequest::Dial { .. }) if self.fails == FailsTo::Fetch => {}
                other => out.push(other),
            }
        }
    }

    fn propose(&mut self, now: Time, record: Vec<u8>, out: &mut Outbox<MessengerMessage>) {
        let command = match Record::decode(&record) {
            Ok(Record { change: Change::Chat(command), .. }) => Some(command),
            _ => None,
        };
        match (self.fails, command) {
            (FailsTo::StoreReadMarks, Some(Command::Read { .. }))
            | (FailsTo::Answer, Some(Command::Post { client: Some((_, 4)), .. })) => {}
            (FailsTo::WaitForCommit, Some(Command::Post { .. })) => {
                self.early.insert(record.clone());
                let mut outbox = Outbox::default();
                let input = Input::Committed { index: Index(0), record: &record };
                self.messenger.handle(now, input, &mut outbox);
                out.propose(record);
                self.pass_on(now, outbox, out);
            }
            (FailsTo::RemoveMembers, Some(Command::RemoveMember { .. }))
            | (FailsTo::DeleteUsers, Some(Command::Unregister { .. })) => {
                // Propose a no-op instead, so that the request is answered as if it had been carried out.
                let record = Record::decode(&record).expect("the record was decoded above");
                out.propose(Record { change: Command::Read { marks: Vec::new() }.into(), ..record }.encode());
            }
            (FailsTo::FetchForTheRightUser, Some(Command::Import { from, messages, .. })) => {
                let command = Command::Import { from, user: UserId(1), messages };
                let record = Record::decode(&record).expect("the record was decoded above");
                out.propose(Record { change: command.into(), ..record }.encode());
            }
            _ => out.propose(record),
        }
    }

    fn send(&mut self, now: Time, conn: Conn, bytes: Bytes, out: &mut Outbox<MessengerMessage>) {
        let routes = decoded(&bytes);
        let places: Vec<Position> = routes.iter().flat_map(places).collect();
        self.frames += 1;
        let send = |out: &mut Outbox<MessengerMessage>, conn, bytes| {
            out.outside(NetworkRequest::Frames { conn, bytes });
        };
        match self.fails {
            FailsTo::SendWholeHistory if routes.iter().any(|route| route.history_end.is_some()) => {
                let mut routes = routes;
                routes.iter_mut().for_each(drop_last);
                send(out, conn, encoded(&routes).into());
            }
            FailsTo::SendOrigin => {
                let mut routes = routes;
                routes.iter_mut().flat_map(messages_mut).for_each(|message| message.origin = None);
                send(out, conn, encoded(&routes).into());
            }
            FailsTo::ServeWhilePartitioned if self.dialled.is_empty() => {}
            FailsTo::WaitForAcknowledgements if !places.is_empty() => {
                send(out, conn, bytes);
                let read = Route { path: 7, acknowledged: places, ..Route::default() };
                self.apply_frames(now, conn, &[read], out);
            }
            FailsTo::SeparateUsers if !places.is_empty() => {
                self.conns.iter().for_each(|&conn| send(out, conn, bytes.clone()));
            }
            FailsTo::PushInOrder if !places.is_empty() => match self.held.remove(&conn) {
                Some(held) => {
                    send(out, conn, bytes);
                    send(out, conn, held);
                }
                None if self.frames.is_multiple_of(2) => drop(self.held.insert(conn, bytes)),
                None => send(out, conn, bytes),
            },
            FailsTo::KeepMarksMonotonic if routes.iter().any(|route| !route.read_by.is_empty()) => {
                let back: Vec<Route> = routes.iter().map(one_back).collect();
                send(out, conn, bytes);
                send(out, conn, encoded(&back).into());
            }
            _ => send(out, conn, bytes),
        }
    }

    /// Applies the bug to the `Route`s (protocol frames) received from another cluster.
    fn fetched(&self, conn: Conn, mut routes: Vec<Route>, out: &mut Outbox<MessengerMessage>) -> Vec<Route> {
        for route in &mut routes {
            let acknowledged = places(route);
            let Some(route::Payload::MessagesResponse(fetched)) = &mut route.payload else { continue };
            match self.fails {
                FailsTo::ImportFirst => {
                    let response = MessagesResponse { messages: Vec::new(), ..fetched.clone() };
                    let payload = Some(route::Payload::MessagesResponse(response));
                    let early = Route { id: route.id, path: 6, payload, acknowledged, ..Route::default() };
                    out.outside(NetworkRequest::Frames { conn, bytes: encoded(&[early]).into() });
                }
                FailsTo::DeduplicateFetched => {
                    let positions = fetched.messages.iter_mut().filter_map(|one| one.position.as_mut());
                    positions.for_each(|position| position.conversation += 1_000 * self.dialled[&conn]);
                }
                FailsTo::FetchInOrder => mix(&mut fetched.messages),
                _ => {}
            }
        }
        routes
    }

    /// Applies the bug to the `Route`s received from a client.
    fn taken(&self, mut routes: Vec<Route>) -> Vec<Route> {
        if matches!(self.fails, FailsTo::Deduplicate | FailsTo::KeepTheOrder) {
            for route in &mut routes {
                if let Some(route::Payload::Message(message)) = &mut route.payload {
                    message.number = None;
                }
            }
        }
        if self.fails == FailsTo::KeepTheOrder {
            routes.reverse();
        }
        routes
    }
}

impl Agent for Broken {
    type Msg = MessengerMessage;

    fn handle(&mut self, now: Time, input: Input<'_, MessengerMessage>, out: &mut Outbox<MessengerMessage>) {
        match &input {
            Input::Committed { record, .. } if self.early.remove(*record) => return,
            Input::Message { message: MessengerMessage::Changed { .. }, .. }
                if self.fails == FailsTo::SharePresence =>
            {
                return;
            }
            Input::Outside(NetworkEvent::Opened { conn, by: Opening::Dialled(_), .. }) => {
                self.dials += 1;
                self.dialled.insert(*conn, self.dials);
            }
            Input::Outside(NetworkEvent::Opened { conn, .. }) => drop(self.conns.insert(*conn)),
            Input::Outside(NetworkEvent::Closed { conn, .. }) => {
                self.conns.remove(conn);
                self.dialled.remove(conn);
                self.held.remove(conn);
            }
            Input::Outside(NetworkEvent::Frames { conn, frames }) => {
                let routes = frames.clone().filter_map(|frame| Route::decode(frame).ok()).collect();
                if self.dialled.contains_key(conn) {
                    let routes = self.fetched(*conn, routes, out);
                    return self.apply_frames(now, *conn, &routes, out);
                }
                return self.apply_frames(now, *conn, &self.taken(routes), out);
            }
            _ => {}
        }
        let mut outbox = Outbox::default();
        self.messenger.handle(now, input, &mut outbox);
        self.pass_on(now, outbox, out);
    }

    fn deadline(&self) -> Option<Time> {
        self.messenger.deadline()
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        let lost = match self.fails {
            FailsTo::KeepNumbers => b'i',
            FailsTo::KeepMessages => b'm',
            _ => 0,
        };
        let mut rows = self.messenger.take_rows();
        rows.retain(|row| row.key.first() != Some(&lost));
        rows
    }
}

fn encoded(routes: &[Route]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for route in routes {
        bytes.extend(
            u32::try_from(route.encoded_len()).expect("the length is within the limit").to_be_bytes(),
        );
        route.encode(&mut bytes).expect("writing to a vector cannot fail");
    }
    bytes
}

fn decoded(bytes: &[u8]) -> Vec<Route> {
    let (frames, _) = LengthFrames::split(bytes, usize::MAX).expect("the length is within the limit");
    frames.map(|frame| Route::decode(frame).expect("a Route")).collect()
}

/// The messages in a frame that pushes messages to a client.
fn messages_mut(route: &mut Route) -> &mut [Message] {
    match &mut route.payload {
        Some(route::Payload::MessagesResponse(pushed)) => &mut pushed.messages,
        _ => &mut [],
    }
}

/// The positions of pushed messages.
fn places(route: &Route) -> Vec<Position> {
    match &route.payload {
        Some(route::Payload::MessagesResponse(pushed)) => {
            pushed.messages.iter().filter_map(|message| message.position).collect()
        }
        _ => Vec::new(),
    }
}

/// Removes the last message of a history page, unless it is the only one.
fn drop_last(route: &mut Route) {
    if let (Some(route::Payload::MessagesResponse(page)), true) =
        (&mut route.payload, route.history_end.is_some())
        && page.messages.len() > 1
    {
        page.messages.pop();
    }
}

/// Returns a frame with the read marks of `route`, each reduced by one.
fn one_back(route: &Route) -> Route {
    let mut read_by = route.read_by.clone();
    for read in &mut read_by {
        read.position.sequence -= 1;
    }
    Route { path: 7, read_by, ..Route::default() }
}

/// Swaps the texts of two consecutive messages from the same sender and conversation.
fn mix(messages: &mut [Message]) {
    let of = |message: &Message| {
        (message.sender_id.clone(), message.position.as_ref().map(|position| position.conversation))
    };
    let pair = (1..messages.len()).find(|later| of(&messages[*later]) == of(&messages[later - 1]));
    if let Some((earlier, later)) = pair.map(|later| messages.split_at_mut(later)) {
        std::mem::swap(&mut earlier[earlier.len() - 1].payload, &mut later[0].payload);
    }
}
