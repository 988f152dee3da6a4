//! The protocol of gossiperl, the gossip daemon that this one replaces: its clients and its daemons work without a change.
//!
//! **Parts.**
//! - [`message`] and [`cipher`]: what a datagram holds. [`thrift`] encodes it.
//! - [`clients`]: the programs of this host. Any overlay can have them, whatever its members speak among themselves.
//! - [`daemons`]: an overlay whose members speak the original's protocol, too.
//! - [`rest`]: the HTTP interface, by which overlays are added, changed and watched.
//!
//! [`Overlays`] puts them together. Its host has the sockets: it passes in each datagram with the name of the overlay to whose
//! port it came, calls [`Overlays::timeout`] in time, and carries out all [`Output`]s after each input.

pub mod channel;
pub mod cipher;
pub mod clients;
pub mod daemons;
mod delivery;
pub mod liveness;
pub mod message;
mod overlay;
pub mod rest;
pub mod settings;
pub mod statistics;
pub mod thrift;

#[cfg(test)]
mod tests;

pub use self::channel::{Datagram, Host};
pub use self::clients::{Happened, LocalClients, Row};
pub use self::overlay::{Overlay, Protocol};
pub use self::rest::{Access, Output, Overlays, Saved};
pub use self::settings::Settings;
