//! The ways in which one Linux machine differs from another.

/// What Linux does not promise to a program. The default is the *plain* machine, on which none of it varies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Variation {
    /// Replaces the [`Program::epoch_ns`](crate::Program::epoch_ns) of every program of a run.
    pub epoch_ns: Option<u64>,
    /// Where a test lies among the seconds of the calendar.
    pub seconds: Seconds,
    /// Unless it is 0, it seeds the order in which folders are listed.
    pub listings: u64,
    /// How the network chooses the port of a socket that asks for none.
    pub ports: Ports,
    /// Unless it is 0, it seeds the hash that spreads connections over the sockets with `SO_REUSEPORT`.
    pub listeners: u64,
    /// Whether a new process gets the id of one that has just ended.
    pub reuses_ids: bool,
    /// Unless it is 0, it seeds the addresses of libraries and heaps.
    pub addresses: u64,
    /// Work takes this many times as long as on an ordinary machine. With 0, it takes almost no time.
    pub slowness: u64,
}

/// See [`Variation::seconds`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Seconds {
    /// Wherever the tests before it have left the clock.
    #[default]
    Unaligned,
    /// It begins just before a second ends, and milliseconds often end between two readings of a clock.
    Ending,
    /// It begins half a second later than with [`Self::Ending`], and no millisecond ends early. A test that
    /// fails with both does not mind the edges, but the steps of the calendar that lead there.
    Halfway,
}

/// See [`Variation::ports`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Ports {
    /// The next one that is free.
    #[default]
    Consecutive,
    /// As Linux does: any odd one for `bind`, and an even one for `connect`.
    Random,
    /// The same, but `bind` often gets a port again that has just been released.
    Reused,
}

/// One of the two kinds of random choices that a program's seed makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Randomness {
    /// What the program reads from the kernel's and the CPU's sources of random bytes.
    Bytes,
    /// The order in which its threads take turns, and the durations of its waits and syncs.
    Turns,
}
