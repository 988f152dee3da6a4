//! One conversation: its members, their read marks, and the index of its pages.
//!
//! A *read mark* is the last message that a user has read in a conversation. A *page* is a run of consecutive
//! messages that is stored on disk as one row.

use std::collections::VecDeque;
use std::sync::Arc;

use super::page::{OpenPage, PageStart};
use super::{Kind, Sequence, UserId};

/// A conversation.
#[derive(Clone, Debug)]
pub struct Conversation {
    pub(super) kind: Kind,
    pub(super) last: Sequence,
    /// The time of the last message.
    pub(super) time_ms: u64,
    /// Sorted by user id.
    pub(super) members: Vec<Member>,
    /// The number and time of each stored page's first message, in ascending order.
    pub(super) pages: VecDeque<PageStart>,
    /// The last page, if messages can still be appended to it.
    pub(super) open: Option<OpenPage>,
    /// Whether the conversation's row or its open page has changed since the last snapshot.
    pub(super) dirty: bool,
}

/// A member of a conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) user: UserId,
    /// The last message that the member has read.
    pub(super) mark: Sequence,
    /// The last message before the member joined. Only later messages are visible to the member.
    pub(super) since: Sequence,
    /// Whether the member's row has changed since the last snapshot.
    pub(super) dirty: bool,
}

impl Conversation {
    pub(super) fn new(kind: Kind) -> Self {
        Self {
            kind,
            last: Sequence(0),
            time_ms: 0,
            members: Vec::new(),
            pages: VecDeque::new(),
            open: None,
            dirty: false,
        }
    }

    pub fn kind(&self) -> &Kind {
        &self.kind
    }

    /// The number of the last message, or 0 if there never was one.
    pub fn last(&self) -> Sequence {
        self.last
    }

    /// The first stored message, or the next sequence number if none is stored.
    pub fn first(&self) -> Sequence {
        self.pages.front().map_or(Sequence(self.last.0 + 1), |page| page.first)
    }

    /// The time at which the last message was accepted, in milliseconds since 1970 (UTC).
    pub(crate) fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Whether the last page starts at an earlier time than the page before it, which means that the clock
    /// was wrong for one of them.
    pub(super) fn is_behind(&self) -> bool {
        let mut begin = self.pages.iter().rev().map(|page| page.time_ms);
        begin.next().zip(begin.next()).is_some_and(|(last, before)| last < before)
    }

    /// The members, in id order.
    pub fn members(&self) -> impl ExactSizeIterator<Item = UserId> {
        self.members.iter().map(|member| member.user)
    }

    pub(crate) fn is_member(&self, user: UserId) -> bool {
        self.member(user).is_some()
    }

    /// The last message before `user` joined, or `None` if the user is not a member. The user sees only later
    /// messages.
    pub fn since(&self, user: UserId) -> Option<Sequence> {
        self.member(user).map(|member| member.since)
    }

    /// The conversation's name as `user` sees it: the name of the group or of the other user, which may be
    /// `user` itself. `name` looks up a user's name.
    pub fn name(&self, user: UserId, name: impl FnOnce(UserId) -> Option<Arc<str>>) -> Option<Arc<str>> {
        match &self.kind {
            Kind::Direct(one, other) => name(if *one == user { *other } else { *one }),
            Kind::Former { name, .. } | Kind::Group { name, .. } | Kind::Foreign { name, .. } => {
                Some(Arc::clone(name))
            }
        }
    }

    pub(super) fn member(&self, user: UserId) -> Option<&Member> {
        let place = self.members.binary_search_by_key(&user, |member| member.user).ok()?;
        self.members.get(place)
    }

    pub(super) fn member_mut(&mut self, user: UserId) -> Option<&mut Member> {
        let place = self.members.binary_search_by_key(&user, |member| member.user).ok()?;
        self.members.get_mut(place)
    }

    /// Adds a member, who will see only later messages. Returns `false` if `user` was already a member.
    pub(super) fn add_member(&mut self, user: UserId) -> bool {
        match self.members.binary_search_by_key(&user, |member| member.user) {
            Ok(_) => false,
            Err(place) => {
                let (mark, since) = (self.last, self.last);
                self.members.insert(place, Member { user, mark, since, dirty: false });
                true
            }
        }
    }

    pub(super) fn remove_member(&mut self, user: UserId) -> bool {
        match self.members.binary_search_by_key(&user, |member| member.user) {
            Ok(place) => {
                self.members.remove(place);
                true
            }
            Err(_) => false,
        }
    }
}
