//! The store's parts of `ovid bench` and `ovid chaos`.

pub mod bench;
pub mod chaos;
