//! One test for each claim in the Raft paper and thesis, named after its section.

mod bootstrap;
mod clients;
mod elections;
mod membership;
mod messages;
mod random;
mod reads;
mod repair;
mod replication;
mod scripts;
mod snapshots;
mod transfer;
