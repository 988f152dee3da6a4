//! Replaces `linux` on the platforms that have no stepper.

#[path = "without_gdb.rs"]
mod gdb;
#[path = "without_startups.rs"]
mod startup;

use std::convert::Infallible;
use std::path::{Path, PathBuf};

use ovid_sorted::SortedSet;

pub use self::gdb::Gdb;
pub use self::startup::StartupCache;
use crate::net::Network;
use crate::{Error, Files, Notice, Program, Purpose, Step};

/// A program in virtual time. None can exist on this platform.
#[derive(Debug)]
pub struct Stepper(Infallible);

/// The master end of a terminal. None can exist on this platform.
pub struct Keyboard(Infallible);

impl Keyboard {
    /// Cannot be called.
    pub fn path(&self) -> String {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn take_output(&self) -> Vec<u8> {
        match self.0 {}
    }
}

impl Stepper {
    /// Cannot be called.
    pub fn busiest_thread(&self) -> Option<crate::BusyThread> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn cpu_time(&self) -> std::time::Duration {
        match self.0 {}
    }

    /// Always fails with [`Error::Unavailable`].
    pub fn start(_: &Program, _: Files, _: Option<Box<dyn Network>>) -> Result<Self, Error> {
        Err(Error::Unavailable(
            "it needs Linux on x86-64 or aarch64, and a build of ovid for glibc".to_owned(),
        ))
    }

    /// Cannot be called.
    pub fn push_input(&mut self, _: &[u8]) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn step(&mut self, _: u64) -> Result<Step, Error> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn set_startup_cache(&mut self, _: StartupCache) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn set_terminal(&mut self, _: std::rc::Rc<dyn crate::debuggers::Terminal>) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn set_client(&mut self, _: std::rc::Rc<dyn crate::debuggers::Client>) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn embed_debugger(&mut self, _: &[crate::debuggers::EmbeddedDebugger]) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn serve_client(&mut self) -> Result<Step, Error> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn has_embedded_debugger(&self) -> bool {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn kill(self) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn duplicate(
        &mut self,
        _: Purpose<'_>,
        _: Files,
        _: Option<Box<dyn Network>>,
    ) -> std::io::Result<Self> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn set_preemption(&mut self, _: Option<crate::Preemption>) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn amend_preemption(&mut self, _: Option<crate::Preemption>) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn set_hold_count(&mut self, _: u64) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn unreported_holds(&self) -> Vec<crate::Hold> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn endless_waits(&self) -> usize {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn stacks(&self, _: crate::StackScope) -> Vec<crate::ProcessStacks> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn step_to_call(&mut self, _: u64, _: Option<(&[u8], usize)>) -> Option<i32> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn dump_stacks(&mut self, _: crate::StackScope) -> crate::Dumps {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn open_keyboard(&mut self) -> std::io::Result<Keyboard> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn press_keys(&mut self, _: &Keyboard, _: &[u8], _: (u16, u16)) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn attention(&self, _: &Keyboard) -> crate::Attention {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn await_hold(&mut self, _: bool) -> bool {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn renew_probes(&mut self) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn is_hold_awaited(&self) -> bool {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn may_collide(&self) -> bool {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn expect_collision(&mut self, _: bool) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn expect_requests(&mut self) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn expect_message(&mut self, _: u64) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn reseed(&mut self, _: u64) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn reseed_only(&mut self, _: crate::Randomness, _: u64) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn terminate(&mut self) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn signal(&mut self, _: i32) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn execute(&mut self, _: u64, _: &crate::Command) -> Result<(), Error> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn kill_command(&mut self, _: u64) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn set_failing_syncs(&mut self, _: bool) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn set_calendar_offset(&mut self, _: i64) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn start_slowly(&mut self, _: std::time::Duration, _: u32) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn set_disk_full(&mut self, _: bool) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn failed_calls(&self) -> Vec<String> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn waits(&self) -> Vec<String> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn write_cores(&self, _: &Path) -> std::io::Result<Vec<PathBuf>> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn notices(&self) -> &SortedSet<Notice> {
        match self.0 {}
    }
}

/// Does nothing on this platform.
pub fn pin_thread(_: usize) {}

/// Does nothing on this platform.
pub fn allow_children() {}

/// The real monotonic time.
pub fn coarse_now() -> std::time::Duration {
    #[expect(clippy::disallowed_methods, reason = "this is the real clock")]
    static START: std::sync::LazyLock<std::time::Instant> = std::sync::LazyLock::new(std::time::Instant::now);
    START.elapsed()
}

/// No program inherits any on this platform.
pub fn user_limits() -> crate::UserLimits {
    crate::UserLimits::default()
}

pub(crate) fn call_name(number: usize) -> String {
    number.to_string()
}

pub(crate) fn cpu_times() -> [std::time::Duration; 2] {
    Default::default()
}
