//! The report of an experiment: tables, goals and plots.

use std::fmt;

use ovid_trace::plot::Plot;
use serde::Serialize;

/// The results of an experiment.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// Paragraphs that describe what was measured.
    pub method: Vec<String>,
    pub tables: Vec<Table>,
    pub goals: Vec<Goal>,
    #[serde(skip)]
    pub plots: Vec<Plot>,
}

/// A table of formatted cells.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Table {
    pub(crate) head: Vec<String>,
    pub(crate) rows: Vec<Vec<String>>,
}

/// A target value, and whether the measurement met it.
#[derive(Clone, Debug, Serialize)]
pub struct Goal {
    pub(crate) what: String,
    pub(crate) wanted: String,
    pub(crate) measured: String,
    /// Whether the goal was met; `None` if the value was not measured.
    pub(crate) holds: Option<bool>,
}

impl Table {
    /// An empty table with these columns.
    pub fn new<const N: usize>(head: [&str; N]) -> Self {
        Self { head: head.map(str::to_owned).to_vec(), rows: Vec::new() }
    }

    pub fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.rows.push(cells.into());
    }
}

impl Goal {
    /// A value that must be at least `limit`.
    pub fn at_least(what: impl Into<String>, limit: f64, unit: &str, measured: Option<f64>) -> Self {
        Self::new(what.into(), format!("at least {limit}{unit}"), unit, measured, |value| value >= limit)
    }

    /// A value that must be at most `limit`.
    pub fn at_most(what: impl Into<String>, limit: f64, unit: &str, measured: Option<f64>) -> Self {
        Self::new(what.into(), format!("at most {limit}{unit}"), unit, measured, |value| value <= limit)
    }

    fn new(
        what: String,
        wanted: String,
        unit: &str,
        measured: Option<f64>,
        holds: impl FnOnce(f64) -> bool,
    ) -> Self {
        let shown =
            measured.map_or_else(|| "not measured".to_owned(), |value| format!("{}{unit}", short(value)));
        Self { what, wanted, measured: shown, holds: measured.map(holds) }
    }
}

/// Formats a number with up to four decimal places, so that a near miss is not rounded to the limit.
fn short(value: f64) -> String {
    let text = format!("{value:.4}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// A Markdown table with aligned columns.
impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = |column: usize| {
            let cells = std::iter::once(&self.head).chain(&self.rows).filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..self.head.len()).map(width).collect();
        let mut line = |cells: &[String]| {
            for (cell, &width) in cells.iter().zip(&widths) {
                write!(f, "| {cell:<width$} ")?;
            }
            writeln!(f, "|")
        };
        line(&self.head)?;
        let rules: Vec<String> = widths.iter().map(|&width| "-".repeat(width)).collect();
        line(&rules)?;
        self.rows.iter().try_for_each(|row| line(row))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for sentence in &self.method {
            writeln!(f, "{sentence}")?;
        }
        for table in &self.tables {
            write!(f, "\n{table}")?;
        }
        if self.goals.is_empty() {
            return Ok(());
        }
        let mut goals = Table::new(["goal", "target", "measured", ""]);
        for goal in &self.goals {
            let word = match goal.holds {
                Some(true) => "holds",
                Some(false) => "MISSED",
                None => "",
            };
            goals.row([goal.what.clone(), goal.wanted.clone(), goal.measured.clone(), word.to_owned()]);
        }
        write!(f, "\n{goals}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let mut table = Table::new(["failed %", "ours"]);
        table.row(["10".to_owned(), "100.00".to_owned()]);
        assert_eq!(
            table.to_string(),
            "| failed % | ours   |\n| -------- | ------ |\n| 10       | 100.00 |\n"
        );
    }

    #[test]
    fn a_near_miss_is_not_hidden_by_rounding() {
        let goal = Goal::at_least("reliability", 99.9, " %", Some(99.8951));
        assert_eq!((goal.holds, goal.measured.as_str()), (Some(false), "99.8951 %"));
        let goal = Goal::at_most("time", 2.0, " s", Some(2.0));
        assert_eq!(
            (goal.holds, goal.measured.as_str(), goal.wanted.as_str()),
            (Some(true), "2 s", "at most 2 s")
        );
        let report = Report { goals: vec![goal, Goal::at_most("paths", 6.4, "", None)], ..Report::default() };
        let text = report.to_string();
        assert!(text.contains("| holds ") && text.contains("not measured"), "{text}");
    }
}
