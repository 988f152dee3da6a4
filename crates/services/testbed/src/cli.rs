//! The parts of `ovid bench`, `ovid chaos` and `ovid sim` that all systems share.

#[cfg(feature = "full")]
pub mod bench;
#[cfg(feature = "full")]
pub mod chaos;
pub mod sim;
