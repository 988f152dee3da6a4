//! The files that Maelstrom's documentation refers to: the history in three formats, the verdict, and two
//! drawings.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::path::Path;

use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_checkers::history::JepsenOperation;
use ovid_checkers::jepsen;
use ovid_search::Report;
use ovid_trace::{Event, What};

use super::{plot, results_edn, timeline};
use crate::run::Run;

/// Tracks the periods in which faults were active.
#[derive(Default)]
pub struct Faults {
    /// The active faults: partitions, and killed or paused nodes.
    now: SortedSet<String>,
    since: Time,
    former: Vec<(Time, Time)>,
}

/// Without a `run`, there is nothing to draw. Scripts still find the other files, which list no operations.
pub fn write(folder: &Path, run: Option<&Run>, report: &Report, faults: &Faults) -> io::Result<()> {
    let (operations, faults) = (operations(run), faults.all());
    write_history(folder, run, &faults)?;
    fs::write(folder.join("results.edn"), results_edn::text(&report.json(), &operations))?;
    let Some(run) = run else { return Ok(()) };
    fs::write(folder.join("latencies.svg"), plot::latencies(&report.title, &run.load().times(), &faults))?;
    fs::write(folder.join("timeline.html"), timeline::page(report, &operations, &faults))
}

/// Writes `history.jsonl`, and Jepsen's `history.edn` and `history.txt`.
pub fn write_history(folder: &Path, run: Option<&Run>, faults: &[(Time, Time)]) -> io::Result<()> {
    let create = |ending| File::create(folder.join("history").with_extension(ending)).map(BufWriter::new);
    let mut files = [create("jsonl")?, create("edn")?, create("txt")?];
    let [lines, edn, text] = &mut files;
    run.map_or(Ok(()), |run| run.load().write(lines))?;
    jepsen::write::history(&operations(run), faults, edn, text)?;
    files.iter_mut().try_for_each(io::Write::flush)
}

fn operations(run: Option<&Run>) -> Vec<JepsenOperation> {
    (0..).map_while(|index| run?.load().to_jepsen(index)).collect()
}

impl Faults {
    pub fn of(events: &[Event]) -> Self {
        let mut faults = Self::default();
        for event in events {
            faults.note(event);
        }
        faults
    }

    pub(super) fn note(&mut self, event: &Event) {
        let was_broken = !self.now.is_empty();
        match &event.what {
            What::Partition { id, .. } => drop(self.now.insert(format!("partition {id}"))),
            What::Heal { id } => drop(self.now.remove(&format!("partition {id}"))),
            What::Crash => drop(self.now.insert(event.server.clone())),
            What::Start => drop(self.now.remove(&event.server)),
            What::Pause => drop(self.now.insert(format!("pause of {}", event.server))),
            What::Resume => drop(self.now.remove(&format!("pause of {}", event.server))),
            _ => return,
        }
        let at = Time::from_nanos(event.at_ns);
        match (was_broken, self.now.is_empty()) {
            (false, false) => self.since = at,
            (true, true) => self.former.push((self.since, at)),
            _ => {}
        }
    }

    pub(super) fn is_active(&self) -> bool {
        !self.now.is_empty()
    }

    fn all(&self) -> Vec<(Time, Time)> {
        let last = (!self.now.is_empty()).then_some((self.since, Time::from_nanos(u64::MAX)));
        self.former.iter().copied().chain(last).collect()
    }
}
