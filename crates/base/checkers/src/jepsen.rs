//! Histories in the format of Jepsen, which Maelstrom, Knossos and Elle share.
//!
//! Such a history is a sequence of events in EDN or JSON. An operation is an `:invoke` event, followed by an
//! `:ok`, `:fail` or `:info` event of the same `:process`. The order of the events defines real time, and
//! their `:time` is only for display.
//!
//! [`events`] pairs the events of a file into operations, [`check`] translates these for a checker, and
//! [`write`](mod@write) does the reverse for the history of a run.

mod aliases;
pub mod check;
pub mod edn;
pub mod events;
pub mod write;

#[cfg(test)]
mod tests;
