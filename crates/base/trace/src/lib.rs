//! Traces, and the tools that order and draw them. A trace records the events of a real or simulated run, one
//! JSON object per line.
//!
//! Logical clocks are computed after the run, because the message formats that the labs prescribe have no
//! field for them.

#![warn(missing_docs)]
#[cfg_attr(not(feature = "tester"), allow(dead_code, reason = "some decoders are left out"))]
pub mod capture;
mod clocks;
mod event;
mod history;
mod kinds;
mod messages;
mod names;
pub mod page;
#[cfg(feature = "tester")]
pub mod plot;
mod read;
pub mod redaction;
pub mod shiviz;
pub mod stats;
mod writer;

#[cfg(test)]
mod testing;

pub use self::clocks::{Clocks, Vector};
pub use self::event::{Event, What};
pub use self::history::{History, Odd, Oddity};
pub use self::kinds::FRAME;
pub use self::messages::Messages;
pub use self::read::{ReadError, Trace};
pub use self::writer::Writer;
