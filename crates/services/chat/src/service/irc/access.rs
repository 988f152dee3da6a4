//! Invitations to groups, and blocking, for IRC and web clients.

use std::sync::Arc;

use ovid_agent::Conn;
use ovid_irc::{Event, Events, Overview, Progress, Request};

use super::super::UserId;
use super::Chat;
use super::names::Names;
use super::requests::group_route;
use super::session::Pending;
use crate::proto::{BLOCKED, group};

impl Chat<'_, '_> {
    /// Executes a request that concerns the user's account, or founds a group.
    pub(super) fn perform(&mut self, client: Conn, request: Request, events: &mut Events) -> Progress {
        match request {
            Request::Resume { credential } => return self.resume(client, &credential, events),
            Request::ChangePassword { old, new } => return self.change_password(client, &old, &new),
            Request::LogOut { .. } => return self.log_out(client),
            Request::Export { from_start } => return self.export(client, from_start),
            Request::Block { nick, yes } => return self.block(client, nick, yes),
            Request::Found { channel }
                if Names::of(client).find_group(self.turn.state, &channel).is_some() =>
            {
                events.numeric(443, &[&channel], "A group of this name exists; choose another name");
            }
            Request::Found { channel } => return self.join(client, channel, events),
            _ => events.numeric(421, &["*"], "The chat does not support that"),
        }
        Progress::Done
    }

    pub(super) fn overview_of(&self, client: Conn) -> Overview {
        let (mut overview, state, names) = (Overview::default(), self.turn.state, Names::of(client));
        let Some(user) = self.user(client) else { return overview };
        let invitations = state.invitations(user).filter_map(|(id, by)| {
            let by = state.user(by).map_or_else(|| "somebody".to_owned(), |by| names.nick_of(&by.name, None));
            Some((self.channel_name(client, id)?.into(), by.into()))
        });
        overview.invitations = invitations.collect();
        overview.blocked =
            Some(state.blocked(user).map(|name| Arc::from(names.nick_of(name, None))).collect());
        (overview.founds, overview.changes_password, overview.exports) = (true, true, true);
        overview
    }

    /// Whether `user` has an open invitation to the group that the client calls `channel`.
    pub(super) fn is_invited(&self, user: Option<UserId>, client: Conn, channel: &str) -> bool {
        let (state, group) = (self.turn.state, Names::of(client).find_group(self.turn.state, channel));
        user.is_some_and(|user| state.invitations(user).any(|(id, _)| Some(id) == group))
    }

    /// Accepts or declines an invitation.
    pub(super) fn answer_invitation(&mut self, client: Conn, channel: String, accepts: bool) -> Progress {
        let group = Names::of(client).find_group(self.turn.state, &channel);
        let name = group.and_then(|id| self.conversation_name(id)).unwrap_or_default();
        let action = if accepts { group::Action::Adduser } else { group::Action::Removeuser };
        let answer =
            (!accepts).then(|| Event::Remark(format!("You have declined the invitation to {channel}")));
        self.ask(
            client,
            group_route(action, name, None),
            Pending::Change { nick: channel.clone(), channel, answer },
        )
    }

    fn block(&mut self, client: Conn, nick: String, yes: bool) -> Progress {
        let (state, names) = (self.turn.state, Names::of(client));
        let user = names.find_user(state, &nick).and_then(|user| state.user(user));
        let name = user.map_or_else(|| names.name_of(&nick), |user| user.name.to_string());
        let (action, text) = if yes {
            (group::Action::Adduser, format!("{nick} can no longer send you direct messages or invitations"))
        } else {
            (group::Action::Removeuser, format!("{nick} is not blocked"))
        };
        let pending = Pending::Change { channel: nick.clone(), nick, answer: Some(Event::Remark(text)) };
        self.ask(client, group_route(action, BLOCKED.to_owned(), Some(name)), pending)
    }
}
