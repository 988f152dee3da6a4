//! Tests the DHT on small networks. Each claim of the Kademlia and S/Kademlia papers has its own test.

mod copies;
mod groups;
mod kademlia;
mod network;
mod records;
mod safety;
mod skademlia;
