//! Reports the node's connection state, and the delivery state of the user's messages, to the clients.
//!
//! Web clients get every change. An IRC client cannot update a line that it has already shown, so it gets one
//! notice per conversation instead. Notices cover only messages that are still undelivered after
//! [`NOTICE_DELAY`].

use std::collections::VecDeque;
use std::net::IpAddr;
use std::ops::Bound::Unbounded;
use std::time::Duration;

use ovid_agent::Conn;
use ovid_agent::grid::hosts;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_irc::web_client::WebFrontEnd;
use ovid_irc::{self as irc, Event, Events, Overview, Said, WEB_CLIENTS_FROM};

use super::{Chat, message_ids};
use crate::groups::message::{GroupId, MessageId, Stream};
use crate::groups::node::{Connection, Delivery, StatusEvent};

const NOTICE_DELAY: Duration = Duration::from_secs(2);
/// How many undelivered messages are watched per group. A web client sees state changes of older messages
/// only when it reloads.
const WATCHED_MAX: usize = 200;

/// The status as last reported to the clients.
#[derive(Default)]
pub(super) struct Status {
    connection: Option<Connection>,
    /// The user's undelivered messages, oldest first.
    watched: SortedMap<GroupId, VecDeque<Watched>>,
    /// The groups with a new watched message.
    written: SortedSet<GroupId>,
    /// The last notice about each group that has undelivered messages.
    noticed: SortedMap<GroupId, Delivery>,
    /// When to check whether a group needs a notice.
    notice_at: SortedMap<GroupId, Time>,
}

struct Watched {
    id: MessageId,
    since: Time,
    /// The delivery state that was last reported to the clients, if any.
    delivery: Option<Delivery>,
}

impl Status {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.notice_at.values().min().copied()
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.watched.remove(&group);
        self.noticed.remove(&group);
    }
}

impl Chat<'_> {
    /// Watches the messages that were undelivered before the restart.
    pub(super) fn restore_status(&mut self) {
        let messages = self.node.groups().flat_map(|(group, followed)| {
            followed.follower().history().range(Unbounded, Unbounded).map(move |message| (group, message.id))
        });
        let undelivered = messages.filter(|(group, id)| !is_final(self.node.delivery(*group, *id)));
        for (group, id) in undelivered.collect::<Vec<_>>() {
            self.watch(group, id);
        }
    }

    /// Starts watching the delivery state of one of the user's messages.
    pub(super) fn watch(&mut self, group: GroupId, id: MessageId) {
        if self.node.delivery(group, id).is_none() {
            return;
        }
        let watched = self.state.status.watched.entry(group).or_default();
        if watched.len() >= WATCHED_MAX {
            watched.pop_front();
        }
        watched.push_back(Watched { id, since: self.now, delivery: None });
        self.state.status.written.insert(group);
    }

    /// Reports changes in the connection state and the delivery states, and sends the notices that are due.
    pub(super) fn report_status(&mut self, web: &mut WebFrontEnd, events: &mut Events) {
        let mut groups = SortedSet::new();
        while let Some(event) = self.node.next_status() {
            match event {
                StatusEvent::Delivery(group) => _ = groups.insert(group),
                StatusEvent::Membership(group) => self.update_exclusion(group, events),
                StatusEvent::Connection => {}
            }
        }
        let connection = self.node.connection();
        let former = self.state.status.connection.replace(connection);
        if former != Some(connection) {
            web.overview_changed();
        }
        if former.is_some_and(|former| former.is_connected != connection.is_connected) {
            events.send(self.irc_clients(), Event::Remark(connection.to_string()));
        }
        for group in std::mem::take(&mut self.state.status.written) {
            self.update_page(group, true, web);
        }
        for group in groups {
            self.update_page(group, false, web);
        }
        let due = self.state.status.notice_at.iter().filter(|(_, at)| **at <= self.now);
        for group in due.map(|(group, _)| *group).collect::<Vec<_>>() {
            self.state.status.notice_at.remove(&group);
            self.send_notice(group, events);
        }
    }

    /// Sends a newly connected IRC client the connection state and the current delivery notices.
    pub(super) fn greet_with_status(&self, client: Conn, events: &mut Events) {
        events.send([client], Event::Remark(self.node.connection().to_string()));
        for (group, delivery) in &self.state.status.noticed {
            events.send([client], self.notice_about(*group, &delivery.to_string()));
        }
    }

    pub(super) fn delivery_of(&self, said: &Said) -> Option<irc::Delivery> {
        let groups = self.node.groups().map(|(group, _)| group);
        let id = said.stamp.id.as_deref().filter(|_| said.from.nick == self.state.own.0)?;
        let (group, name) = message_ids::find(groups, id)?;
        let id = MessageId { stream: Stream { author: self.me(), start: name.start }, number: name.number };
        self.node.delivery(group, id).map(shown)
    }

    pub(super) fn node_overview(&self) -> Overview {
        let (mut overview, connection) = (Overview::default(), self.node.connection());
        overview.connection = Some((connection.is_connected, connection.to_string()));
        let relays = self.node.relay_addresses();
        let is_local =
            |ip: IpAddr| hosts::name_of(ip).map_or(ip.is_loopback(), |name| hosts::is_localhost(&name));
        let connect = match relays.into_iter().find(|address| !is_local(address.ip())).map(hosts::shown) {
            Some(address) => format!("Your friend joins the same node as you: `ovid herd --join {address}`"),
            None => "Connect your nodes. On the same local network, you both start with `ovid herd --lan`. \
                Otherwise, a machine that you both can reach runs `ovid herd --listen 0.0.0.0`, and \
                you both start with `ovid herd --join HOST`."
                .to_owned(),
        };
        overview.guide = vec![
            connect,
            "Press \"New private group\", then \"Invite\" and \"Create an invitation\".".to_owned(),
            "Send the invitation to your friend, who pastes it into the field next to \"Open\".".to_owned(),
            "Write in the group, or choose your friend among its members for a direct conversation."
                .to_owned(),
        ];
        (overview.founds, overview.writes_invitations) = (true, true);
        overview
    }

    /// Finding a delivery state hashes the message, so a write updates `only_new` messages.
    fn update_page(&mut self, group: GroupId, only_new: bool, web: &mut WebFrontEnd) {
        let Status { watched, notice_at, .. } = &mut self.state.status;
        let Some(messages) = watched.get_mut(&group) else { return };
        messages.retain_mut(|message| {
            if only_new && message.delivery.is_some() {
                return true;
            }
            let delivery = self.node.delivery(group, message.id);
            if std::mem::replace(&mut message.delivery, delivery) != delivery {
                web.delivery_changed(&message_ids::format(group, message.id), delivery.map(shown));
                notice_at.entry(group).or_insert(self.now + NOTICE_DELAY);
            }
            !is_final(delivery)
        });
        if messages.is_empty() {
            watched.remove(&group);
        }
    }

    /// Sends IRC clients the worst delivery state among the group's overdue messages, if it differs from the
    /// last notice.
    fn send_notice(&mut self, group: GroupId, events: &mut Events) {
        let Status { watched, noticed, notice_at, .. } = &mut self.state.status;
        let messages = watched.get(&group).into_iter().flatten();
        let (old, new): (Vec<_>, Vec<_>) =
            messages.partition(|message| message.since + NOTICE_DELAY <= self.now);
        notice_at.extend(new.first().map(|message| (group, message.since + NOTICE_DELAY)));
        let deliveries = old.iter().filter_map(|message| message.delivery);
        let text = match deliveries.min_by_key(|delivery| shown(*delivery)) {
            Some(least) if noticed.insert(group, least) != Some(least) => least.to_string(),
            None if new.is_empty() && noticed.remove(&group).is_some() => {
                // Public groups have no receipts.
                let is_private = self.node.group(group).is_some_and(|it| it.follower().group().is_sealed());
                if is_private { "delivered" } else { "sent" }.to_owned()
            }
            _ => return,
        };
        events.send(self.irc_clients(), self.notice_about(group, &text));
    }

    fn notice_about(&self, group: GroupId, state: &str) -> Event {
        let name = self.channel_name(group).unwrap_or_else(|| self.node.label(group).into());
        Event::Remark(format!("Your messages to {name}: {state}"))
    }

    fn irc_clients(&self) -> impl Iterator<Item = Conn> + use<> {
        self.state.all().into_iter().filter(|conn| *conn < WEB_CLIENTS_FROM)
    }
}

fn is_final(delivery: Option<Delivery>) -> bool {
    delivery.is_none_or(|delivery| shown(delivery) == irc::Delivery::Delivered)
}

fn shown(delivery: Delivery) -> irc::Delivery {
    match delivery {
        Delivery::Waiting => irc::Delivery::Waiting,
        Delivery::Unreachable => irc::Delivery::Unreachable,
        Delivery::OutboxFull => irc::Delivery::Full,
        Delivery::Held => irc::Delivery::Held,
        Delivery::Delivered { to, of } if to < of => irc::Delivery::Partial,
        Delivery::Delivered { .. } => irc::Delivery::Delivered,
    }
}
