//! Sends account queries to other clusters and combines their responses. An account query asks whether a
//! cluster holds a user's account, or whether a password is correct.

use std::time::Duration;

use log::warn;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{NetworkRequest, Outbox};

use super::super::accounts::{AccountAnswer, AccountQuery};
use super::super::known_clusters::KnownClusters;
use super::super::wire::frame;
use super::{Link, Subscriber};
use crate::proto::Account;
use crate::service::{Home, Origin, UserId, short_tag};

/// Pending queries by token, and responses that have not been taken yet.
#[derive(Debug, Default)]
pub(super) struct AccountQueries {
    pending: SortedMap<u64, PendingQuery>,
    answers: Vec<(u64, AccountAnswer)>,
}

#[derive(Debug)]
struct PendingQuery {
    request: AccountQuery,
    since: Time,
    /// The tags of clusters that have not answered.
    unanswered: SortedSet<String>,
    answered: Vec<Origin>,
    /// The accounts that were found, each with its hashing parameters.
    homes: Vec<(Home, String)>,
    /// Whether a cluster that should have been asked was skipped.
    is_incomplete: bool,
}

impl AccountQueries {
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether any query is waiting for this cluster's response.
    pub(super) fn is_waiting_for(&self, tag: &str) -> bool {
        self.pending.values().any(|query| query.unanswered.contains(tag))
    }

    /// The queries that are waiting for this cluster's response.
    pub(super) fn waiting_for<'a>(&'a self, tag: &'a str) -> impl Iterator<Item = &'a AccountQuery> {
        self.pending.values().filter(move |query| query.unanswered.contains(tag)).map(|query| &query.request)
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Handles a response. `account` is `None` if the cluster does not support account queries.
    pub(super) fn answered(&mut self, from: &Origin, id: i64, account: Option<Account>) {
        let Some(token) = id.checked_neg().and_then(|token| u64::try_from(token).ok()) else { return };
        let Some(query) = self.pending.get_mut(&token) else { return };
        if !query.unanswered.remove(&from.tag) {
            return;
        }
        query.answered.push(from.clone());
        match account.map(|account| (account.hashing, account.id, account.right)) {
            Some((Some(_), Some(_), right)) if query.request.proof.is_some() => {
                self.pending.remove(&token);
                self.answers.push((token, AccountAnswer::PasswordChecked(right == Some(true))));
            }
            Some((Some(hashing), Some(user), _)) => {
                query.homes.push((Home { cluster: from.clone(), user: UserId(user) }, hashing));
                let is_decided = !query.request.must_be_unique;
                self.end(token, is_decided);
            }
            _ => self.end(token, false),
        }
    }

    /// Completes a query if all clusters have responded, or at once if `is_final`.
    fn end(&mut self, token: u64, is_final: bool) {
        if self.pending.get(&token).is_some_and(|query| is_final || query.unanswered.is_empty())
            && let Some(PendingQuery { request, answered, unanswered, mut homes, is_incomplete, .. }) =
                self.pending.remove(&token)
        {
            if homes.len() > 1 {
                let user = request.user;
                warn!(
                    "messenger: several clusters have a user with this name user={user}: write to {user}@TAG"
                );
                homes.clear();
            }
            let answer = match homes.pop() {
                Some((home, hashing)) => AccountAnswer::Home(home, hashing),
                None => AccountAnswer::NotFound { answered, all: unanswered.is_empty() && !is_incomplete },
            };
            self.answers.push((token, answer));
        }
    }

    /// Completes the queries that have timed out.
    pub(super) fn expire(&mut self, now: Time) {
        while let Some((token, query)) = self.pending.first_key_value()
            && now.since(query.since) >= QUERY_TIMEOUT
        {
            let token = *token;
            self.end(token, true);
        }
    }
}

impl Subscriber {
    pub(in crate::service::clusters) fn ask<M>(
        &mut self,
        now: Time,
        request: AccountQuery,
        known: &KnownClusters,
        out: &mut Outbox<M>,
    ) {
        let is_target = |tag: &&String| match &request.only {
            Some(only) if known.tags().any(|tag| tag == only) => only == *tag,
            Some(only) => short_tag(only) == short_tag(tag),
            None => true,
        };
        let can_ask = self.settings.between.is_some() && self.queries.pending.len() < QUERIES_MAX;
        let mut unanswered: SortedSet<String> =
            known.tags().filter(|_| can_ask).filter(is_target).cloned().collect();
        let mut is_incomplete = !can_ask || (unanswered.is_empty() && request.only.is_some());
        if !request.waits {
            let is_lost = |tag: &String| {
                self.clusters.get(tag).is_some_and(|cluster| matches!(cluster.link, Link::Backoff(_)))
            };
            let before = unanswered.len();
            unanswered.retain(|tag| !is_lost(tag));
            is_incomplete |= unanswered.len() < before;
        }
        for tag in &unanswered {
            if let Some(Link::Up(up)) = self.clusters.get(tag).map(|cluster| &cluster.link) {
                out.outside(NetworkRequest::Frames { conn: up.conn, bytes: frame(&request.route()) });
            }
        }
        let token = request.token;
        let (answered, homes) = (Vec::new(), Vec::new());
        let query = PendingQuery { request, since: now, unanswered, answered, homes, is_incomplete };
        self.queries.pending.insert(token, query);
        self.queries.end(token, false);
        self.connect_all(now, known, out);
    }

    /// Takes the responses from other clusters, each with the token of its query.
    pub(in crate::service::clusters) fn take_answers(&mut self) -> Vec<(u64, AccountAnswer)> {
        std::mem::take(&mut self.queries.answers)
    }
}

/// The timeout for other clusters to respond. A cluster that is down delays registrations by this long, and
/// the log-ins of users whose account is not in this cluster.
const QUERY_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The maximum number of pending queries.
const QUERIES_MAX: usize = 1024;
