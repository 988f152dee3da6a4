//! The sequential specification of a *folder*: two keys that transactions change together.
//!
//! Every write uses a unique value, so comparing one [`Entry`] with another is equivalent to comparing their
//! indexes. The model therefore needs no indexes.

use std::sync::Arc;

use ovid_agent::sorted::SortedSet;
use ovid_sim::linear::{Model, RegisterOutput};

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Folder {
    keys: [Option<Entry>; 2],
    /// Whether key 0 may be in a lock delay.
    is_delayed: bool,
    ended: SortedSet<SessionId>,
}

pub(super) type SessionId = Arc<str>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    pub(super) value: u64,
    pub(super) holder: Option<SessionId>,
}

/// The result of an earlier read, with its `ModifyIndex`. A missing key has the index 0.
pub(super) type Seen = (Option<Entry>, u64);

/// An operation on a folder. The `usize` selects key 0 or key 1.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    Get(usize),
    /// A blocking query that waits until the key's index exceeds the given index.
    Watch(usize, u64),
    List,
    Put(usize),
    Delete(usize),
    Cas(usize, Seen),
    DeleteCas(usize, Seen),
    /// A transaction that sets both keys if key 0 is unchanged.
    Txn(Seen),
    /// Locks key 0.
    Acquire(SessionId),
    Release(SessionId),
    /// The end of a session. A session can end at any time, so this is modelled as one long operation. It is
    /// invoked when the session first uses the folder, and returns when a client learns that the session has
    /// ended.
    End {
        session: SessionId,
        deletes: bool,
        delays: bool,
    },
}

/// The result of [`Op::Acquire`] for a session that has ended.
pub(super) const INVALID_SESSION: &str = "invalid session";

impl Op {
    pub(super) fn writes(&self) -> bool {
        !matches!(self, Self::Get(_) | Self::Watch(..) | Self::List)
    }
}

/// An input is an operation and the value that it writes. An output is the result as text, or `Nothing` if
/// the request was refused.
impl Model for Folder {
    type State = Self;
    type Input = (Op, u64);
    type Output = RegisterOutput;

    fn start() -> Self {
        Self::default()
    }

    fn step(state: &Self, (op, value): &(Op, u64), output: Option<&RegisterOutput>) -> Option<Self> {
        let mut next = state.clone();
        match (op, output) {
            // If no client has noticed that a session ended, the end matters only if the session holds the
            // lock. Ignoring the other cases prunes the search.
            (Op::End { session, .. }, None) if state.holder() != Some(session) => {}
            (_, None) => drop(next.apply(op, *value)),
            (Op::Acquire(_), Some(RegisterOutput::Value(result)))
                if state.is_delayed && result == "false" => {}
            (_, Some(RegisterOutput::Value(result))) => {
                return (next.apply(op, *value) == *result).then_some(next);
            }
            (_, Some(_)) => {}
        }
        Some(next)
    }

    fn only_reads((op, _): &(Op, u64), output: &RegisterOutput) -> bool {
        !op.writes() || !matches!(output, RegisterOutput::Value(result) if result == "true")
    }
}

impl Folder {
    fn apply(&mut self, op: &Op, value: u64) -> String {
        let is_allowed = match op {
            Op::Get(key) | Op::Watch(key, _) => return format!("{:?}", self.keys[*key]),
            Op::List => return format!("{:?}", self.keys),
            Op::Acquire(session) if self.ended.contains(session) => return INVALID_SESSION.to_owned(),
            Op::Acquire(session) => self.holder().is_none_or(|holder| holder == session),
            Op::Release(session) => self.holder() == Some(session),
            Op::Cas(key, (seen, _)) => self.keys[*key] == *seen,
            Op::DeleteCas(key, (seen, _)) => self.keys[*key].is_none() || self.keys[*key] == *seen,
            Op::Txn((seen, _)) => self.keys[0] == *seen,
            Op::Put(_) | Op::Delete(_) | Op::End { .. } => true,
        };
        if is_allowed {
            self.write(op, value);
        }
        is_allowed.to_string()
    }

    fn write(&mut self, op: &Op, value: u64) {
        let set = |key: &mut Option<Entry>| key.get_or_insert(Entry { value, holder: None }).value = value;
        match op {
            Op::Get(_) | Op::Watch(..) | Op::List => {}
            Op::Put(key) | Op::Cas(key, _) => set(&mut self.keys[*key]),
            Op::Txn(_) => self.keys.iter_mut().for_each(set),
            Op::Delete(key) | Op::DeleteCas(key, _) => self.keys[*key] = None,
            Op::Acquire(session) => {
                self.keys[0] = Some(Entry { value, holder: Some(Arc::clone(session)) });
                self.is_delayed = false;
            }
            Op::Release(_) => self.keys[0] = Some(Entry { value, holder: None }),
            Op::End { session, deletes, delays } => {
                self.ended.insert(Arc::clone(session));
                if let Some(entry) = self.keys[0].take_if(|entry| entry.holder.as_ref() == Some(session)) {
                    self.keys[0] = (!deletes).then_some(Entry { holder: None, ..entry });
                    self.is_delayed = *delays;
                }
            }
        }
    }

    fn holder(&self) -> Option<&SessionId> {
        self.keys[0].as_ref()?.holder.as_ref()
    }
}
