//! What the papers claim, tried with small networks, one test for each claim.

mod copies;
mod groups;
mod kademlia;
mod network;
mod records;
mod safety;
mod skademlia;
