//! The table of `--costs`: the counted [work](crate::work), and CPU times.

use std::collections::BTreeMap;
use std::fmt;

use crate::linux;
use crate::work::{self, CALLS, Group, KINDS};

/// The work between two moments: counts by group and name.
#[derive(Clone, Debug, Default)]
pub struct Costs(BTreeMap<(Group, String), u64>);

impl Costs {
    /// All work of this process so far. The programs' CPU time is known once they have ended.
    pub fn so_far() -> Self {
        let kinds = KINDS.iter().map(|&(group, name)| (group, name.to_owned()));
        let calls = (0..CALLS).map(|number| (Group::Calls, linux::call_name(number)));
        let mut costs = Self(kinds.chain(calls).zip(work::totals()).collect());
        for (name, time) in ["ovid", "programs"].into_iter().zip(linux::cpu_times()) {
            costs.0.insert((Group::Time, name.to_owned()), time.as_millis().try_into().unwrap_or(u64::MAX));
        }
        costs
    }

    /// The work that was done after `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let added = |key, count: u64| count.saturating_sub(earlier.0.get(key).copied().unwrap_or(0));
        Self(self.0.iter().map(|(key, &count)| (key.clone(), added(key, count))).collect())
    }

    /// The system call with the most stops.
    pub fn commonest_call(&self) -> Option<&str> {
        // The rows in parentheses are no calls of the program.
        let calls =
            self.0.iter().filter(|((group, name), _)| *group == Group::Calls && !name.starts_with('('));
        calls.max_by_key(|&(_, count)| count).map(|((_, name), _)| name.as_str())
    }
}

/// `master/ovid_master/system/costs.py` reads this table.
impl fmt::Display for Costs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Costs")?;
        for (group, title) in TITLES {
            let mut rows: Vec<_> =
                self.0.iter().filter(|(key, count)| key.0 == group && **count > 0).collect();
            rows.sort_by_key(|&(_, count)| std::cmp::Reverse(count));
            write!(f, "\n  {title}")?;
            rows.iter().try_for_each(|((_, name), count)| write!(f, "\n    {count:>10}  {name}"))?;
        }
        Ok(())
    }
}

const TITLES: [(Group, &str); 5] = [
    (Group::Time, "CPU milliseconds"),
    (Group::Runs, "work"),
    (Group::Stops, "stops, by cause"),
    (Group::Calls, "stops at system calls, by call"),
    (Group::Tracer, "calls of the tracer"),
];
