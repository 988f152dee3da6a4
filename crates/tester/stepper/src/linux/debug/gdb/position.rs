//! Names a moment of a program's execution, without a counter of instructions.
//!
//! A *stretch* is what one thread executes between two calls or turns. Their numbers are the same in every
//! replay. Within a stretch, a position is a path such as "the third arrival at A, and then the first at B".
//! Different paths can lead to one moment, so only a replay can compare two positions.

use libc::c_int;
use ovid_sorted::SortedSet;

/// Something at which a program can halt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    /// A thread is about to execute the instruction at this address.
    Arrival(u64),
    /// Its last instruction has accessed this memory.
    Access(Watch),
    /// It has faulted, or is about to die of this signal.
    Signal(c_int),
    /// No thread is running.
    TurnEnd,
}

/// The memory that one debug register watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Watch {
    pub(super) address: u64,
    pub(super) bytes: u64,
    pub(super) includes_reads: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) stretch: u64,
    /// Events with their counts. The empty path is the start of the stretch.
    path: Vec<(Event, u64)>,
}

/// Follows a replay towards a position.
pub(super) struct Cursor {
    stretch: u64,
    /// The rest of the path, last first.
    rest: Vec<(Event, u64)>,
    watches: SortedSet<Watch>,
}

impl Watch {
    /// Covers a range with aligned pieces.
    pub(super) fn pieces(mut address: u64, bytes: u64, includes_reads: bool) -> impl Iterator<Item = Self> {
        let end = address.saturating_add(bytes);
        std::iter::from_fn(move || {
            let bytes =
                [8, 4, 2, 1].into_iter().find(|&it| address.is_multiple_of(it) && it <= end - address)?;
            address += bytes;
            Some(Self { address: address - bytes, bytes, includes_reads })
        })
    }
}

impl Position {
    pub(super) fn event(&self) -> Option<Event> {
        self.path.last().map(|&(event, _)| event)
    }

    /// Moves on by `count` occurrences of an event in this stretch or a later one.
    pub(super) fn advance(&mut self, stretch: u64, event: Event, count: u64) {
        if stretch != self.stretch || event == Event::TurnEnd {
            self.stretch = stretch;
            self.path.clear();
        }
        match self.path.last_mut() {
            Some((last, total)) if *last == event => *total += count,
            _ => self.path.push((event, count)),
        }
    }

    /// The latest earlier arrival that the path names, or else the start of the stretch.
    pub(super) fn known_predecessor(&self) -> Self {
        let mut path = self.path.clone();
        if let Some((_, count)) = path.last_mut() {
            *count -= 1;
        }
        while path.pop_if(|(event, count)| *count == 0 || !matches!(event, Event::Arrival(_))).is_some() {}
        Self { stretch: self.stretch, path }
    }
}

impl Cursor {
    pub(super) fn to(goal: &Position) -> Self {
        let watch = |&(event, _): &_| if let Event::Access(watch) = event { Some(watch) } else { None };
        let watches = goal.path.iter().filter_map(watch).collect();
        Self { stretch: goal.stretch, rest: goal.path.iter().rev().copied().collect(), watches }
    }

    pub(super) fn next_event(&self, stretch: u64) -> Option<Event> {
        self.rest.last().filter(|_| stretch == self.stretch).map(|&(event, _)| event)
    }

    /// One instruction can cause several accesses, so all must be watched at once.
    pub(super) fn watches(&self, stretch: u64) -> impl Iterator<Item = &Watch> {
        self.watches.iter().filter(move |_| self.next_event(stretch).is_some())
    }

    pub(super) fn note(&mut self, stretch: u64, event: Event) {
        if self.next_event(stretch) == Some(event) {
            self.rest.pop_if(|(_, count)| {
                *count -= 1;
                *count == 0
            });
        }
    }

    pub(super) fn is_reached(&self) -> bool {
        self.rest.is_empty()
    }

    /// A replay can miss a position in an idle loop, whose number of rounds the real clock decides.
    pub(super) fn is_missed(&self, stretch: u64) -> bool {
        !self.is_reached() && stretch > self.stretch
    }
}
