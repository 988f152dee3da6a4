//! Checkers for the properties that span all logs (figure 3 of the Raft paper). They inspect the simulated
//! disks, because the servers' own reports could be wrong.

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::{Entry, Index, Peer, Term, Write};
use ovid_sim::{Checker, Contents, World};

use super::Node;
use super::watch::SharedViews;
use crate::replicated::{MemberRole, Status};

/// Checks that a leader only appends to its log (Leader Append-Only), and that two logs with an entry of the
/// same index and term are identical up to that entry (Log Matching).
pub(super) struct Matching {
    views: SharedViews,
    /// Every entry that was ever written, keyed by index and term. The value is the previous entry's term and
    /// the entry's record.
    entries: BTreeMap<(Index, Term), (Term, Bytes)>,
}

impl Matching {
    pub(super) fn new(views: SharedViews) -> Self {
        Self { views, entries: BTreeMap::new() }
    }

    fn entry(&mut self, peer: Peer, before: Term, entry: &Entry) -> Result<(), String> {
        let Entry { index, term, record } = entry;
        let known = self.entries.entry((*index, *term)).or_insert_with(|| (before, record.clone()));
        if known.0 != before {
            return Err(format!(
                "the entry before entry {index} of term {term} has term {before} on server {peer}, and term {} elsewhere",
                known.0
            ));
        }
        if known.1 != *record {
            return Err(format!(
                "entry {index} of term {term} has a different record on server {peer} than elsewhere"
            ));
        }
        Ok(())
    }
}

impl Checker<Node> for Matching {
    fn name(&self) -> &'static str {
        "log matching"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        let views = std::rc::Rc::clone(&self.views);
        let views = views.borrow();
        let written = &world.happened().written;
        for (position, (peer, write)) in written.iter().enumerate() {
            match write {
                Write::Append { entry } => {
                    // Find the previous entry's term. That entry was either written during the same event, or
                    // is already in the log.
                    let previous = Index(entry.index.0 - 1);
                    let before = written[..position].iter().rev().find_map(|(other, write)| match write {
                        Write::Append { entry } if other == peer && entry.index == previous => {
                            Some(entry.term)
                        }
                        _ => None,
                    });
                    // The previous entry cannot be read from the log if a later write of this event truncated
                    // it.
                    let is_cut = |(other, write): &(Peer, Write)| {
                        other == peer && matches!(write, Write::Truncate { from } if *from <= previous)
                    };
                    let on_disk = || {
                        let contents =
                            world.written(*peer).filter(|_| !written[position..].iter().any(is_cut));
                        contents?.term(previous)
                    };
                    if let Some(before) = before.or_else(on_disk) {
                        self.entry(*peer, before, entry)?;
                    }
                }
                Write::Truncate { from } => {
                    let leads = |status: &Option<Status>| {
                        status
                            .as_ref()
                            .filter(|status| status.role == MemberRole::Leader)
                            .map(|status| status.term)
                    };
                    let position = peer.index();
                    if let Some(term) = leads(&views.before[position])
                        && leads(&views.now[position]) == Some(term)
                    {
                        return Err(format!(
                            "server {peer} leads in term {term} and truncates its own log at {from}"
                        ));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Checks that committed entries are permanent: every later leader has them (Leader Completeness), and all
/// servers commit the same entries (State Machine Safety).
pub(super) struct Completeness {
    views: SharedViews,
    /// For each committed entry, its term and the term in which it was committed. The entry's term is
    /// recorded as 0 if every server that reported the commit had already compacted the entry.
    committed: Vec<(Term, Term)>,
    leading: BTreeMap<Term, Peer>,
}

impl Completeness {
    pub(super) fn new(views: SharedViews) -> Self {
        Self { views, committed: Vec::new(), leading: BTreeMap::new() }
    }

    /// Checks the entries that a server newly reports as committed.
    fn commit(&mut self, peer: Peer, from: Index, now: &Status, contents: &Contents) -> Result<(), String> {
        for index in from.0 + 1..=now.committed.0 {
            let position = usize::try_from(index).expect("the index fits in usize") - 1;
            let term = contents.term(Index(index)).unwrap_or_default();
            if self.committed.len() <= position {
                self.committed.resize(position + 1, (Term(0), now.term));
            }
            let (known, _) = &mut self.committed[position];
            if *known == Term(0) {
                *known = term;
            } else if term != Term(0) && *known != term {
                return Err(format!(
                    "entry {index} was committed with term {known}, but server {peer} commits it with term {term}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that a new leader has all committed entries.
    fn lead(&self, peer: Peer, now: &Status, contents: &Contents) -> Result<(), String> {
        for ((term, committed_in), index) in self.committed.iter().zip(1..) {
            let index = Index(index);
            // Entries that the snapshot covers may legitimately be damaged.
            if index <= contents.applied().index || *term == Term(0) || *committed_in > now.term {
                continue;
            }
            let own = contents.entry(index).map(|entry| entry.term);
            if own != Some(*term) {
                return Err(format!(
                    "server {peer} is the leader but lacks the committed entry {index} of term {term}; its own entry at that index has term {own:?}"
                ));
            }
        }
        Ok(())
    }
}

impl Checker<Node> for Completeness {
    fn name(&self) -> &'static str {
        "leader completeness"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        let views = std::rc::Rc::clone(&self.views);
        let views = views.borrow();
        for &peer in &views.touched {
            let (Some(now), Some(contents)) = (&views.now[peer.index()], world.written(peer)) else {
                continue;
            };
            if world.has_failed(peer) {
                // This server's disk has failed and no longer executes writes, which the server may not know
                // yet.
                continue;
            }
            let before = views.before[peer.index()].as_ref().map_or(Index(0), |before| before.committed);
            if now.committed > before {
                self.commit(peer, before, now, contents)?;
            }
            if now.role == MemberRole::Leader && self.leading.insert(now.term, peer) != Some(peer) {
                self.lead(peer, now, contents)?;
            }
        }
        Ok(())
    }
}

/// Checks that every committed entry is on the disks of a majority.
pub(super) struct Durable {
    views: SharedViews,
    committed: Index,
}

impl Durable {
    pub(super) fn new(views: SharedViews) -> Self {
        Self { views, committed: Index(0) }
    }
}

impl Checker<Node> for Durable {
    fn name(&self) -> &'static str {
        "durable"
    }

    fn check(&mut self, world: &World<Node>) -> Result<(), String> {
        let views = self.views.borrow();
        for &peer in &views.touched {
            let Some(status) = &views.now[peer.index()] else { continue };
            let index = status.committed;
            if index <= self.committed || world.has_failed(peer) {
                continue;
            }
            self.committed = index;
            // Skip the check during a membership change. A commit then needs two majorities, and this check
            // cannot tell the two voter sets apart.
            let changes = |status: &Option<Status>| status.as_ref().is_none_or(|status| status.changing);
            let Some(term) = world.written(peer).and_then(|contents| contents.term(index)) else { continue };
            let voters: Vec<Peer> = views.voters(status).collect();
            let before = views.before[peer.index()].as_ref().map(|before| before.voters.len());
            if changes(&views.before[peer.index()]) || status.changing || before != Some(voters.len()) {
                continue;
            }
            let has =
                |contents: &Contents| contents.term(index) == Some(term) || contents.applied().index >= index;
            let having = voters.iter().filter(|&&voter| {
                // A damaged disk counts as having the entry, because it may have held it before the damage.
                views.broken.contains(&voter)
                    || world.durable(voter).is_some_and(|contents| !contents.is_whole() || has(contents))
            });
            let having = having.count();
            if having <= voters.len() / 2 {
                return Err(format!(
                    "server {peer} considers entry {index} committed, but only {having} of {} voters have it on their disks",
                    voters.len()
                ));
            }
        }
        Ok(())
    }
}
