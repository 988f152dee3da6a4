//! Translates web searches into the chat's protocol.

use ovid_agent::Conn;
use ovid_irc::{Event, Events, Progress};

use super::Chat;
use super::session::Pending;
use crate::proto::{ErrorCode, MessagesRequest, Route, SearchRequest, route};

impl Chat<'_, '_> {
    pub(super) fn search(
        &mut self,
        client: Conn,
        words: String,
        only: Option<&str>,
        limit: usize,
        cursor: Option<String>,
    ) -> Progress {
        // Map an unknown name to id 0, which no conversation has, so that the chat rejects the search.
        let conversation = only.map(|name| self.find_conversation(client, name).map_or(0, |id| id.0));
        let search = Some(SearchRequest { words, conversation, limit: limit.try_into().ok() });
        let rest = cursor.map(|id| MessagesRequest { id, ..MessagesRequest::default() });
        let payload = rest.map(route::Payload::MessagesRequest);
        self.ask(client, Route { payload, search, ..Route::default() }, Pending::Search)
    }

    pub(super) fn found(&mut self, client: Conn, route: &Route, events: &mut Events) {
        let Some(route::Payload::MessagesResponse(response)) = &route.payload else { return };
        let items =
            response.messages.iter().filter_map(|message| self.said(client, message)).map(Event::Said);
        let is_complete = route.history_end.is_some_and(|end| !end.more);
        events.reply(Event::Found { items: items.collect(), is_complete });
        if let Some(session) = self.sessions.get_mut(&client) {
            session.search_cursor = response.id.clone().filter(|_| !is_complete);
        }
    }
}

pub(super) fn refusal(code: ErrorCode, text: String) -> Event {
    let code = match code {
        ErrorCode::NotFound => "INVALID_TARGET",
        ErrorCode::Invalid => "INVALID_PARAMS",
        _ => "TEMPORARILY_UNAVAILABLE",
    };
    Event::Fail { command: "SEARCH", code, about: Vec::new(), text }
}
