//! Replaces `live_table.rs` in a build without the feature `full`. That build prints one line per change.

use std::io;

pub(super) enum LiveTable {}

impl LiveTable {
    pub(super) fn open(_rows: usize) -> Option<Self> {
        None
    }

    pub(super) fn print_above(&self, _line: &str) -> io::Result<()> {
        match *self {}
    }

    pub(super) fn show(&self, _lines: Vec<String>) {
        match *self {}
    }
}
