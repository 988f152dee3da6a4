//! The overlay network: each node links to a few others, and together they form a connected graph.
//!
//! A full mesh is practical only up to a few dozen servers. In an overlay, each node has links to a handful
//! of neighbours (its *active view*) and knows the addresses of possible replacements (its *passive view*).
//! Broadcasts travel along the links. The crate implements two papers:
//! - [`HyParView`] maintains the views: Leitão, Pereira and Rodrigues, "`HyParView`: a membership protocol
//!   for reliable gossip-based broadcast", DSN 2007.
//! - The [`Layer`]s above it broadcast messages, by flooding or along a spanning tree: the same authors,
//!   "Epidemic Broadcast Trees" (Plumtree), SRDS 2007.
//!
//! A [`Node`] combines the membership protocol with one layer. It is generic over the node id, which is a
//! number in the simulator and an address on real sockets. Simulated and real nodes therefore run the same
//! code, and the simulator does not have to handle addresses. Numbers would not work for real nodes: messages
//! keep introducing new nodes, so a map from addresses to numbers would grow without bound.
//!
//! A [`LinkedNode`] is a node that uses addresses as ids and an agent's network connections as links. Each
//! server of the chat room lab contains one. So does each [`Member`], the API through which any program can
//! join an overlay.

#![cfg_attr(
    not(feature = "full"),
    allow(dead_code, unreachable_pub, unused_imports, reason = "a smaller build uses parts of modules")
)]

mod broadcast;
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

pub(crate) use self::broadcast::{Broadcast, BroadcastOptions, Delivered, Refused};
pub use self::broadcast::{BroadcastMessage, OverlayEvent};
#[cfg(test)]
pub(crate) use self::broadcast::{CachedMessage, Watermark};
pub(crate) use self::flood::Flood;
pub use self::hyparview::Reason;
pub(crate) use self::hyparview::{Effect, HyParView};
pub(crate) use self::id::Id;
pub(crate) use self::layer::{Layer, LayerInput, NoLayer, Sends};
pub use self::linked_node::{LinkedNode, NodeEvent, NodeSetup, Place};
pub use self::member::{
    Application, Member, MemberEvent, MemberId, MemberSettings, Members, Participant, SendError,
};
pub use self::mesh::MeshRecord;
pub(crate) use self::message::Island;
pub use self::message::{Control, Message};
pub(crate) use self::node::{Net, Node};
pub use self::options::{Dialect, Options, OptionsError};
pub use self::payload::{Blob, MessageId};
pub(crate) use self::payload::{Nothing, Payload};
pub use self::plumtree::PlumtreeMessage;
#[cfg(test)]
pub(crate) use self::plumtree::Run;
pub(crate) use self::plumtree::{Arrival, Plumtree, PlumtreeOptions};
pub use self::service::{Service, ServiceMessage, ServiceOptions};
