//! One test for each claim in the Raft paper and in Ongaro's thesis, named after the section that makes the
//! claim.

mod bootstrap;
mod clients;
mod elections;
mod forks;
mod health;
mod losses;
mod membership;
mod messages;
mod random;
mod reads;
mod repair;
mod replication;
mod rollback;
mod scripts;
mod snapshots;
mod space;
mod stall;
mod transfer;
mod unknown_data;
