//! What may explain the result of a test, with the time at which it has happened.

use std::mem::discriminant;
use std::ops::RangeInclusive;

use crate::Notice;

/// A [`Notice`] is given once, but there is an incident for each occasion.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Incident {
    /// What has happened.
    pub kind: IncidentKind,
    /// By the program's clock. It is longer than a moment if several have been merged.
    pub during_ns: RangeInclusive<u64>,
    /// The thread's name, if it has one of its own.
    pub thread: Option<String>,
}

/// What has happened in an [`Incident`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum IncidentKind {
    /// A [`Notice::Refused`], a [`Notice::Missing`] or a [`Notice::Restricted`].
    Call(Notice),
    /// A thread has computed for milliseconds without a system call. Only the real clock shows that, so it
    /// must not decide a verdict.
    Computation,
    /// A folder with several entries has been listed. The text has its path and its first names, unless
    /// several have been merged.
    Listing(String),
    /// The file at this path has been read, all of whose figures are estimated or stand still.
    Figures(String),
    /// An estimate of a process's resident size has been read along with other facts.
    ResidentSize,
}

impl Incident {
    /// Whether both are of one kind, such as listings, refused calls or missing ones.
    pub fn is_like(&self, other: &Self) -> bool {
        match (&self.kind, &other.kind) {
            (IncidentKind::Call(one), IncidentKind::Call(other)) => discriminant(one) == discriminant(other),
            (one, other) => discriminant(one) == discriminant(other),
        }
    }

    /// Covers a later incident too.
    pub fn absorb(&mut self, later: &Self) {
        self.during_ns = *self.during_ns.start()..=*later.during_ns.end().max(self.during_ns.end());
        if let IncidentKind::Listing(text) = &mut self.kind {
            text.clear();
        }
        self.thread.take_if(|thread| Some(&*thread) != later.thread.as_ref());
    }
}
