//! Traces: the events of a run, real or simulated, one JSON object a line. Servers and the simulator write them;
//! tools read and draw them. Logical clocks are computed afterwards, since the lab's messages have no room for them.
//!
//! A [`Writer`] writes a trace and [`Trace`] reads it. A [`History`] matches sends with receives and knows which
//! event could have caused which. It can be exported as a page for a browser ([`page`]), as a `ShiViz` log
//! ([`shiviz`]) and as a table ([`stats`]).

mod clocks;
mod event;
mod history;
mod kinds;
mod messages;
mod names;
pub mod page;
mod read;
pub mod shiviz;
pub mod stats;
mod writer;

#[cfg(test)]
mod testing;

pub use self::clocks::{Clocks, Vector};
pub use self::event::{Event, What};
pub use self::history::{History, Odd, Oddity};
pub(crate) use self::kinds::FRAME;
pub use self::messages::Messages;
pub use self::read::{ReadError, Trace};
pub use self::writer::Writer;
