//! Judges what programs have done. Everything here turns data into data, and knows nothing of runs.
//!
//! The simulator and the tester share the search for a [`linear`] order, and delta debugging. The feature
//! `histories` adds what only the tester needs: the `history` of a run, the checkers of Maelstrom's
//! `workloads`, the format of `jepsen`, and the reports of `sanitizers`.

#[cfg(feature = "histories")]
pub mod history;
#[cfg(feature = "histories")]
pub mod jepsen;
#[warn(missing_docs)]
pub mod linear;
#[cfg(feature = "histories")]
pub mod sanitizers;
mod shrink;
#[cfg(feature = "histories")]
pub mod workloads;

pub use self::shrink::shrink_list;
