//! Measures the turns of the event loop. Nobody is served during a turn, so a long one delays every client.
//!
//! The thread's CPU clock costs a system call, so it is read only after [`SAMPLE`] of work. A turn is charged
//! the CPU time since the last reading, but at most its elapsed time. That is an upper bound.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::health::Vitals;
use ovid_agent::time::Time;

#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The last reading of the CPU clock, and the elapsed time of the turns since then.
    cpu_clock: Duration,
    unsampled: Duration,
    /// The longest elapsed time and the longest CPU time since the last report.
    longest: [Duration; 2],
    /// `longest` at each recent report.
    history: VecDeque<(Time, [Duration; 2])>,
}

impl Turns {
    pub(super) fn add(&mut self, elapsed: Duration, cpu_clock: impl FnOnce() -> Duration) {
        let mut cpu = elapsed;
        self.unsampled += elapsed;
        if self.unsampled >= SAMPLE {
            let reading = cpu_clock();
            cpu = cpu.min(reading.saturating_sub(self.cpu_clock));
            (self.cpu_clock, self.unsampled) = (reading, Duration::ZERO);
        }
        self.longest = [self.longest[0].max(elapsed), self.longest[1].max(cpu)];
    }

    pub(super) fn report(&mut self, now: Time, vitals: &mut Vitals) {
        self.history.push_back((now, std::mem::take(&mut self.longest)));
        self.history.retain(|(at, _)| now.since(*at) < WINDOWS[1].1);
        for (window, length) in WINDOWS {
            for (index, clock) in ["wall", "cpu"].into_iter().enumerate() {
                let recent = self.history.iter().filter(|(at, _)| now.since(*at) < length);
                let longest = recent.map(|(_, longest)| longest[index]).max();
                vitals.longest_turn(clock, window, longest.unwrap_or_default());
            }
        }
    }
}

const SAMPLE: Duration = Duration::from_millis(1);
const WINDOWS: [(&str, Duration); 2] = [("2s", Duration::from_secs(2)), ("1m", Duration::from_secs(60))];

#[cfg(test)]
mod tests {
    use ovid_agent::text::metrics::Page;

    use super::*;

    #[test]
    fn a_long_turn_is_shown_until_it_leaves_each_window() {
        let (mut turns, ms) = (Turns::default(), Duration::from_millis);
        turns.add(Duration::from_micros(10), || unreachable!("a short turn costs no system call"));
        turns.add(ms(500), || ms(250));
        turns.add(ms(400), || ms(300));
        let shown = [1, 30, 61].map(|seconds| {
            let (mut vitals, mut page) = (Vitals::default(), Page::default());
            turns.report(Time::ZERO + Duration::from_secs(seconds), &mut vitals);
            let report = vitals.report(Vec::new());
            let longest = if seconds == 1 { 0.5 } else { 0.0 };
            assert_eq!(
                serde_json::json!(report)["longest_turns"][0],
                serde_json::json!({ "clock": "wall", "window": "2s", "seconds": longest })
            );
            report.add_metrics(&mut page);
            let text = page.finish();
            let samples = text.lines().filter(|line| line.starts_with("ovid_longest_turn_seconds"));
            samples.filter_map(|line| line.rsplit(' ').next()).collect::<Vec<_>>().join(" ")
        });
        assert_eq!(shown, ["0.5 0.25 0.5 0.25", "0 0 0.5 0.25", "0 0 0 0"]);
    }
}
