//! Tests the original Herd's wire protocol on the manager port and the control port, and managers that share
//! a DHT.

mod control;
mod managers;
mod registration;
mod wire;
