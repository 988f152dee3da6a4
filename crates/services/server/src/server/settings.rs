//! The settings with which a server starts.

use std::time::Duration;

use ovid_agent::grid::BoxAddress;

use super::link_manager::{LinkSettings, Roster};

/// The settings common to all server roles.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The settings of the links to other servers.
    pub links: LinkSettings,
    /// How replies to masters are framed.
    pub reply_framing: ReplyFraming,
    /// How many masters may be connected at a time.
    pub masters_max: usize,
    /// The maximum number of connections that agents may have, to clients or to other servers. Links do not
    /// count.
    pub connections_max: usize,
    /// Whether events are kept for [`Server::next_event`](super::Server::next_event).
    pub tracing: bool,
}

impl Settings {
    /// The settings of a server that has neither links nor masters.
    pub(super) fn embedded(address: BoxAddress, connections_max: usize) -> Self {
        let never = Duration::from_hours(24);
        let links = LinkSettings {
            roster: Roster::of_box(address),
            heartbeat: never,
            silence_max: never * 2,
            line_bytes_max: 0,
            queue_bytes_max: 0,
            strangers_max: 0,
        };
        let reply_framing = ReplyFraming::default();
        Self { links, reply_framing, masters_max: 0, connections_max, tracing: false }
    }
}

/// How the end of a reply to a master is marked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyFraming {
    /// Each reply ends with a newline.
    #[default]
    Newline,
    /// Each reply begins with its decimal length and a dash, and has no newline: `9-alive 0,1`. The lab's
    /// 2018 edition uses this.
    Length,
}
