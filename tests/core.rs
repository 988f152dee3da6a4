//! Tests the server core without sockets, over simulated byte streams: dialling, links, heartbeats, failure
//! detection and masters.

mod boxes;
mod clients;
mod gen_hypar;
mod links;
mod masters;
mod outside;
mod overlay;
mod overlays;
mod reloads;
mod replicated;
mod status_port;
mod streams;
mod upgrades;
mod world;
