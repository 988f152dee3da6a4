//! The public items for GDB, on other platforms and without the feature `gdb`.

use std::convert::Infallible;
use std::io;

use crate::{DebugPort, Stepper};

/// A session of GDB. None can exist in this build.
pub struct Gdb(Infallible);

impl Gdb {
    /// Always fails.
    pub fn new() -> io::Result<Self> {
        Err(io::Error::other("GDB needs a build of ovid for Linux with the feature `gdb`"))
    }

    /// Cannot be called.
    pub fn listen(&self, _: DebugPort, _: impl Fn(&str) + 'static) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn has_connected(&self) -> bool {
        match self.0 {}
    }
}

impl Stepper {
    /// Cannot be called.
    pub fn set_gdb(&mut self, gdb: &Gdb) {
        match gdb.0 {}
    }

    /// Does nothing.
    pub fn serve_gdb(&mut self) {}
}
