//! Leader election among the members. Also handles the changes that operators request.
//!
//! The log itself needs no leader, but services have tasks that only one member should run. A member claims
//! leadership of a term by publishing to the stream, and the first claim for each term wins. The leader sends
//! its heartbeats through core NATS, which does not store them. Because heartbeats go through the NATS
//! servers, a leader is replaced when it loses contact with those servers, but not when members only lose
//! contact with each other.

use std::time::Duration;

use ovid_agent::codec::{Encoded, Reader};
use ovid_agent::time::Time;
use ovid_agent::{Index, Term};

use super::state::Body;
use super::{JetStream, Phase, TICK};
use crate::replicated::{Change, ChangeError, LogOutput, MemberId};

#[derive(Debug, Default)]
pub(super) struct Leadership {
    /// The term in which this member is the leader, as last reported to the service.
    reported: Option<Term>,
    /// The election timer: the current term and the expiry time. When it expires, this member claims
    /// leadership of the next term.
    claim: Option<(Term, Time)>,
    change: Option<PendingChange>,
    /// When this member last sent or received the leader's heartbeat.
    pub(super) contact_at: Option<Time>,
}

/// A change that completes when `leader` is elected or, if `leader` is `None`, when this member is ready.
#[derive(Debug)]
struct PendingChange {
    token: u64,
    leader: Option<String>,
    until: Time,
}

impl JetStream {
    pub(super) fn leads(&self) -> bool {
        self.is_ready() && self.state.leader.as_ref() == Some(&self.name)
    }

    pub(super) fn tick_leadership(&mut self) {
        let term = self.state.term;
        if self.leads() {
            let heartbeat = (self.state.log, term, self.state.position).encoded();
            self.connection.publish(&self.settings.heartbeat_subject(), &heartbeat);
            self.leadership.contact_at = Some(self.now);
        }
        if self.leads() || !self.is_ready() {
            self.leadership.claim = None;
            return;
        }
        match self.leadership.claim.filter(|(after, _)| *after == term) {
            Some((_, at)) if self.clock < at => return,
            None if self.state.leader.is_some() => {}
            _ => self.publish(Body::Lead { term: term.next(), member: self.name.clone() }),
        }
        self.leadership.claim =
            Some((term, self.clock + self.rng.duration(ELECTION_TIMEOUT, 2 * ELECTION_TIMEOUT)));
    }

    pub(super) fn on_heartbeat(&mut self, bytes: &[u8]) {
        if let Ok((log, term, position)) = Reader::copying(bytes).read_all::<(u64, Term, Index)>()
            && log == self.state.log
            && term >= self.state.term
        {
            (self.leadership.claim, self.leadership.contact_at) = (None, Some(self.now));
            self.reading.last_known = self.reading.last_known.max(position);
        }
    }

    /// Handles a lost link to member `id`. If that member is the leader, shortens the election timeout.
    pub(super) fn suspect_leader(&mut self, id: MemberId) {
        if self.state.leader.as_deref().map(MemberId::of) == Some(id) {
            self.leadership.claim = Some((self.state.term, self.clock + 3 * TICK));
        }
    }

    /// Reports leadership changes and the result of a pending change.
    pub(super) fn settle_leadership(&mut self) {
        let leads = self.leads().then_some(self.state.term);
        if leads != self.leadership.reported {
            if std::mem::replace(&mut self.leadership.reported, leads).is_some() {
                self.out.push(LogOutput::Leads(false));
            }
            if leads.is_some() {
                self.out.push(LogOutput::Leads(true));
            }
        }
        let Some(PendingChange { token, leader, until }) = &self.leadership.change else { return };
        let result = if self.is_ready() && (leader.is_none() || *leader == self.state.leader) {
            Ok(())
        } else if *until <= self.clock || matches!(self.phase, Phase::Failed(_)) {
            Err(ChangeError::NoLeader)
        } else {
            return;
        };
        self.out.push(LogOutput::Changed { token: *token, result });
        (self.leadership.change, self.reading.may_recreate) = (None, false);
    }

    pub(super) fn request_change(&mut self, token: u64, change: Change) {
        let leader = match change {
            // Members of a JetStream log do not vote, so this only changes the member list shown in the
            // status.
            Change::SetVoters(members) => {
                self.announce_members(members);
                return self.out.push(LogOutput::Changed { token, result: Ok(()) });
            }
            Change::AddLearner(_) | Change::Remove(_) => Err(ChangeError::Refused(
                "members of a log on JetStream have no votes: add or remove them in the configuration"
                    .to_owned(),
            )),
            _ if self.leadership.change.is_some() => Err(ChangeError::Busy),
            Change::Transfer(member) => self.transfer(&member).map(|()| Some(member)),
            Change::ContinueAlone(member) => {
                self.recreate_stream(&member).map(|()| None).map_err(ChangeError::Refused)
            }
        };
        match leader {
            Ok(leader) => {
                self.leadership.change =
                    Some(PendingChange { token, leader, until: self.clock + CHANGE_TIMEOUT });
            }
            Err(error) => self.out.push(LogOutput::Changed { token, result: Err(error) }),
        }
    }

    fn transfer(&mut self, member: &str) -> Result<(), ChangeError> {
        if !self.is_ready() {
            return Err(ChangeError::NoLeader);
        }
        if member != self.name && !self.peers.is_up(MemberId::of(member)) {
            return Err(ChangeError::Refused(format!("{member} is not a running member")));
        }
        if self.state.leader.as_deref() != Some(member) {
            self.publish(Body::Lead { term: self.state.term.next(), member: member.to_owned() });
        }
        Ok(())
    }

    /// Allows this member to recreate a lost stream. The new stream continues after the last applied message.
    fn recreate_stream(&mut self, member: &str) -> Result<(), String> {
        if member != self.name {
            return Err(format!("this member is {}: run the command on {member}", self.name));
        }
        if !self.reading.is_stream_missing {
            let stream = &self.settings.stream;
            return Err(format!(
                "the servers do not report the stream {stream} as missing: if it is damaged, delete it first"
            ));
        }
        if self.furthest_position() > self.state.position {
            return Err(
                "another member has applied more messages: run the command on the member with the highest `applied`"
                    .to_owned(),
            );
        }
        self.reading.may_recreate = true;
        Ok(())
    }
}

/// The election timeout is chosen at random between this value and twice this value.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
