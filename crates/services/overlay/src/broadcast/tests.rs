//! Tests of the reliable broadcast.

mod bounds;
mod harness;
mod networks;
mod rules;
