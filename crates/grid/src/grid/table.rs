//! Formats text tables and durations.

use ovid_agent::text::printable;

/// Formats a table with aligned columns. Control characters are escaped, since cells contain text received
/// from servers.
pub fn lines(rows: &[Vec<String>]) -> Vec<String> {
    let safe = |row: &Vec<String>| row.iter().map(|cell| printable(cell, "").into_owned()).collect();
    let rows: Vec<Vec<String>> = rows.iter().map(safe).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or_default();
    let width = |column: usize| {
        rows.iter()
            .filter_map(|row| row.get(column))
            .map(|cell| cell.chars().count())
            .max()
            .unwrap_or_default()
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let line = |row: &Vec<String>| {
        // Do not pad the last cell, or one long cell would lengthen every line.
        let cell = |(column, cell): (usize, &String)| {
            let width = if column + 1 == row.len() { 0 } else { widths[column] };
            format!("{cell}{}", " ".repeat(width.saturating_sub(cell.chars().count())))
        };
        row.iter().enumerate().map(cell).collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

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
    fn columns_are_aligned() {
        let rows =
            [vec!["agent".into(), "x".into()], vec!["ä".into(), "y".into(), "z".into()], vec!["b".into()]];
        assert_eq!(lines(&rows), ["agent  x", "ä      y  z", "b"]);
        assert_eq!(
            lines(&[vec!["\x1b[2J".into(), "x".into()], vec!["a\nb".into(), "y".into()]]),
            ["\\u{1b}[2J  x", "a␤b        y"]
        );
        assert_eq!(lines(&[]), Vec::<String>::new());
    }

    #[test]
    fn durations_use_at_most_two_units() {
        assert_eq!(["0 s", "59 s"], [duration(999), duration(59_999)]);
        assert_eq!(["1 min 1 s", "1 h 1 min"], [duration(61_000), duration(3_660_000)]);
        assert_eq!(duration(90_000_000), "1 d 1 h");
    }
}
