//! Tests of the membership protocol.

mod extensions;
mod harness;
mod net;
mod overlays;
mod properties;
mod rules;
