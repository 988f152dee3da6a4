//! Checks that no two sessions hold one lock, from the clients' point of view alone.
//!
//! A session is known to hold a lock from the response to its `acquire` until its first attempt to release
//! the lock, but no longer than the session is known to be alive. Times are logical: they are positions in
//! the sequence of all requests and responses.

use ovid_agent::sorted::SortedMap;

use super::model::SessionId;

#[derive(Default)]
pub(super) struct Locks {
    /// The acknowledged acquisitions, by folder.
    acquired: SortedMap<usize, Vec<Acquired>>,
    /// The end time of each release request, keyed by folder and session, then by start time. The end time is
    /// `u64::MAX` while the release may still take effect.
    releases: SortedMap<(usize, SessionId), SortedMap<u64, u64>>,
    /// For each session, the start time of the last request that found it alive.
    alive: SortedMap<SessionId, u64>,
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
