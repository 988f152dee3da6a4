//! Finds the thread that makes a call, and leaves it inside that call, so that its stack can be read.
//!
//! A step ends before it changes a file, but not at a send. So a copy of the program takes the step, and
//! ends it there.

use crate::linux::Stepper;
use crate::linux::kernel::waits::AwaitedSend;

impl Stepper {
    /// Takes a step up to its use of the disk, or up to a `message` after so many equal ones. Returns the id
    /// of the thread that makes this call. The run differs afterwards, so call this on a copy.
    pub fn step_to_call(&mut self, now_ns: u64, message: Option<(&[u8], usize)>) -> Option<i32> {
        let progress = &mut self.kernel.progress;
        progress.caller = None;
        progress.awaited_send = message.map(|(bytes, earlier)| AwaitedSend::new(bytes, earlier));
        self.step(now_ns).ok()?;
        let progress = &mut self.kernel.progress;
        progress.awaited_send.take().is_none().then_some(progress.caller?)
    }
}
