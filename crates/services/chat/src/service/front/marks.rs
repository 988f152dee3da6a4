//! Batches users' read marks, so that one log record holds many of them. A read mark is the last message that
//! a user has read in a conversation.

use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::super::{ConversationId, Place, Sequence, UserId};

/// Read marks that have not been proposed yet.
#[derive(Debug, Default)]
pub(super) struct Marks {
    pending: SortedMap<(UserId, ConversationId), Sequence>,
    due: Option<Time>,
}

impl Marks {
    pub(super) fn read(&mut self, now: Time, user: UserId, upto: Place) {
        let mark = self.pending.entry((user, upto.conversation)).or_default();
        *mark = upto.sequence.max(*mark);
        self.due.get_or_insert(now + BATCH_DELAY);
    }

    /// Takes the marks that are due, up to one record's worth.
    pub(super) fn take(&mut self, now: Time) -> Option<Vec<(UserId, Place)>> {
        if self.pending.len() < MARKS_MAX && self.due.is_none_or(|due| now < due) {
            return None;
        }
        let mut marks = Vec::new();
        while marks.len() < MARKS_MAX
            && let Some(((user, conversation), sequence)) = self.pending.pop_first()
        {
            marks.push((user, Place { conversation, sequence }));
        }
        self.due = self.due.filter(|_| !self.pending.is_empty());
        if marks.is_empty() { None } else { Some(marks) }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.due
    }

    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }
}

/// How long marks are batched before they are proposed.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// The maximum number of marks in one record. A full batch is proposed immediately.
const MARKS_MAX: usize = 256;
