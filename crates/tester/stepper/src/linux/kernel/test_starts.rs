//! Notices when a test of a suite begins, so that each test gets its share of a
//! [`Variation`](crate::Variation).
//!
//! ovid's reporters and Go's runner announce a test with one write, and Rust's runner names a new thread.

use super::Kernel;
use crate::Seconds;
use crate::shared::clock::SECOND_NS;
use crate::shared::speed::MILLISECOND_NS;

impl Kernel {
    pub(crate) fn watches_tests(&self) -> bool {
        self.program.variation.slowness > 0 || self.program.variation.seconds != Seconds::Unaligned
    }

    /// Call this before the running thread names itself. One that a test has started has inherited a name.
    pub(crate) fn note_naming(&self) {
        if self.task().name.is_none() && !self.process().language.is_interpreted() {
            self.shared.speed.begin_test();
        }
    }

    /// `bytes` begin a write to a file or an output stream.
    pub(crate) fn note_announcement(&mut self, bytes: &[u8]) {
        if !announces_test(bytes) {
            return;
        }
        self.shared.speed.begin_test();
        self.tests_begun += 1;
        let end_ns = match self.program.variation.seconds {
            Seconds::Unaligned => return,
            Seconds::Ending => SECOND_NS,
            Seconds::Halfway => SECOND_NS / 2,
        };
        // A test may work for a while before it reads the calendar.
        let random = &self.shared.speed.random;
        let later_ns = if random.one_in(3) { random.spread(1..LATER_MS_MAX) * MILLISECOND_NS } else { 0 };
        let fraction_ns = end_ns - LEAD_NS - later_ns;
        // Each step puts the calendar further ahead of the monotonic clocks, so later tests get ever fewer.
        if random.below(self.tests_begun) < ALIGNED_TESTS {
            let clock = &self.shared.clock;
            let now_ns = clock.epoch_ns.get().wrapping_add(clock.now()) % SECOND_NS;
            clock.epoch_ns.update(|it| it.saturating_add((SECOND_NS + fraction_ns - now_ns) % SECOND_NS));
        }
    }
}

/// A subtest of Go does not count, since its parent may be watching the time.
fn announces_test(bytes: &[u8]) -> bool {
    let line = bytes.strip_prefix(b"\x16").unwrap_or(bytes);
    line.starts_with(b"=== RUN ") && !line.contains(&b'/')
        || [&br#"{"event": "start""#[..], br#"{"event":"start""#].iter().any(|it| line.starts_with(it))
}

/// Enough for the name of a test.
pub(crate) const ANNOUNCEMENT_BYTES_MAX: usize = 256;
/// Less than a millisecond, so that the next one to end also ends the second.
const LEAD_NS: u64 = 900_000;
const LATER_MS_MAX: u64 = 64;
const ALIGNED_TESTS: u64 = 16;

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_whole_test_is_announced() {
        for line in ["=== RUN   TestVote\n", "\x16=== RUN   TestVote\n", r#"{"event": "start", "ns": 1}"#] {
            assert!(super::announces_test(line.as_bytes()), "{line}");
        }
        for line in ["=== RUN   TestVote/tie\n", "--- PASS: TestVote\n", r#"{"event": "started"}"#] {
            assert!(!super::announces_test(line.as_bytes()), "{line}");
        }
    }
}
