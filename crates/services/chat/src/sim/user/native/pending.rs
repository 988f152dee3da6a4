//! A simulated user's requests other than messages: group changes, account deletion, presence and history.

use ovid_agent::time::Time;
use ovid_agent::{NoMessage, Outbox};

use super::super::super::journal::{HistoryRead, Observation};
use super::super::{requests, text_of};
use super::{Native, Timer};
use crate::proto::{ErrorCode, Route};
use crate::service::Sequence;
use crate::service::client::Answer;

/// A request that has no response yet.
#[derive(Debug)]
pub(super) enum PendingRequest {
    /// The next step in creating the group.
    GroupSetup,
    /// Leaving a group.
    Leaving(String),
    /// Deleting the user's account.
    Deleting,
    /// Requesting the list of contacts that are online.
    Who,
    /// Requesting a page of history. Holds the newer pages read so far, and the page size.
    History(HistoryRead, u32),
}

impl Native {
    /// Stays in the current cluster from now on, and requests presence periodically.
    pub(in crate::sim::user) fn settle(&mut self, now: Time) {
        self.observer.tour.clear();
        self.set(now, Timer::Who, (0, 1_000));
    }

    /// Leaves a group, if no pending request can add the user to it again.
    pub(in crate::sim::user) fn part(&mut self, now: Time, group: &str, out: &mut Outbox<NoMessage>) {
        let (user, cluster, group) =
            (self.observer.who.name.clone(), self.observer.cluster, group.to_owned());
        let clean = Observation::GroupComplete { cluster, group: group.clone(), is_clean: true };
        if self.client.is_logged_in() && self.observer.journal.borrow().contains(&clean) {
            self.observer.record(Observation::LeavingGroup { user, cluster, group: group.clone() });
            self.ask(now, requests::leave_group(&group), PendingRequest::Leaving(group));
            self.carry_out(now, out);
        }
    }

    /// Deletes the user, then registers a new one with the same name.
    pub(in crate::sim::user) fn delete(&mut self, now: Time, out: &mut Outbox<NoMessage>) {
        let (user, cluster) = (self.observer.who.name.clone(), self.observer.cluster);
        if self.client.is_logged_in() {
            self.deletes = true;
            self.observer.record(Observation::Deleting { user: user.clone(), cluster });
            self.ask(now, requests::delete(&user), PendingRequest::Deleting);
            self.carry_out(now, out);
        }
    }

    /// Reads the whole history of a conversation.
    pub(in crate::sim::user) fn read_history(&mut self, now: Time, of: &str, out: &mut Outbox<NoMessage>) {
        if !self.client.is_logged_in() {
            return;
        }
        let (user, cluster) = (self.observer.who.name.clone(), self.observer.cluster);
        let (begun, messages) = (self.observer.journal.borrow().len(), Vec::new());
        let looked =
            HistoryRead { client: self.observer.client, user, cluster, of: of.to_owned(), begun, messages };
        let limit = [1, 7, 50][self.rng.index(3)];
        self.ask(now, requests::history(of, None, limit), PendingRequest::History(looked, limit));
        self.carry_out(now, out);
    }

    pub(super) fn request_presence(&mut self, now: Time) {
        if self.client.is_logged_in() {
            self.ask(now, requests::who(), PendingRequest::Who);
        }
        self.set(now, Timer::Who, (1_000, 1_000));
    }

    pub(super) fn continue_group_setup(&mut self, now: Time) {
        let cluster = self.observer.cluster;
        let is_in_flight =
            self.pending_requests.values().any(|pending| matches!(pending, PendingRequest::GroupSetup));
        let Some(group_setup) = &mut self.group_setup else { return };
        if is_in_flight || !self.client.is_logged_in() {
            return;
        }
        let begins = group_setup.begins(cluster);
        let (next, group) = (group_setup.next(cluster), group_setup.group().to_owned());
        if let Some(route) = next {
            if begins {
                self.observer.record(Observation::GroupBegun { cluster, group });
            }
            self.ask(now, route, PendingRequest::GroupSetup);
        }
    }

    fn ask(&mut self, now: Time, route: Route, pending: PendingRequest) {
        let request = self.client.ask(now, route);
        self.pending_requests.insert(request, pending);
    }

    pub(super) fn answered(&mut self, now: Time, pending: PendingRequest, answer: Answer) {
        let (user, cluster) = (self.observer.who.name.clone(), self.observer.cluster);
        match (pending, answer) {
            (PendingRequest::GroupSetup, answer) => self.on_group_setup_answer(now, &answer),
            (PendingRequest::Leaving(group), Answer::Done) => {
                self.observer.record(Observation::LeftGroup { user, cluster, group });
            }
            (PendingRequest::Deleting, answer) => {
                if answer == Answer::Done {
                    self.observer.record(Observation::Deleted { user, cluster });
                }
                self.set(now, Timer::Recreate, (0, 0));
            }
            (PendingRequest::Who, Answer::Presence(presence)) => {
                self.observer.record(Observation::PresenceList { client: self.observer.client, presence });
            }
            (PendingRequest::History(mut looked, limit), Answer::History { messages, before }) => {
                let page = messages.iter().filter_map(|message| {
                    let place = self.observer.place(message.position.as_ref()?);
                    Some((place, message.sender_id.clone(), text_of(message)))
                });
                looked.messages = page.chain(std::mem::take(&mut looked.messages)).collect();
                match before {
                    Some(Sequence(before)) => {
                        let route = requests::history(&looked.of, Some(before), limit);
                        self.ask(now, route, PendingRequest::History(looked, limit));
                    }
                    None => self.observer.record(Observation::HistoryRead(looked)),
                }
            }
            // There is no such conversation, so record the history as it has been read so far.
            (PendingRequest::History(looked, _), Answer::Failed { code: ErrorCode::NotFound, .. }) => {
                self.observer.record(Observation::HistoryRead(looked));
            }
            _ => {}
        }
    }

    pub(super) fn presence(&self, user: String, online: bool) {
        self.observer.record(Observation::PresenceChange { client: self.observer.client, user, online });
    }

    fn on_group_setup_answer(&mut self, now: Time, answer: &Answer) {
        let cluster = self.observer.cluster;
        let Some(group_setup) = &mut self.group_setup else { return };
        match answer {
            Answer::Done => {
                if let Some((group, is_clean)) = group_setup.done(cluster, &self.observer.journal) {
                    self.observer.record(Observation::GroupComplete { cluster, group, is_clean });
                }
            }
            Answer::Failed { code: ErrorCode::Unknown, .. } => group_setup.record_unknown_outcome(cluster),
            _ => {}
        }
        self.set(now, Timer::Make, (0, 200));
    }
}
