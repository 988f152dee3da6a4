//! Runs search requests. Between its steps, a [`Search`] waits for the full-text index in the Postgres
//! archive, for a disk read, or for its next time slice.

use std::time::Duration;

use log::warn;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Conn, Done, log_throttle};

use super::super::archive::index::{Candidates, INDEX_TIMEOUT};
use super::super::search::Search;
use super::super::{ConversationId, Messages, ReadRequest, State};
use super::history::receiver;
use super::remote::Reading;
use super::{Front, Turn, wire};
use crate::proto::{ErrorCode, HistoryEnd, SearchRequest, messages_request};

/// The tokens of index queries. They have their own range, so that a late result is not mistaken for the
/// result of a password computation.
pub(in crate::service) const INDEX_TOKENS: std::ops::Range<u64> = 1 << 55..1 << 56;

/// The searches of one server.
#[derive(Debug, Default)]
pub(super) struct Searches {
    /// The running searches, keyed by the token that each is waiting for.
    running: SortedMap<u64, Running>,
    /// The number of searches that queried the index. `indexed` counts those that got a response in time.
    asked: u64,
    indexed: u64,
    failures: u64,
}

#[derive(Debug)]
struct Running {
    conn: Conn,
    id: i64,
    search: Search,
    /// The outstanding read.
    reading: Option<ReadRequest>,
    /// The time at which the search resumes, even if the awaited result has not arrived.
    resume_at: Time,
    /// The deadline for responding with the results found so far.
    until: Time,
}

impl Searches {
    pub(super) fn awaits(&self, token: u64) -> bool {
        self.running.contains_key(&token)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.running.values().map(|running| running.resume_at).min()
    }
}

impl Front {
    pub(super) fn search(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        id: i64,
        request: &SearchRequest,
        cursor: Option<&str>,
    ) {
        let Some(user) = self.session(conn).map(|session| session.user) else { return };
        let only = request.conversation.map(ConversationId);
        let own = self.searches.running.values().filter(|running| running.search.user == user).count();
        let search = if own >= SEARCHES_PER_USER_MAX || self.searches.running.len() >= SEARCHES_MAX {
            Err((ErrorCode::Busy, "too many searches are in progress"))
        } else if only.is_some_and(|only| turn.state.mark(user, only).is_none()) {
            Err((ErrorCode::NotFound, "there is no such conversation"))
        } else {
            Search::new(turn.state, user, request, cursor).map_err(|why| (ErrorCode::Invalid, why))
        };
        let search = match search {
            Ok(search) => search,
            Err((code, why)) => return self.answer(turn.now, conn, &wire::failed(id, code, why)),
        };
        let archive = self.settings.archive.as_ref();
        let query = archive.and_then(|archive| {
            Candidates::request(archive, turn.state, &request.words, search.firsts(), search.start())
        });
        // Start the search only after the current input has been handled. Searches that arrive together are
        // then all running at once, and so all count against the limit.
        let (token, mut resume_at) = (INDEX_TOKENS.start + self.token(), turn.now);
        if let Some(query) = query {
            self.searches.asked += 1;
            resume_at = turn.now + INDEX_TIMEOUT;
            turn.out.compute(token, query);
        }
        let running =
            Running { conn, id, search, reading: None, resume_at, until: turn.now + SEARCH_TIMEOUT };
        self.searches.running.insert(token, running);
    }

    pub(in crate::service) fn search_counters(&self) -> [(&'static str, u64); 2] {
        [("archive_searches", self.searches.asked), ("archive_searches_answered", self.searches.indexed)]
    }

    pub(in crate::service) fn on_index_answer(&mut self, turn: &mut Turn<'_>, token: u64, done: &Done) {
        if let Done::Failed(why) = done
            && log_throttle::should_log(&mut self.searches.failures)
        {
            warn!("messenger: searching without the archive: {why}");
        }
        let Some(mut running) = self.searches.running.remove(&token) else { return };
        if let Done::Selected(rows) = done
            && let Some(candidates) = Candidates::read(rows)
        {
            self.searches.indexed += 1;
            running.search.narrow(&candidates);
        }
        self.resume_search(turn, running);
    }

    pub(super) fn on_search_read(
        &mut self,
        turn: &mut Turn<'_>,
        token: u64,
        finish: impl FnOnce(&State, &ReadRequest) -> Messages,
    ) {
        let Some(mut running) = self.searches.running.remove(&token) else { return };
        if let Some(wanted) = running.reading.take() {
            running.search.on_read(finish(turn.state, &wanted));
        }
        self.resume_search(turn, running);
    }

    pub(super) fn searches_due(&mut self, turn: &mut Turn<'_>) {
        let due = self.searches.running.iter().filter(|(_, running)| running.resume_at <= turn.now);
        for token in due.map(|(token, _)| *token).collect::<Vec<_>>() {
            if let Some(running) = self.searches.running.remove(&token) {
                self.resume_search(turn, running);
            }
        }
    }

    fn resume_search(&mut self, turn: &mut Turn<'_>, mut running: Running) {
        // The connection may be closed, or another user may have logged in on it.
        if self.session(running.conn).is_none_or(|session| session.user != running.search.user) {
            let answer = wire::failed(running.id, ErrorCode::NotLoggedIn, "the session has ended");
            return self.answer(turn.now, running.conn, &answer);
        }
        let mut token = self.token();
        running.resume_at = turn.now + YIELD_DELAY;
        for _ in 0..READS_PER_TURN {
            let Some(wanted) = running.search.next_read().filter(|_| turn.now < running.until) else {
                return self.answer_search(turn, &running);
            };
            match self.begin_read(turn, &wanted) {
                Reading::Done(messages) => {
                    self.budget.spend(turn.now, messages.cost());
                    running.search.on_read(messages);
                    if self.budget.is_spent() {
                        break;
                    }
                }
                Reading::Later(of_read, wanted) => {
                    (running.reading, running.resume_at) = (Some(wanted), running.until);
                    token = of_read;
                    break;
                }
            }
        }
        self.searches.running.insert(token, running);
    }

    fn answer_search(&mut self, turn: &mut Turn<'_>, running: &Running) {
        // A client that follows the cursor of a search without progress would never finish.
        if !running.search.has_read && running.search.next_read().is_some() {
            let answer =
                wire::failed(running.id, ErrorCode::Busy, "the messages cannot be read at the moment");
            self.answer(turn.now, running.conn, &answer);
            return self.process_held(turn, running.conn);
        }
        let mut fields = Vec::new();
        for (id, message) in running.search.results(turn.state) {
            let Some(conversation) = turn.state.conversation(id) else { continue };
            let to = receiver(turn.state, conversation, message).unwrap_or_default();
            wire::put_message(conversation.kind(), &to, id, message, &mut fields);
        }
        let cursor = running.search.cursor().map(|cursor| cursor.to_string());
        let end = HistoryEnd { more: cursor.is_some(), before: None };
        self.answer_messages(
            turn,
            running.conn,
            running.id,
            (messages_request::Type::User, &cursor.unwrap_or_default()),
            &fields,
            Some(end),
        );
        self.process_held(turn, running.conn);
    }
}

const SEARCHES_MAX: usize = 64;
const SEARCHES_PER_USER_MAX: usize = 4;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// After this many in-memory reads a search yields, so that other clients are served.
const READS_PER_TURN: usize = 16;
const YIELD_DELAY: Duration = Duration::from_millis(1);
