//! Tests the claims of the papers on small networks, with one test per claim.

mod copies;
mod groups;
mod kademlia;
mod network;
mod records;
mod safety;
mod skademlia;
