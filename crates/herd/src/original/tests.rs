//! Tests the wire protocol of both ports, and managers that share a DHT.

mod control;
mod managers;
mod registration;
mod wire;
