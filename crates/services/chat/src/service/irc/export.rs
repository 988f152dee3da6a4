//! Exports a web client's own data in parts, in the format of `ovid chat export`.

use ovid_agent::Conn;
use ovid_irc::{ExportPart, Progress};

use super::super::{ConversationId, ReadRequest, Sequence, State, UserId};
use super::Chat;
use super::session::Pending;
use crate::export::{ConversationLine, Line, MessageLine, Tally, UserLine};
use crate::proto::{Route, route};

#[derive(Debug, Default)]
pub(super) struct Export {
    /// The conversations that have not been started, last first.
    ahead: Vec<ConversationId>,
    /// The rest of the current conversation.
    rest: Option<ReadRequest>,
    tally: Tally,
    /// The lines that the client has not taken yet.
    bytes: Vec<u8>,
    is_complete: bool,
}

impl Export {
    fn new(state: &State, user: UserId, unix_ms: u64) -> Self {
        let mut export = Self { ahead: state.conversations_of(user).collect(), ..Self::default() };
        export.ahead.reverse();
        if let Some(line) = UserLine::of(state, user) {
            let cluster = state.key().map(|key| key.identity().0);
            export.write(&Line::head(unix_ms, cluster.as_ref().map(|it| &it[..]), Some(&line.name)));
            export.write(&Line::User(line));
        }
        export
    }

    fn write(&mut self, line: &Line) {
        self.bytes.extend(self.tally.add(line));
    }

    /// Starts the next conversation that the user is still in, or ends the export.
    fn begin_conversation(&mut self, state: &State, user: UserId) {
        let (id, line, last) = loop {
            let Some(id) = self.ahead.pop() else {
                self.is_complete = true;
                return self.write(&self.tally.end());
            };
            if let Some(conversation) = state.conversation(id)
                && let Some((since, name)) = conversation.since(user).zip(state.user(user).map(|it| &it.name))
            {
                let first = conversation.first().max(Sequence(since.0 + 1));
                break (
                    id,
                    ConversationLine::of(state, id, conversation, first).seen_by(name),
                    conversation.last(),
                );
            }
        };
        self.write(&Line::Conversation(line));
        self.rest = Some(ReadRequest { upto: last, bytes_max: PART_BYTES, ..ReadRequest::all(user, id) });
    }

    pub(super) fn take_part(&mut self) -> ExportPart {
        ExportPart { bytes: std::mem::take(&mut self.bytes).into(), is_last: self.is_complete }
    }
}

impl Chat<'_, '_> {
    /// Prepares the next part of the client's export.
    pub(super) fn export(&mut self, client: Conn, from_start: bool) -> Progress {
        let (state, Some(user)) = (self.turn.state, self.user(client)) else { return Progress::Done };
        let Some(session) = self.sessions.get_mut(&client) else { return Progress::Done };
        if from_start {
            session.export = Some(Export::new(state, user, self.turn.unix_ms));
        }
        let Some(export) = &mut session.export else { return Progress::Done };
        if export.rest.is_none() {
            export.begin_conversation(state, user);
        }
        export.rest.map_or(Progress::Done, |rest| self.ask_history(client, rest, Pending::Export))
    }

    pub(super) fn add_to_export(&mut self, client: Conn, route: &Route) {
        let export = self.sessions.get_mut(&client).and_then(|session| session.export.as_mut());
        let (Some(export), Some(route::Payload::MessagesResponse(response))) = (export, &route.payload)
        else {
            return;
        };
        let Some(mut rest) = export.rest else { return };
        for message in &response.messages {
            let line = MessageLine::of(rest.conversation.0, message.clone());
            rest.from = Sequence(line.number + 1);
            export.write(&Line::Message(line));
        }
        export.rest = route.history_end.is_some_and(|end| end.more).then_some(rest);
    }
}

const PART_BYTES: usize = 128 * 1024;
