//! Queries about accounts on the connections to other clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{NetworkRequest, Outbox};

use super::super::accounts::{AccountAnswer, AccountQuery};
use super::super::known::Known;
use super::super::wire::frame;
use super::{Link, Pulling};
use crate::messenger::{Home, Origin, UserId};
use crate::proto::Account;

/// Unanswered queries by their tokens, and answers that were not taken yet.
#[derive(Debug, Default)]
pub(super) struct AccountQueries {
    pending: BTreeMap<u64, PendingQuery>,
    answers: Vec<(u64, AccountAnswer)>,
}

#[derive(Debug)]
struct PendingQuery {
    inquiry: AccountQuery,
    since: Time,
    /// The tags of clusters that have not answered.
    unanswered: BTreeSet<String>,
    answered: Vec<Origin>,
    /// Whether a cluster that should be asked was left out.
    is_incomplete: bool,
}

impl AccountQueries {
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether a query waits for this cluster's answer.
    pub(super) fn is_waiting_for(&self, tag: &str) -> bool {
        self.pending.values().any(|query| query.unanswered.contains(tag))
    }

    /// The queries that wait for this cluster's answer.
    pub(super) fn waiting_for<'a>(&'a self, tag: &'a str) -> impl Iterator<Item = &'a AccountQuery> {
        self.pending.values().filter(move |query| query.unanswered.contains(tag)).map(|query| &query.inquiry)
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Handles an answer. `account` is `None` if the cluster does not support such queries.
    pub(super) fn answered(&mut self, from: &Origin, id: i64, account: Option<Account>) {
        let Some(token) = id.checked_neg().and_then(|token| u64::try_from(token).ok()) else { return };
        let Some(query) = self.pending.get_mut(&token) else { return };
        if !query.unanswered.remove(&from.tag) {
            return;
        }
        query.answered.push(from.clone());
        match account.map(|account| (account.hashing, account.id, account.right)) {
            Some((Some(hashing), Some(user), right)) => {
                let answer = if query.inquiry.proof.is_some() {
                    AccountAnswer::PasswordChecked(right == Some(true))
                } else {
                    let home = Home { cluster: from.clone(), user: UserId(user) };
                    AccountAnswer::Home(home, hashing)
                };
                self.pending.remove(&token);
                self.answers.push((token, answer));
            }
            _ => self.end(token, false),
        }
    }

    /// Ends a query without a positive answer, if all clusters have answered or it is too late.
    fn end(&mut self, token: u64, too_late: bool) {
        if self.pending.get(&token).is_some_and(|query| too_late || query.unanswered.is_empty())
            && let Some(PendingQuery { answered, unanswered, is_incomplete, .. }) =
                self.pending.remove(&token)
        {
            let all = unanswered.is_empty() && !is_incomplete;
            self.answers.push((token, AccountAnswer::NotFound { answered, all }));
        }
    }

    /// Ends the queries that are too old.
    pub(super) fn expire(&mut self, now: Time) {
        while let Some((token, query)) = self.pending.first_key_value()
            && now.since(query.since) >= ANSWER_MAX
        {
            let token = *token;
            self.end(token, true);
        }
    }
}

impl Pulling {
    pub(in crate::messenger::clusters) fn ask<M>(
        &mut self,
        now: Time,
        inquiry: AccountQuery,
        known: &Known,
        out: &mut Outbox<M>,
    ) {
        let is_meant = |tag: &&String| inquiry.only.as_ref().is_none_or(|only| only == *tag);
        let can_ask = self.settings.between.is_some() && self.queries.pending.len() < QUERIES_MAX;
        let mut unanswered: BTreeSet<String> =
            known.tags().filter(|_| can_ask).filter(is_meant).cloned().collect();
        let mut is_incomplete = !can_ask || (unanswered.is_empty() && inquiry.only.is_some());
        if !inquiry.waits {
            let is_lost = |tag: &String| {
                self.clusters.get(tag).is_some_and(|cluster| matches!(cluster.link, Link::Backoff(_)))
            };
            let before = unanswered.len();
            unanswered.retain(|tag| !is_lost(tag));
            is_incomplete |= unanswered.len() < before;
        }
        for tag in &unanswered {
            if let Some(Link::Up(up)) = self.clusters.get(tag).map(|cluster| &cluster.link) {
                out.outside(NetworkRequest::Frames { conn: up.conn, bytes: frame(&inquiry.route()) });
            }
        }
        let token = inquiry.token;
        let query = PendingQuery { inquiry, since: now, unanswered, answered: Vec::new(), is_incomplete };
        self.queries.pending.insert(token, query);
        self.queries.end(token, false);
        self.reach_all(now, known, out);
    }

    /// The answers of other clusters, each with the token of its query.
    pub(in crate::messenger::clusters) fn take_answers(&mut self) -> Vec<(u64, AccountAnswer)> {
        std::mem::take(&mut self.queries.answers)
    }
}

/// How long other clusters may take to answer. One that is down delays the log-in of users who are not at home here
/// by this time, and no other log-in.
const ANSWER_MAX: Duration = Duration::from_millis(1_500);
/// The most unanswered queries.
const QUERIES_MAX: usize = 1024;
