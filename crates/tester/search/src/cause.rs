//! Why a run has failed, as far as [experiments](crate::Experiments) have shown it.
//!
//! **Invariant.** Every statement of a cause rests on a run that was made. It names an edge only if the run
//! beyond that edge has passed.

use std::fmt;

use ovid_agent::text::plural;
use ovid_engine::Frame;
use serde::{Deserialize, Serialize};

/// Its texts come from the programs, so they are redacted like the rest of a report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cause {
    /// What follows "Cause: ", without a full stop.
    pub sentence: String,
    pub places: Vec<Place>,
    /// Whole sentences, such as "The run passes if the kill comes before the first."
    pub conditions: Vec<String>,
    /// The command of the nearest run that passes. The report fills it in.
    pub passing: Option<String>,
    /// The value of `--stop-at` that shows the cause. The page opens there too.
    pub moment: Option<String>,
    /// The number of experiments.
    pub runs: u32,
    /// Whether the budget has ended before the experiments did.
    pub is_cut_short: bool,
}

/// Where a thread stood, and what it did there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Place {
    /// Such as "after", "before" or "thread 2".
    pub label: String,
    pub host: String,
    /// The user's own line, if it is known.
    pub line: Option<Line>,
    /// Such as "SADD paid order4".
    pub action: String,
    /// From the innermost call on. It is printed unless it is empty.
    pub stack: Vec<Line>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// Such as `app.py:15`.
    pub place: String,
    pub function: String,
}

impl Line {
    /// A frame without the folder of its file.
    pub fn of(frame: &Frame) -> Self {
        let place = frame.place.rsplit('/').next().unwrap_or_default().to_owned();
        // Python names a nested function after those around it.
        Self { place, function: frame.function.rsplit("<locals>.").next().unwrap_or_default().to_owned() }
    }

    /// The calls of a stack in the user's own code. Without any, those in its dependencies.
    pub fn own(frames: &[Frame]) -> Vec<Self> {
        let own = || frames.iter().filter(|it| it.is_own);
        let has_users = own().any(|it| !it.is_in_package());
        own().filter(|it| !has_users || !it.is_in_package()).map(Self::of).collect()
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.place)?;
        if self.function.is_empty() { Ok(()) } else { write!(f, " in {}", self.function) }
    }
}

impl Cause {
    pub fn new(sentence: impl Into<String>) -> Self {
        Self { sentence: sentence.into(), ..Self::default() }
    }

    /// The cells of each place. A column that says nothing new is empty.
    fn rows(&self) -> Vec<[String; 4]> {
        let lines = || self.places.iter().filter_map(|it| it.line.as_ref());
        let needs_function = lines().any(|it| !self.sentence.contains(&format!("{}()", it.function)));
        let needs_host = self.places.iter().any(|it| it.host != self.places[0].host);
        let row = |Place { label, host, line, action, .. }: &Place| {
            let line = line.as_ref().map(|it| if needs_function { it.to_string() } else { it.place.clone() });
            let host = if needs_host { host.clone() } else { String::new() };
            [label.clone(), host, line.unwrap_or_default(), action.clone()]
        };
        self.places.iter().map(row).collect()
    }
}

/// The one text of a cause, for the terminal, the page, `JUnit` reports and saved failures.
impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cause: {}", self.sentence)?;
        let rows = self.rows();
        let widths = [0, 1, 2, 3].map(|column| rows.iter().map(|it| it[column].chars().count()).max());
        for (row, place) in rows.iter().zip(&self.places) {
            let cells = row.iter().zip(widths).filter_map(|(cell, width)| {
                width.filter(|&width| width > 0).map(|width| format!("{cell:width$}"))
            });
            write!(f, "\n    {}", cells.collect::<Vec<_>>().join("  ").trim_end())?;
            for line in place.stack.iter().take(FRAMES_SHOWN) {
                write!(f, "\n        {line}")?;
            }
        }
        for condition in &self.conditions {
            write!(f, "\n  {condition}")?;
        }
        if self.is_cut_short {
            let runs = plural(self.runs as usize, "run");
            write!(f, "\n  The experiments ended after {runs}, so this is only what is known so far.")?;
        }
        match &self.passing {
            Some(command) => write!(f, "\n  The nearest run that passes:\n    {command}"),
            None => Ok(()),
        }
    }
}

const FRAMES_SHOWN: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn place(label: &str, host: &str, (place, function): (&str, &str), action: &str) -> Place {
        let line = Some(Line { place: place.to_owned(), function: function.to_owned() });
        Place {
            label: label.to_owned(),
            host: host.to_owned(),
            line,
            action: action.to_owned(),
            stack: vec![],
        }
    }

    #[test]
    fn a_row_repeats_neither_the_host_nor_the_function_of_the_sentence() {
        let mut cause = Cause::new("shop was killed between two calls of pay()");
        cause.places = vec![
            place("after", "shop", ("app.py:9", "pay"), "POST /charge"),
            place("before", "shop", ("app.py:18", "pay"), "SADD paid"),
        ];
        let rows = "\n    after   app.py:9   POST /charge\n    before  app.py:18  SADD paid";
        assert_eq!(cause.to_string(), format!("Cause: {}{rows}", cause.sentence));
        cause.places[1] = place("meanwhile", "bank", ("bank.py:3", "book"), "");
        let rows =
            "\n    after      shop  app.py:9 in pay    POST /charge\n    meanwhile  bank  bank.py:3 in book";
        assert_eq!(cause.to_string(), format!("Cause: {}{rows}", cause.sentence));
    }

    #[test]
    fn the_users_own_frames_hide_those_of_packages() {
        let package = Frame::new("send", "/env/site-packages/redis/client.py:7", true);
        let frames =
            [Frame::new("write", "socket.py:1", false), package, Frame::new("pay", "/a/app.py:18", true)];
        let places = |frames| Line::own(frames).iter().map(Line::to_string).collect::<Vec<_>>();
        assert_eq!(places(&frames), ["app.py:18 in pay"]);
        assert_eq!(places(&frames[..2]), ["client.py:7 in send"]);
    }
}
