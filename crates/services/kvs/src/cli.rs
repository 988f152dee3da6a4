//! The store's subcommands of `ovid bench` and `ovid chaos`.

pub mod bench;
pub mod chaos;
