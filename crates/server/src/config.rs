//! Configurations: the agents of each box, their attributes and their routes. Pure: the command line reads the files.
//!
//! **Format.** A JSON object, agent id -> `{"type", "box": "ip:port", "attrs": {..}, "routes": {"<virtual
//! destination>": {"<physical agent>": <port>, ..}}}`. Several physical agents under one virtual destination are a
//! multicast. An entry of the reserved type `box` is not an agent: its attributes are the settings of that box. TOML
//! of the same structure is equivalent.
//!
//! **Logs.** The attribute `log` of an agent belongs to the host. It is `"local"`, `"memory"`, or `{"members":
//! ["<agent>", ..]}` for a log that is replicated among these agents. Each of these agents gets an implicit route
//! `log` to all the others, so links, reloads and pictures need no rules for logs.
//!
//! **Services.** An entry with `replicas`, `shards` or `boxes` stands for several agents, and is replaced by them first.
//!
//! **Parsing.** Both formats become one tree that records the position of each value. The tree is checked as a whole,
//! so one run finds all mistakes, each with its line and its field.

mod backup;
mod control;
#[cfg(feature = "full")]
pub mod database;
mod document;
mod finding;
mod http;
mod json;
mod log;
mod mistakes;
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
#[cfg(feature = "full")]
pub use self::backup::BackupPlace;
pub use self::document::Document;
pub use self::finding::Finding;
pub use self::http::HttpPort;
pub use self::log::{LogChoice, SharedLog};
pub use self::model::{
    AgentId, BoxSettings, CONTROL_PORT_ABOVE, Configuration, Entry, IdError, RouteTargets, TlsSettings,
    file_name_of,
};
pub use self::nodes::{ChatNode, Nodes, NodesFile, read_nodes, read_nodes_file};
pub use self::overlay::OverlayChoice;
pub use self::read::{Format, read};
#[cfg(feature = "full")]
pub use self::service::member_name;
pub use self::service::{PART_ATTR, Part, Reported, Shards};

/// The type of an entry that holds the settings of a box.
pub const BOX_TYPE: &str = "box";
/// The attribute of an agent that selects its log. The host removes it: the agent itself never sees it.
pub const LOG_ATTR: &str = "log";
/// The attribute of an agent that puts it on an overlay. The host removes it as well.
pub const OVERLAY_ATTR: &str = "overlay";

#[cfg(test)]
mod tests;
