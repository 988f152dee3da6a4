//! Times and durations, as flags and causes write them.

use std::time::Duration;

/// To the microsecond, which is the resolution of a run.
pub fn exact_seconds(duration: Duration) -> String {
    let text = format!("{}.{:06}", duration.as_secs(), duration.subsec_micros());
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// The inverse of [`exact_seconds`].
pub fn parse_seconds(text: &str) -> Option<Duration> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_plain = whole.bytes().chain(fraction.bytes()).all(|it| it.is_ascii_digit());
    if !is_plain || !(1..=9).contains(&whole.len()) || fraction.len() > 6 {
        return None;
    }
    format!("{whole}{fraction:0<6}").parse().ok().map(Duration::from_micros)
}
