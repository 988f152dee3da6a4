//! Whole servers in a deterministic simulation, and the chatroom's scenarios.

pub mod chatroom;
pub mod layout;
pub mod servers;
