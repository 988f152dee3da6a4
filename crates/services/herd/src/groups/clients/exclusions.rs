//! The groups that the node follows although the user is shut out of them. Clients do not show these groups.
//! A connected client is told at once. That may be a session whose page is closed, so the next client that
//! lists its conversations gets a notice too.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::Conn;
use ovid_irc::{Event, Events, Person, Stamp};

use super::Chat;
use crate::groups::message::GroupId;
use crate::groups::node::Exclusion;
use crate::groups::person::to_base32;
use crate::groups::policy::PolicyChange;

impl Chat<'_> {
    pub(super) fn restore_exclusions(&mut self, former: &BTreeMap<String, Bytes>) {
        for (id, _) in self.node.groups().filter(|(id, _)| self.node.exclusion(*id).is_some()) {
            self.state.excluded.insert(id, former.contains_key(&told_name(id)));
        }
    }

    /// Hides a group or shows it again, if the user's membership has changed.
    pub(super) fn update_exclusion(&mut self, id: GroupId, events: &mut Events) {
        let Some(channel) = self.channel_name(id) else { return };
        let Some(exclusion) = self.node.exclusion(id) else {
            if self.forget_exclusion(id) {
                for conn in self.state.all() {
                    self.unhide(conn, id, events);
                }
            }
            return;
        };
        if self.state.excluded.contains_key(&id) {
            return;
        }
        let (who, stamp) = (self.own(), Stamp { id: None, time_ms: self.unix_ms() });
        let parted = |why: &str| Event::Parted {
            who: Arc::clone(&who),
            channel: Arc::clone(&channel),
            why: Some(why.into()),
            stamp: stamp.clone(),
        };
        let event = match exclusion {
            Exclusion::Removed => Event::Kicked {
                by: self.remover(id),
                nick: Arc::clone(&who.nick),
                channel: Arc::clone(&channel),
                why: "removed from the group".into(),
            },
            Exclusion::Left => parted("left on another machine"),
            Exclusion::InvitationClosed => parted("the invitation is closed"),
        };
        events.send(self.state.viewers(id), event);
        self.state.excluded.insert(id, false);
        for session in self.state.sessions.values_mut() {
            session.hidden.insert(id);
        }
    }

    /// Returns whether the user was shut out of this group.
    pub(super) fn forget_exclusion(&mut self, id: GroupId) -> bool {
        let was_told = self.state.excluded.remove(&id);
        if was_told == Some(true) {
            self.node.stored.set(told_name(id), None);
        }
        was_told.is_some()
    }

    /// Sends a client the notices that the user has not had yet.
    pub(super) fn tell_exclusions(&mut self, client: Conn, events: &mut Events) {
        let untold: Vec<GroupId> = self.state.excluded.iter().filter(|it| !*it.1).map(|it| *it.0).collect();
        let notices: Vec<String> = untold.iter().filter_map(|id| self.exclusion_notice(*id)).collect();
        if !notices.is_empty() {
            events.send([client], Event::Remark(notices.join(" ")));
        }
        for id in untold {
            self.state.excluded.insert(id, true);
            self.node.stored.set(told_name(id), Some(Bytes::new()));
        }
    }

    /// Says why the user is shut out of a group, if they are.
    fn exclusion_notice(&self, id: GroupId) -> Option<String> {
        let channel = self.channel_name(id)?;
        // The page keeps a notice with "a member of" in place of its own, until the user joins again.
        let ended = format!("You are no longer a member of {channel}.");
        Some(match self.node.exclusion(id)? {
            Exclusion::Removed => {
                format!("{} has removed you from {channel}. {ended}", self.remover(id).nick)
            }
            Exclusion::Left => format!("You have left {channel} on another machine. {ended}"),
            Exclusion::InvitationClosed => {
                format!(
                    "Your invitation to {channel} is closed: ask for a new one. You are not a member of {channel}."
                )
            }
        })
    }

    fn remover(&self, id: GroupId) -> Arc<Person> {
        let removal = PolicyChange::Removed { person: self.me(), yes: true };
        self.setter_or_service(id, |change| *change == removal)
    }
}

fn told_name(group: GroupId) -> String {
    format!("told/{}", to_base32(&group.0))
}
