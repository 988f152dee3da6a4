//! The commands that operate grids (`ovid grid`, `backup`, `log` and `cert`), helpers shared with the other
//! crates' commands, and small example agents.

pub mod backup;
pub mod cert;
pub mod daemon;
pub mod dummy;
pub mod grid;
pub mod http;
pub mod inspect;
pub mod nodes;
pub mod stream;
pub mod talk_demo;
pub mod tty;
