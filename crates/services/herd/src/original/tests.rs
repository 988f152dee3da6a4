//! Tests the wire protocol of the original Herd (2012), both on a manager's port and on a node's control
//! port. Also tests several managers that share a DHT. A manager is a server that tracks which nodes follow
//! each group.

mod control;
mod managers;
mod registration;
mod wire;
