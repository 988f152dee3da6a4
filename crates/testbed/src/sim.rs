//! Deterministic simulation of whole servers, and the chat room's scenarios.

pub mod chatroom;
pub mod layout;
pub mod servers;
