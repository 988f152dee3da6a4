//! The message ids that clients see. A [`MessageId`] is unique only within its group, but IRC's `msgid` must
//! be unique across the network, so the start of the group's id is appended.

use std::sync::Arc;

use crate::groups::message::{GroupId, MessageId, MessageName};

pub(super) fn format(group: GroupId, message: MessageId) -> Arc<str> {
    format!("{message}-{:016x}", prefix(group)).into()
}

/// Parses the id of a message in `group`. Also accepts the id without its group, as commands print it.
pub(super) fn parse(group: GroupId, id: &str) -> Option<MessageName> {
    id.parse().ok().or_else(|| find([group], id).map(|(_, name)| name))
}

/// Parses the id of a message in one of `groups`.
pub(super) fn find(groups: impl IntoIterator<Item = GroupId>, id: &str) -> Option<(GroupId, MessageName)> {
    let (name, suffix) = id.rsplit_once('-')?;
    let (name, suffix) = (name.parse().ok()?, u64::from_str_radix(suffix, 16).ok()?);
    Some((groups.into_iter().find(|group| prefix(*group) == suffix)?, name))
}

fn prefix(group: GroupId) -> u64 {
    u64::from_be_bytes(*group.0.first_chunk().expect("a group id has 32 bytes"))
}
