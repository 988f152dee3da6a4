//! The parts of `ovid bench`, `ovid chaos` and `ovid sim` that all systems share.

pub mod bench;
pub mod chaos;
pub mod sim;
