//! Handles requests about a user's block list and group invitations, and notifies users of new invitations.

use ovid_agent::Conn;

use super::proposals::{OnCommit, PendingRequest, Waiter};
use super::{Front, Turn, touch, wire};
use crate::proto::{
    BLOCKED, Conversations, ErrorCode, Group, INVITED, Response, Route, conversations, group, message, route,
};
use crate::service::{AccessCommand, ConversationId, State, UserId};

impl Front {
    /// Handles a `Group` request that names the user's block list or invitation list instead of a group.
    pub(super) fn list_request(&mut self, turn: &mut Turn<'_>, conn: Conn, id: i64, request: &Group) {
        let Some(session) = self.session(conn) else { return };
        let (user, action, is_block_list) = (session.user, request.action(), request.gname == BLOCKED);
        // Strip the cluster tag: clients show a user of another cluster as `name@tag`, but the block list
        // holds bare names.
        let name = request.username().rsplit_once('@').map_or(request.username(), |(name, _)| name);
        let invalid = |why: &str| wire::failed(id, ErrorCode::Invalid, why);
        let answer = if request.username().is_empty() {
            let entries =
                if is_block_list { blocked(turn.state, user) } else { invitations(turn.state, user) };
            Route { conversations: Some(Conversations { entries }), ..wire::done(id) }
        } else if !is_block_list || !matches!(action, group::Action::Adduser | group::Action::Removeuser) {
            invalid("only the list of blocked users can be changed, and only with ADDUSER or REMOVEUSER")
        } else if *session.name == *name {
            invalid("you cannot block yourself")
        } else {
            let is_blocked = action == group::Action::Adduser;
            let command = AccessCommand::Block { user, name: name.to_owned(), is_blocked };
            let waiter = Waiter::Client(conn, PendingRequest { id, on_commit: OnCommit::Answer });
            return self.propose(turn, command, waiter);
        };
        self.answer(turn.now, conn, &answer);
    }

    /// Responds to a request to add a user, who was either invited or is already a member.
    pub(super) fn answer_invited(&mut self, turn: &Turn<'_>, conn: Conn, id: i64, is_invited: bool) {
        let message = is_invited.then(|| INVITED.to_owned());
        let payload =
            Some(route::Payload::Response(Response { success: Some(true), message, error_code: None }));
        self.answer(turn.now, conn, &Route { payload, ..wire::done(id) });
    }

    /// Notifies a user's sessions of an invitation, unless the state has refused it.
    pub(in crate::service) fn invited(&mut self, turn: &Turn<'_>, (group, user): (ConversationId, UserId)) {
        let Some(by) = turn.state.inviter(group, user) else { return };
        for conn in self.sessions.get(&user).cloned().unwrap_or_default() {
            self.push_invitation(turn, conn, group, by);
        }
    }

    pub(super) fn push_invitation(&mut self, turn: &Turn<'_>, conn: Conn, group: ConversationId, by: UserId) {
        let (Some(gname), Some(by)) = (turn.state.name_of(group, by), turn.state.user(by)) else { return };
        // Skip a client that is not reading its output. It gets the invitation at its next log-in.
        let Some(client) = self.clients.get_mut(&conn).filter(|client| !client.is_overloaded()) else {
            return;
        };
        let quirks = self.settings.quirks;
        if let Some(name) = client.session().filter(|it| !it.has_extensions).map(|it| it.name.clone()) {
            let text = format!("{} invites you to the group {gname}: add yourself to it to accept", by.name);
            wire::put_note(&name, &text, quirks, &mut client.outgoing);
        } else {
            let (action, username) = (group::Action::Adduser.into(), Some(by.name.to_string()));
            let payload =
                Some(route::Payload::Group(Group { gname: gname.to_string(), gid: None, action, username }));
            let push = Route { path: route::Path::Group.into(), payload, ..Route::default() };
            wire::put_route(&push, quirks, &mut client.outgoing);
        }
        touch(&mut self.touched, conn, client);
        self.flush_soon(turn.now);
    }
}

fn blocked(state: &State, user: UserId) -> Vec<conversations::Entry> {
    state
        .blocked(user)
        .map(|name| conversations::Entry { name: name.to_owned(), ..Default::default() })
        .collect()
}

fn invitations(state: &State, user: UserId) -> Vec<conversations::Entry> {
    let entry = |(group, by)| {
        Some(conversations::Entry {
            name: state.name_of(group, by)?.to_string(),
            r#type: message::Type::Group.into(),
            members: vec![state.user(by)?.name.to_string()],
            ..Default::default()
        })
    };
    state.invitations(user).filter_map(entry).collect()
}
