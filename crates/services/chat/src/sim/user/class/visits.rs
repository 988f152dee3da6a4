//! The redelivery check for class clients, the legacy 2017 clients that never acknowledge messages. After all
//! faults have ended, such a client logs in twice; each session is a *visit*. Messages that it received
//! before sending a request in the first visit count as read, and must not be delivered again in the second.

use ovid_agent::time::Time;
use ovid_agent::{NoMessage, Outbox};

use super::{Class, Observation, Stage, Timer, send};
use crate::proto::Route;

/// A client's progress through the redelivery check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Visit {
    None,
    First,
    Requested,
    /// The client sends messages until one is accepted, which shows that the log is working. The server
    /// proposed the read mark long before, so the mark must then be committed too.
    Writing,
    Written,
    Second,
    Done,
}

impl Class {
    /// Starts the first visit.
    pub(in crate::sim::user) fn visit(&mut self, now: Time, out: &mut Outbox<NoMessage>) {
        self.visit = Visit::First;
        self.observer.record(Observation::VisitRequested { client: self.observer.client });
        self.leave(now, out);
    }

    pub(super) fn visit_online(&mut self, now: Time) {
        if matches!(self.visit, Visit::First | Visit::Second) {
            let (client, again) = (self.observer.client, self.visit == Visit::Second);
            self.observer.record(Observation::VisitBegun { client, again });
            self.set(now, Timer::Visit, (1_000, 1_000));
            self.timers.at.remove(&Timer::Ping);
        }
    }

    pub(super) fn continue_visit(&mut self, now: Time, out: &mut Outbox<NoMessage>) {
        match (self.visit, self.stage) {
            (Visit::First, Stage::Online { conn }) => {
                self.visit = Visit::Requested;
                self.observer.record(Observation::RequestSent { client: self.observer.client });
                let id = self.request();
                send(&Route { id, ..Route::default() }, conn, out);
                self.set(now, Timer::Visit, (COUNTED_AFTER_MS, COUNTED_AFTER_MS));
            }
            (Visit::Requested | Visit::Writing, _) => {
                self.visit = Visit::Writing;
                if self.unanswered.is_empty() {
                    let own = self.observer.who.name.clone();
                    self.write(&own, 0, out);
                }
                self.set(now, Timer::Visit, (1_000, 1_000));
            }
            (Visit::Written, _) => {
                self.visit = Visit::Second;
                self.leave(now, out);
            }
            (Visit::Second, Stage::Online { .. }) => {
                self.visit = Visit::Done;
                self.observer.record(Observation::VisitDone { client: self.observer.client });
                self.set(now, Timer::Ping, (200, 500));
            }
            _ => {}
        }
    }
}

/// How long the client waits after its request, so that the server has certainly proposed the read mark. The
/// wait allows for one retry: the server repeats a proposal that has no result after 5 s.
const COUNTED_AFTER_MS: u64 = 8_000;
