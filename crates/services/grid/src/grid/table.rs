//! Formats text tables and durations.

pub use ovid_agent::text::table as lines;

/// Formats a duration using its two largest units.
pub(crate) fn duration(ms: u64) -> String {
    let s = ms / 1000;
    match s {
        0..=59 => format!("{s} s"),
        60..=3_599 => format!("{} min {} s", s / 60, s % 60),
        3_600..=86_399 => format!("{} h {} min", s / 3_600, s % 3_600 / 60),
        _ => format!("{} d {} h", s / 86_400, s % 86_400 / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_use_at_most_two_units() {
        assert_eq!(["0 s", "59 s"], [duration(999), duration(59_999)]);
        assert_eq!(["1 min 1 s", "1 h 1 min"], [duration(61_000), duration(3_660_000)]);
        assert_eq!(duration(90_000_000), "1 d 1 h");
    }
}
