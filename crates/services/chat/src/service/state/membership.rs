//! Creates and deletes users and groups, and changes group membership.

use std::sync::Arc;

use ovid_agent::sorted::SortedSet;

use super::conversation::Conversation;
use super::lookups::letters;
use super::{
    ClusterKey, ConversationId, EMAIL_BYTES_MAX, Effect, ForeignName, GroupChange, Kind, Limits, NameOwner,
    Refused, State, User, UserId, is_name,
};

impl State {
    pub(super) fn set_key(&mut self, key: ClusterKey) {
        if self.key.is_none() {
            self.key = Some(key);
            self.dirty.key = true;
        }
    }

    pub(super) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
        self.dirty.limits = true;
        self.evict();
    }

    pub(super) fn register(
        &mut self,
        name: &str,
        email: Option<String>,
        hash: String,
    ) -> Result<Vec<Effect>, Refused> {
        self.check_name(name)?;
        if email.as_ref().is_some_and(|email| email.len() > EMAIL_BYTES_MAX) || hash.len() > HASH_BYTES_MAX {
            return Err(Refused::TooLong);
        }
        if self.users.len() >= self.limits.users_max {
            return Err(Refused::TooMany);
        }
        self.numbers.users += 1;
        let (id, name) = (UserId(self.numbers.users), Arc::from(name));
        self.names.insert(Arc::clone(&name), NameOwner::User(id));
        self.users.insert(id, User { name, email, hash, conversations: SortedSet::new() });
        self.dirty.users.insert(id);
        Ok(vec![Effect::Registered(id)])
    }

    pub(super) fn change_password(
        &mut self,
        id: UserId,
        was: &str,
        hash: String,
    ) -> Result<Vec<Effect>, Refused> {
        if hash.len() > HASH_BYTES_MAX {
            return Err(Refused::TooLong);
        }
        let user = self.users.get_mut(&id).ok_or(Refused::NoUser)?;
        if user.hash != was {
            return Err(Refused::OtherPassword);
        }
        user.hash = hash;
        self.dirty.users.insert(id);
        Ok(vec![Effect::PasswordChanged(id)])
    }

    pub(super) fn unregister(&mut self, id: UserId) -> Result<Vec<Effect>, Refused> {
        let user = self.users.get(&id).ok_or(Refused::NoUser)?.clone();
        let (name, acquaintances) = (Arc::clone(&user.name), self.acquaintances(id));
        let mut effects = vec![Effect::Unregistered { user: id, name, acquaintances }];
        for conversation in &user.conversations {
            if let Some(change) = self.leave(*conversation, id) {
                effects.push(Effect::Group { group: *conversation, change });
            }
        }
        self.names.remove(&user.name);
        self.users.remove(&id);
        self.dirty.users.insert(id);
        if self.homes.remove(&id).is_some() {
            self.dirty.homes.insert(id);
        }
        self.access.forget(id);
        self.clients.forget(id);
        self.dirty.imports.extend(self.imports.forget(id));
        Ok(effects)
    }

    pub(super) fn create_group(&mut self, by: UserId, name: &str) -> Result<Vec<Effect>, Refused> {
        let maker = self.users.get(&by).ok_or(Refused::NoUser)?;
        if let Some(NameOwner::Group(group)) = self.names.get(name)
            && let Some(Kind::Group { maker, .. }) = self.conversations.get(group).map(Conversation::kind)
            && *maker == by
        {
            return Ok(Vec::new());
        }
        if maker.conversations.len() >= self.limits.conversations_max {
            return Err(Refused::TooMany);
        }
        self.check_name(name)?;
        let group = self.begin_conversation(Kind::Group { name: name.into(), maker: by }, &[by]);
        Ok(vec![Effect::Group { group, change: GroupChange::Created }])
    }

    pub(super) fn add_member(
        &mut self,
        group: ConversationId,
        by: UserId,
        id: UserId,
    ) -> Result<Vec<Effect>, Refused> {
        let (conversation, _) = self.group(group)?;
        // Users accept an invitation by adding themselves.
        let accepts = by == id && self.inviter(group, id).is_some();
        if !conversation.is_member(by) && !accepts {
            return Err(Refused::Forbidden);
        }
        let user = self.users.get(&id).ok_or(Refused::NoUser)?;
        if conversation.is_member(id) {
            return Ok(Vec::new());
        }
        self.may_contact(by, id)?;
        if conversation.members().len() >= self.limits.members_max
            || user.conversations.len() >= self.limits.conversations_max
        {
            return Err(Refused::TooMany);
        }
        self.join(group, id);
        Ok(vec![Effect::Group { group, change: GroupChange::Joined(id) }])
    }

    pub(super) fn remove_member(
        &mut self,
        group: ConversationId,
        by: UserId,
        id: UserId,
    ) -> Result<Vec<Effect>, Refused> {
        let (conversation, maker) = self.group(group)?;
        let withdraws = self.inviter(group, id) == Some(by);
        if by != id && !withdraws && (by != maker || !conversation.is_member(by)) {
            return Err(Refused::Forbidden);
        }
        if !conversation.is_member(id) {
            self.end_invitation(group, id);
            return Ok(Vec::new());
        }
        let change = self.leave(group, id);
        Ok(change.into_iter().map(|change| Effect::Group { group, change }).collect())
    }

    pub(super) fn delete_group(&mut self, group: ConversationId, by: UserId) -> Result<Vec<Effect>, Refused> {
        let (_, maker) = self.group(group)?;
        if by != maker {
            return Err(Refused::Forbidden);
        }
        self.end_conversation(group);
        Ok(vec![Effect::Group { group, change: GroupChange::Deleted }])
    }

    /// Creates a conversation with these members.
    pub(super) fn begin_conversation(&mut self, kind: Kind, members: &[UserId]) -> ConversationId {
        self.numbers.conversations += 1;
        let id = ConversationId(self.numbers.conversations);
        self.index_conversation(id, &kind);
        self.conversations.insert(id, Conversation::new(kind));
        self.place_conversation(id);
        for user in members {
            self.join(id, *user);
        }
        id
    }

    pub(super) fn join(&mut self, id: ConversationId, user: UserId) {
        if let Some(conversation) = self.conversations.get_mut(&id)
            && conversation.add_member(user)
        {
            self.dirty.mark(id, user, conversation.member_mut(user));
            self.dirty.conversation(id, Some(conversation));
        }
        if let Some(user) = self.users.get_mut(&user) {
            user.conversations.insert(id);
        }
        self.end_invitation(id, user);
        self.update_roster(id, Some(user));
    }

    /// Removes a user from a conversation. For a group, returns the resulting change.
    fn leave(&mut self, id: ConversationId, user: UserId) -> Option<GroupChange> {
        let name = Arc::clone(&self.users.get(&user)?.name);
        let conversation = self.conversations.get_mut(&id)?;
        let is_group = matches!(conversation.kind, Kind::Group { .. });
        conversation.remove_member(user);
        self.dirty.mark(id, user, None);
        if let Some(user) = self.users.get_mut(&user) {
            user.conversations.remove(&id);
        }
        let Some(left) = conversation.members.first().map(|member| member.user) else {
            self.end_conversation(id);
            return is_group.then_some(GroupChange::Deleted);
        };
        match &mut conversation.kind {
            Kind::Direct(one, other) => {
                self.direct.remove(&(*one, *other));
                self.former.insert((left, letters(&name), id));
                conversation.kind = Kind::Former { user: left, name };
            }
            Kind::Group { maker, .. } if *maker == user => *maker = left,
            Kind::Group { .. } | Kind::Former { .. } | Kind::Foreign { .. } => {}
        }
        self.dirty.conversation(id, Some(conversation));
        self.update_roster(id, Some(user));
        is_group.then_some(GroupChange::Left(user))
    }

    pub(super) fn end_conversation(&mut self, id: ConversationId) {
        let Some(mut conversation) = self.conversations.remove(&id) else { return };
        for member in &conversation.members {
            self.dirty.mark(id, member.user, None);
            if let Some(user) = self.users.get_mut(&member.user) {
                user.conversations.remove(&id);
            }
        }
        match &conversation.kind {
            Kind::Direct(one, other) => drop(self.direct.remove(&(*one, *other))),
            Kind::Group { name, .. } => self.names.remove(name),
            Kind::Foreign { user, cluster, name, is_group } => {
                let (cluster, name) = (Arc::clone(cluster), Arc::clone(name));
                self.foreign.remove(&ForeignName { user: *user, cluster, name, is_group: *is_group });
            }
            Kind::Former { user, name } => drop(self.former.remove(&(*user, letters(name), id))),
        }
        self.pages.remove_later(id, &mut conversation);
        self.dirty.conversation(id, None);
        self.update_roster(id, None);
    }

    /// A group and its creator.
    pub(super) fn group(&self, group: ConversationId) -> Result<(&Conversation, UserId), Refused> {
        let conversation = self.conversations.get(&group).ok_or(Refused::NoGroup)?;
        match conversation.kind {
            Kind::Group { maker, .. } => Ok((conversation, maker)),
            _ => Err(Refused::NoGroup),
        }
    }

    pub(super) fn check_name(&self, name: &str) -> Result<(), Refused> {
        if !is_name(name) {
            return Err(Refused::BadName);
        }
        if self.names.contains_key(name) { Err(Refused::NameTaken) } else { Ok(()) }
    }
}

const HASH_BYTES_MAX: usize = 512;
