//! A table at the bottom of the terminal that is redrawn in place.

use std::io::{self, IsTerminal as _};

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};

pub(super) struct LiveTable {
    all: MultiProgress,
    rows: Vec<ProgressBar>,
}

impl LiveTable {
    /// Returns `None` if standard output is not a terminal.
    pub(super) fn open(rows: usize) -> Option<Self> {
        if !io::stdout().is_terminal() {
            return None;
        }
        let all = MultiProgress::with_draw_target(ProgressDrawTarget::stdout());
        let style = ProgressStyle::with_template("{msg}").expect("the template is valid");
        let row = |_| {
            // Keep the row visible after the command exits.
            let row =
                ProgressBar::new_spinner().with_style(style.clone()).with_finish(ProgressFinish::Abandon);
            let row = all.add(row);
            row.tick();
            row
        };
        let rows = (0..rows).map(row).collect();
        Some(Self { all, rows })
    }

    pub(super) fn print_above(&self, line: &str) -> io::Result<()> {
        self.all.println(line)
    }

    pub(super) fn show(&self, lines: Vec<String>) {
        for (row, line) in self.rows.iter().zip(lines) {
            row.set_message(line);
        }
    }
}
