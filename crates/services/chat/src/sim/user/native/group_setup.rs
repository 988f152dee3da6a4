//! Tracks the requests with which a simulated user creates a group and adds its members, once in each
//! cluster.

use std::collections::VecDeque;

use ovid_agent::sorted::SortedMap;

use super::super::super::journal::{Journal, Observation};
use super::super::requests;
use crate::proto::Route;

/// The remaining requests in each cluster.
#[derive(Debug)]
pub(super) struct GroupSetup {
    group: String,
    members: Vec<String>,
    clusters: SortedMap<usize, Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    left: VecDeque<Route>,
    /// Whether a request had an unknown outcome, and so may still take effect.
    has_unknown_outcome: bool,
}

impl GroupSetup {
    /// Creates the setup of `group`. It skips the clusters in which an earlier client on this device has
    /// already completed the setup.
    pub(super) fn new(group: &str, members: &[String], journal: &Journal) -> Self {
        let journal = journal.borrow();
        let complete = journal.iter().filter_map(|seen| match seen {
            Observation::GroupComplete { cluster, group: of, .. } if of == group => {
                Some((*cluster, Progress::default()))
            }
            _ => None,
        });
        Self { group: group.to_owned(), members: members.to_vec(), clusters: complete.collect() }
    }

    pub(super) fn group(&self) -> &str {
        &self.group
    }

    /// Starts the setup in a cluster. Returns `false` if it had already started.
    pub(super) fn begins(&mut self, cluster: usize) -> bool {
        if self.clusters.contains_key(&cluster) {
            return false;
        }
        let left = requests::group(&self.group, &self.members).into();
        self.clusters.insert(cluster, Progress { left, has_unknown_outcome: false });
        true
    }

    /// The next request in a cluster, if any is left.
    pub(super) fn next(&self, cluster: usize) -> Option<Route> {
        self.clusters.get(&cluster)?.left.front().cloned()
    }

    /// Notes that a request's outcome is unknown.
    pub(super) fn record_unknown_outcome(&mut self, cluster: usize) {
        if let Some(progress) = self.clusters.get_mut(&cluster) {
            progress.has_unknown_outcome = true;
        }
    }

    /// Records that a request succeeded. If the group is now complete, returns its name and whether the setup
    /// was clean: it was started only once and every request was answered, so no duplicate can still take
    /// effect.
    pub(super) fn done(&mut self, cluster: usize, journal: &Journal) -> Option<(String, bool)> {
        let progress = self.clusters.get_mut(&cluster)?;
        progress.left.pop_front()?;
        if !progress.left.is_empty() {
            return None;
        }
        let begun = Observation::GroupBegun { cluster, group: self.group.clone() };
        let times = journal.borrow().iter().filter(|seen| **seen == begun).count();
        Some((self.group.clone(), times == 1 && !progress.has_unknown_outcome))
    }
}
