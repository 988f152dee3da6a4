//! Durations as Consul's clients write them.

use std::time::Duration;

/// Parses a duration in Go's syntax: `300ms`, `1.5h`, `1m30s`, `0`. Negative durations are rejected.
pub fn duration(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let (mut rest, mut nanoseconds) = (text, 0u128);
    while !rest.is_empty() {
        let (number, unit_on) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let unit_end = unit_on.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(unit_on.len());
        let (unit, after) = unit_on.split_at(unit_end);
        nanoseconds = nanoseconds.checked_add(part_of_duration(number, unit)?)?;
        rest = after;
    }
    let nanoseconds = u64::try_from(nanoseconds).ok()?;
    (!text.is_empty()).then(|| Duration::from_nanos(nanoseconds))
}

/// Converts a decimal number and its unit to nanoseconds.
fn part_of_duration(number: &str, unit: &str) -> Option<u128> {
    let unit: u128 = match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    };
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    let has_digits = !whole.is_empty() || !decimals.is_empty();
    if !has_digits || decimals.contains('.') || whole.len() > DIGITS_MAX || decimals.len() > DIGITS_MAX {
        return None;
    }
    let digits = |digits: &str| if digits.is_empty() { Some(0) } else { digits.parse::<u128>().ok() };
    let scale = 10u128.pow(u32::try_from(decimals.len()).ok()?);
    Some(digits(whole)? * unit + digits(decimals)? * unit / scale)
}

/// The maximum number of digits on each side of the decimal point. More digits before the point would exceed
/// the longest supported duration, which is 584 years.
const DIGITS_MAX: usize = 20;
