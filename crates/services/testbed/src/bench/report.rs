//! Benchmark output: a human-readable table, all samples as JSON, and a progress bar during the run.

use std::fmt::{self, Display, Write as _};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Value, json};

use super::stats::{median, range};
use super::system::System;
use super::{Setup, machine};

/// The results of a benchmark.
#[derive(Debug)]
pub struct Report {
    pub bench: &'static str,
    /// The options that all benchmarks share: systems, servers and repeats.
    pub setup: Value,
    /// This benchmark's own options.
    pub options: Value,
    /// The table of medians.
    pub table: Table,
    /// The notes printed below the table.
    pub notes: Vec<String>,
    /// One object for each measured run.
    pub samples: Vec<Value>,
    /// The machine's description, captured before the run so that the load average excludes the benchmark
    /// itself.
    pub machine: Value,
}

impl Report {
    /// An empty report with the current state of the machine.
    pub fn new(bench: &'static str, setup: &Setup, options: Value, head: &[&str]) -> Self {
        let systems: Vec<&str> = setup.systems.iter().map(System::name).collect();
        let setup = json!({"systems": systems, "servers": setup.servers, "repeats": setup.repeats});
        Self {
            bench,
            setup,
            options,
            table: Table { rows: vec![head.iter().map(|&cell| cell.to_owned()).collect()] },
            notes: Vec::new(),
            samples: Vec::new(),
            machine: machine::facts(),
        }
    }

    /// Adds a note below the table, unless it is already there.
    pub fn note(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// The whole report as JSON.
    pub fn json(&self) -> Value {
        json!({
            "bench": self.bench,
            "command": std::env::args().collect::<Vec<_>>(),
            "machine": self.machine,
            "setup": self.setup,
            "options": self.options,
            "notes": self.notes,
            "table": self.table.rows,
            "samples": self.samples,
        })
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.table)?;
        for note in &self.notes {
            writeln!(f, "{note}")?;
        }
        writeln!(f, "{}", machine::summary(&self.machine))
    }
}

/// A table whose first row is the header.
#[derive(Debug)]
pub struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    pub fn push(&mut self, row: Vec<String>) {
        self.rows.push(row);
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        for row in &self.rows {
            let mut line = String::new();
            for (cell, &width) in row.iter().zip(&widths) {
                let gap = if line.is_empty() { "" } else { "  " };
                write!(line, "{gap}{cell:>width$}")?;
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

/// Formats samples as `median (smallest..largest)`.
pub fn spread(samples: &[f64], decimals: usize) -> String {
    let (low, high) = range(samples);
    format!("{:.decimals$} ({low:.decimals$}..{high:.decimals$})", median(samples))
}

/// A progress bar on standard error, shown only if that is a terminal.
#[derive(Debug)]
pub struct Progress(ProgressBar);

impl Progress {
    /// Creates a progress bar for a total of `steps` runs.
    pub fn new(steps: usize) -> Self {
        let bar = ProgressBar::with_draw_target(Some(steps as u64), ProgressDrawTarget::stderr_with_hz(4));
        let style = ProgressStyle::with_template("{wide_bar} {pos}/{len} {msg} ({eta} left)")
            .expect("a valid template");
        bar.set_style(style);
        Self(bar)
    }

    /// Shows what is being measured.
    pub fn say(&self, what: impl Into<String>) {
        self.0.set_message(what.into());
    }

    /// Advances the bar by one run.
    pub fn step(&self) {
        self.0.inc(1);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

/// A duration in milliseconds.
pub fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
