//! Tests from the point of view of clients.

mod access;
mod bounds;
mod class;
mod class_client;
mod consent;
mod data;
mod failures;
mod groups;
mod irc;
mod log_in;
mod messages;
mod passwords;
mod search;
mod shards;
mod turns;
mod web;
