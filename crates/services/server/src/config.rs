//! Configurations, which list the agents of each box (server process) with their attributes and routes. This
//! module does no I/O; the command line reads the files.
//!
//! **Format.** A JSON object that maps each agent id to an entry:
//!
//! ```text
//! {"type": "<type>", "box": "ip:port", "attrs": {..},
//!  "routes": {"<virtual destination>": {"<physical agent>": <port>, ..}}}
//! ```
//!
//! An agent sends to a virtual destination, which is the name of a route, and the message goes to each
//! physical agent listed under that name. An entry of the reserved type `box` is not an agent: its attributes
//! are the settings of the box that its `box` field names. TOML with the same structure is equivalent.
//!
//! **Logs.** An agent's `log` attribute, which the box itself interprets, is `"local"`, `"memory"`, or
//! `{"members": ["<agent>", ..]}` for a log that is replicated among those agents. Each member gets an
//! implicit route `log` to all the others, so links, reloads and diagrams need no special case for logs.
//!
//! **Services.** An entry with `replicas`, `shards` or `boxes` is expanded into several agents before
//! validation.
//!
//! **Parsing.** JSON and TOML are parsed into the same kind of tree, which records each value's position. The
//! whole tree is validated, so one run reports all errors, each with its line and field.

mod backup;
mod control;
#[cfg(feature = "full")]
pub mod database;
mod document;
mod encryption;
mod errors;
mod finding;
mod http;
mod json;
mod log;
mod model;
mod nodes;
mod overlay;
mod read;
mod service;
mod settings;
mod toml;
mod tree;
mod write;

pub(crate) use self::backup::BACKUP_ATTR;
pub use self::backup::Backup;
#[cfg(feature = "service")]
pub use self::backup::BackupDestination;
pub use self::document::Document;
pub use self::finding::Finding;
pub(crate) use self::http::HttpPort;
pub use self::log::LogChoice;
pub(crate) use self::log::SharedLog;
pub(crate) use self::model::RouteTargets;
pub use self::model::{
    AgentId, BoxSettings, CONTROL_PORT_ABOVE, Configuration, Entry, TlsSettings, file_name_of,
};
pub use self::nodes::{Nodes, NodesFile, read_nodes_file};
pub(crate) use self::overlay::OverlayChoice;
pub use self::read::{Format, read};
#[cfg(feature = "service")]
pub use self::service::member_name;
pub use self::service::{PART_ATTR, Part, Reported};

/// The type of an entry that holds the settings of a box.
pub(crate) const BOX_TYPE: &str = "box";
/// The attribute that selects an agent's log. The box interprets and removes this attribute, so the agent
/// never sees it.
pub const LOG_ATTR: &str = "log";
/// The attribute that puts an agent on an overlay. The box interprets and removes this attribute, so the
/// agent never sees it.
pub(crate) const OVERLAY_ATTR: &str = "overlay";

/// The attributes that the agent itself sees: all but those that the box interprets.
pub(crate) fn own_attrs(attrs: &ovid_agent::Attrs) -> ovid_agent::Attrs {
    let mut own = attrs.clone();
    for name in [LOG_ATTR, OVERLAY_ATTR, PART_ATTR, BACKUP_ATTR] {
        own.0.remove(name);
    }
    own
}

#[cfg(test)]
mod tests;
