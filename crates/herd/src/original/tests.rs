//! The wire of both ports, and managers that share a table.

mod control;
mod managers;
mod registration;
mod wire;
