//! Checks that no two sessions hold one lock, from the clients' point of view alone.
//!
//! A session certainly holds a lock from the response to its `acquire` until it first tries to release the
//! lock, as long as it is later shown to be alive. Times are positions in the order of all requests and
//! responses.

use std::collections::BTreeMap;

use super::model::SessionId;

#[derive(Default)]
pub(super) struct Locks {
    /// The acknowledged acquisitions, by folder.
    acquired: BTreeMap<usize, Vec<Acquired>>,
    /// The end of each release by its folder, session and start. It is `u64::MAX` while the release may still
    /// take effect.
    releases: BTreeMap<(usize, SessionId), BTreeMap<u64, u64>>,
    /// The start of the last request that has found each session alive.
    alive: BTreeMap<SessionId, u64>,
}

struct Acquired {
    session: SessionId,
    start: u64,
    end: u64,
}

impl Locks {
    pub(super) fn acquired(&mut self, folder: usize, session: &SessionId, start: u64, end: u64) {
        self.acquired.entry(folder).or_default().push(Acquired { session: session.clone(), start, end });
    }

    pub(super) fn released(&mut self, folder: usize, session: &SessionId, start: u64, end: u64) {
        self.releases.entry((folder, session.clone())).or_default().insert(start, end);
    }

    pub(super) fn alive(&mut self, session: &SessionId, start: u64) {
        let last = self.alive.entry(session.clone()).or_default();
        *last = start.max(*last);
    }

    pub(super) fn check(&self) -> Result<(), String> {
        for (folder, all) in &self.acquired {
            let holds: Vec<_> = all.iter().map(|one| (one, self.held_until(*folder, one))).collect();
            for (first, until) in holds.iter().filter(|(first, until)| first.end <= *until) {
                let overlaps = |(other, other_until): &&(&Acquired, u64)| {
                    other.session != first.session
                        && first.end <= other.start.max(*other_until)
                        && other.end <= *until
                };
                if let Some((other, _)) = holds.iter().find(overlaps) {
                    let (first, other) = (&first.session, &other.session);
                    return Err(format!(
                        "the sessions {first} and {other} have both held the lock {folder}/0"
                    ));
                }
            }
        }
        Ok(())
    }

    fn held_until(&self, folder: usize, Acquired { session, start, .. }: &Acquired) -> u64 {
        let mut releases = self.releases.get(&(folder, session.clone())).into_iter().flatten();
        let release = releases.find(|(_, end)| *end > start).map_or(u64::MAX, |(start, _)| *start);
        release.min(self.alive.get(session).copied().unwrap_or_default())
    }
}
