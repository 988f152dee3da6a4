//! The overlay network: each server has links to a few others, and together they form one connected graph.
//!
//! A complete graph is practical for some dozens of servers only. Here each server has links to a handful of others
//! (its *active view*) and knows the addresses of some more that can replace them (its *passive view*). Broadcasts
//! travel along the links. The two parts follow two papers:
//! - [`HyParView`] maintains the views: Leitão, Pereira and Rodrigues, "`HyParView`: a membership protocol for
//!   reliable gossip-based broadcast", DSN 2007.
//! - The [`Layer`]s above it broadcast messages, by flooding or along trees: the same authors, "Epidemic Broadcast
//!   Trees" (Plumtree), SRDS 2007.
//!
//! A [`Node`] combines the membership with one layer. It is generic over the id of a node: a number in the simulator,
//! an address on real sockets. Both run the same code, and the simulator need not handle addresses. Real nodes do not
//! number each other: messages name ever new nodes, so a table of numbers would grow forever.
//!
//! With addresses the links are connections of an agent: a [`LinkedNode`] has them. Servers of a lab have one, and so has
//! each [`Member`], by which any program takes part.

mod broadcast;
pub mod deprecated;
mod flood;
#[cfg(feature = "full")]
pub mod gossip_scenario;
mod hyparview;
mod id;
mod layer;
mod linked_node;
mod member;
mod mesh;
mod message;
mod node;
mod options;
pub mod overlaid;
mod payload;
mod plumtree;
mod seen;
mod server_table;
mod service;
#[cfg(feature = "full")]
pub mod sim;
#[cfg(test)]
mod testing;
mod wire;

pub use self::broadcast::{
    Broadcast, BroadcastMessage, BroadcastOptions, CachedMessage, Delivered, OverlayEvent, Refused, Watermark,
};
pub use self::flood::{Flood, FloodCounts, FloodMessage};
pub use self::hyparview::{Effect, HyParView, Reason};
pub use self::id::Id;
pub use self::layer::{Layer, LayerInput, NoLayer, Sends};
pub use self::linked_node::{LinkedNode, NodeEvent, NodeSetup, Place};
pub use self::member::{
    Application, Member, MemberEvent, MemberId, MemberSettings, Members, Participant, SendError,
};
pub use self::mesh::MeshRecord;
pub use self::message::{Control, Island, Message};
pub use self::node::{Net, Node, ONE_SHOT_PORT};
pub use self::options::{Dialect, Options, OptionsError};
pub use self::payload::{Blob, MessageId, Nothing, Payload};
pub use self::plumtree::{Arrival, Plumtree, PlumtreeCounts, PlumtreeMessage, PlumtreeOptions, Run};
pub use self::server_table::{ServerEntry, ServerState, ServerTable};
pub use self::service::{Service, ServiceMessage, ServiceOptions};
pub use self::wire::Plain;
