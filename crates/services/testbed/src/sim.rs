//! Deterministic simulation of entire servers, including their links, and the chat room's scenarios.

pub mod chatroom;
pub mod layout;
pub mod servers;
