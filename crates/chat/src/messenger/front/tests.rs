//! Tests from the point of view of clients.

mod bounds;
mod class;
mod data;
mod groups;
mod irc;
mod log_in;
mod messages;
mod own;
mod passwords;
mod search;
mod shards;
mod trouble;
mod web;
