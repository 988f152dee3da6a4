//! Tests of traces: the command, and the page in a real browser.

mod chatroom;
mod command;
mod lab;
mod page;
mod steps;
#[cfg(target_os = "linux")]
mod story;
