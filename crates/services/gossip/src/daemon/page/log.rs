//! The page's activity logs: one for the cluster and one for each member.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::Serialize;

use super::super::acl::{Resource, Rights};
use super::super::model::{Event, MemberState, Status};

/// An entry of the log.
#[derive(Debug, Serialize)]
pub(super) struct Entry {
    /// The number of the change.
    pub(super) number: u64,
    pub(super) at_ms: u64,
    pub(super) member: String,
    #[serde(flatten)]
    pub(super) what: Activity,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "what", rename_all = "lowercase")]
pub(super) enum Activity {
    Joined,
    State {
        state: MemberState,
        was: MemberState,
        was_ms: u64,
    },
    Restarted,
    Moved {
        address: SocketAddr,
    },
    Forgotten,
    Registered {
        service: String,
    },
    Deregistered {
        service: String,
    },
    Check {
        check: String,
        /// The service name. Empty for a member-level check.
        service: String,
        status: Status,
        output: String,
        /// Whether the check belongs to a service, even one whose name is not known yet.
        #[serde(skip)]
        has_service: bool,
    },
    Event {
        name: String,
        /// `None` if the payload is not UTF-8.
        payload: Option<String>,
        bytes: usize,
    },
}

/// The newest entries: up to `MAX` user events and up to `MAX` other changes. The two kinds are kept
/// separately, so that a flood of changes cannot evict the events.
#[derive(Debug)]
pub(super) struct Log<const MAX: usize = 100> {
    events: VecDeque<Arc<Entry>>,
    changes: VecDeque<Arc<Entry>>,
}

/// The maximum length of a check output or event payload in an entry, in characters.
const TEXT_CHARS_MAX: usize = 400;

impl Entry {
    fn is_readable(&self, rights: &Rights) -> bool {
        rights.reads(Resource::Node, &self.member)
            && match &self.what {
                Activity::Check { has_service: true, service, .. } if service.is_empty() => {
                    rights.are_unlimited()
                }
                Activity::Registered { service }
                | Activity::Deregistered { service }
                | Activity::Check { has_service: true, service, .. } => {
                    rights.reads(Resource::Service, service)
                }
                Activity::Event { name, .. } => rights.reads(Resource::Event, name),
                Activity::Joined
                | Activity::State { .. }
                | Activity::Restarted
                | Activity::Moved { .. }
                | Activity::Forgotten
                | Activity::Check { .. } => true,
            }
    }
}

impl Activity {
    pub(super) fn event(event: &Event) -> Self {
        let payload = std::str::from_utf8(&event.payload).ok().map(shorten);
        Self::Event { name: event.name.clone(), payload, bytes: event.payload.len() }
    }
}

impl<const MAX: usize> Default for Log<MAX> {
    fn default() -> Self {
        Self { events: VecDeque::new(), changes: VecDeque::new() }
    }
}

impl<const MAX: usize> Log<MAX> {
    pub(super) fn push(&mut self, entry: Arc<Entry>) {
        let is_event = matches!(entry.what, Activity::Event { .. });
        let entries = if is_event { &mut self.events } else { &mut self.changes };
        if entries.len() >= MAX {
            entries.pop_front();
        }
        entries.push_back(entry);
    }

    /// The readable entries numbered above `number`, in order.
    pub(super) fn after(&self, number: u64, rights: &Rights) -> Vec<&Entry> {
        let newer = |entries: &VecDeque<Arc<Entry>>| entries.partition_point(|entry| entry.number <= number);
        let events = self.events.range(newer(&self.events)..);
        let mut all: Vec<&Entry> =
            self.changes.range(newer(&self.changes)..).chain(events).map(AsRef::as_ref).collect();
        all.retain(|entry| entry.is_readable(rights));
        all.sort_by_key(|entry| entry.number);
        all
    }
}

/// Truncates long text and adds an ellipsis.
pub(super) fn shorten(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
