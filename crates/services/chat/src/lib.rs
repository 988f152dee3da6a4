//! The replicated chat. [`service`] is the chat server, [`proto`] its client protocol, and [`blocking`] a
//! blocking client.
//!
//! A client's frames reach `service/front` as `Input::Outside`, and a message becomes a proposal. When it is
//! committed, every server assigns it the same sequence number in its conversation
//! (`service/state/posts.rs`). The sender's server then acknowledges it, and every server pushes it to its
//! own connected recipients.

pub mod bench;
pub mod blocking;
mod chaos;
pub mod cli;
mod export;
pub mod proto;
pub mod service;
pub mod sim;
