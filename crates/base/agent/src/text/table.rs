//! Tables for a terminal.

use super::printable;

/// Formats a table with aligned columns. Control characters are escaped, since cells contain text received
/// from servers.
pub fn table(rows: &[Vec<String>]) -> Vec<String> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let rows =
            [vec!["agent".into(), "x".into()], vec!["ä".into(), "y".into(), "z".into()], vec!["b".into()]];
        assert_eq!(table(&rows), ["agent  x", "ä      y  z", "b"]);
        assert_eq!(
            table(&[vec!["\x1b[2J".into(), "x".into()], vec!["a\nb".into(), "y".into()]]),
            ["\\u{1b}[2J  x", "a␤b        y"]
        );
        assert_eq!(table(&[]), Vec::<String>::new());
    }
}
