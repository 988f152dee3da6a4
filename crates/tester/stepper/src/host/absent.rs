//! Replaces `host` on the platforms that cannot trace programs.

use std::fs::File;
use std::io::Write as _;
use std::process::ExitStatus;

use crate::{Error, Program};

/// Always fails with [`Error::Unavailable`].
pub fn supervise(_: &Program, control: Option<&File>) -> Result<ExitStatus, Error> {
    let why = "it needs Linux on x86-64 or aarch64, and a build for glibc";
    let _ = control.map(|mut control| control.write_all(format!("unavailable {why}\n").as_bytes()));
    Err(Error::Unavailable(why.to_owned()))
}
