//! What a sweep has tried and what it has left, for the reports.

use ovid_agent::sorted::SortedMap;
use ovid_agent::text::plural;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// Those that have given a verdict.
    pub(crate) runs: usize,
    pub(super) gaps: Vec<Row>,
    /// The gaps that occur while another fault is in effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) overlapping: Vec<Row>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) id: String,
    pub(super) host: String,
    pub(super) place: String,
    /// The names of faults.
    pub(super) tried: Vec<String>,
    pub(super) left: Vec<String>,
}

impl Tally {
    pub(crate) fn is_empty(&self) -> bool {
        self.gaps.is_empty()
    }

    /// The numbers of gaps that have got all their faults, and of the others.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let done = self.gaps.iter().filter(|it| it.left.is_empty()).count();
        (done, self.gaps.len() - done)
    }

    /// Adds that of another shard.
    pub(crate) fn merge(&mut self, other: Self) {
        self.runs += other.runs;
        merge(&mut self.gaps, other.gaps);
        merge(&mut self.overlapping, other.overlapping);
    }

    /// Such as "9 of 12, in 40 runs: 9 of 12 with kill, 7 of 7 with pause".
    pub(crate) fn summary(&self) -> String {
        let mut counts = SortedMap::<&str, [usize; 2]>::new();
        for row in &self.gaps {
            for (name, is_tried) in
                row.tried.iter().map(|it| (it, 1)).chain(row.left.iter().map(|it| (it, 0)))
            {
                let [tried, all] = counts.entry(name).or_default();
                (*tried, *all) = (*tried + is_tried, *all + 1);
            }
        }
        let faults: Vec<_> =
            counts.iter().map(|(name, [tried, all])| format!("{tried} of {all} with {name}")).collect();
        let tried = self.gaps.iter().filter(|it| !it.tried.is_empty()).count();
        format!("{tried} of {}, in {}: {}", self.gaps.len(), plural(self.runs, "run"), faults.join(", "))
    }

    /// Such as "5 of 8", if any of the gaps during a fault has been tried.
    pub(crate) fn summary_of_overlapping(&self) -> Option<String> {
        let tried = self.overlapping.iter().filter(|it| !it.tried.is_empty()).count();
        (tried > 0).then(|| format!("{tried} of {}", self.overlapping.len()))
    }

    pub(crate) fn list_left(&self) -> Vec<String> {
        let left: Vec<_> = self.gaps.iter().filter(|it| !it.left.is_empty()).collect();
        let heading = "Gaps with faults left to try, which more --seeds would reach:".to_owned();
        let rows = left
            .iter()
            .take(LISTED_MAX)
            .map(|it| format!("  {} {}: {}", it.host, it.place, it.left.join(", ")));
        let more = left.len().checked_sub(LISTED_MAX).filter(|&count| count > 0);
        let more = more.map(|count| format!("  and {count} more, which --json lists"));
        (!left.is_empty()).then_some(heading).into_iter().chain(rows).chain(more).collect()
    }
}

fn merge(rows: &mut Vec<Row>, others: Vec<Row>) {
    for new in others {
        let Some(row) = rows.iter_mut().find(|it| it.id == new.id) else {
            rows.push(new);
            continue;
        };
        for (own, names) in [(&mut row.tried, new.tried), (&mut row.left, new.left)] {
            own.retain(|name| !names.contains(name));
            own.extend(names);
        }
        row.left.retain(|name| !row.tried.contains(name));
    }
}

const LISTED_MAX: usize = 5;
