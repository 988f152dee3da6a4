//! One test for each claim of the papers, named after its section.

mod chance;
mod clients;
mod elections;
mod founding;
mod membership;
mod messages;
mod reads;
mod repair;
mod replication;
mod scripts;
mod snapshots;
mod transfer;
