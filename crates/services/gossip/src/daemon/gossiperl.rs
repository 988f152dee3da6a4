//! The protocol of gossiperl, the gossip daemon that this daemon replaces. Existing gossiperl clients and
//! daemons work unmodified. As in gossiperl, a cluster is called an overlay here.
//!
//! **Modules.**
//! - [`message`] and [`cipher`]: the contents of a datagram, encoded with [`thrift`].
//! - [`clients`]: local client programs. Any overlay can have them, whichever protocol its members use.
//! - [`daemons`]: gossiperl's membership protocol between daemons.
//! - [`rest`]: the REST API for adding, changing and inspecting overlays.
//!
//! [`Overlays`] ties them together. The caller owns the sockets. It passes in each datagram with the name of
//! the overlay on whose port it arrived, calls [`Overlays::timeout`] at the deadline, and executes all
//! [`Output`]s after each input.

mod channel;
pub(crate) mod cipher;
pub(crate) mod clients;
mod daemons;
mod delivery;
pub(crate) mod liveness;
pub(crate) mod message;
mod overlay;
pub(crate) mod rest;
pub(crate) mod settings;
mod statistics;
mod thrift;

#[cfg(test)]
mod tests;

pub(crate) use self::channel::Host;
pub(crate) use self::clients::{Happened, Row};
pub(crate) use self::overlay::{Overlay, Protocol};
pub(crate) use self::rest::{Access, Output, Overlays, Saved};
pub(crate) use self::settings::Settings;
