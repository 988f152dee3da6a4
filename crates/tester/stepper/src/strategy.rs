//! The ways in which a run schedules threads. No way finds every race, so consecutive seeds take turns.

/// What happens to a thread at the places where it can be held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Strategy {
    /// Single threads are delayed at places that change all the time, so that a timer or a message can give
    /// the others work. The other strategies begin a run, and then continue with this one.
    Delays,
    /// Every thread that reaches one of a few places waits there, until they all continue together.
    Barriers,
    /// Each place has a random priority, which a thread takes when it gets there. Threads that run the same
    /// code then act as one, however many there are.
    Ranks,
    /// A thread gets a new random priority at each place, and when another one uses the memory that it
    /// is about to. See Yuan, Yang and Gu, *Partial Order Aware Concurrency Sampling* (CAV 2018).
    Pos,
    /// A thread keeps a random priority, except at a few moments, when it gets the lowest. See Burckhardt and
    /// others, *A Randomized Scheduler with Probabilistic Guarantees of Finding Bugs* (ASPLOS 2010).
    Pct,
}

impl Strategy {
    /// The strategy whose turn it is.
    pub fn of_seed(seed: u64) -> Self {
        TURNS[usize::from(seed.wrapping_sub(1).to_le_bytes()[0]) % TURNS.len()]
    }
}

/// The shares follow from how many races each strategy finds that the others miss.
const TURNS: [Strategy; 16] = {
    use Strategy::{Barriers, Delays, Pct, Pos, Ranks};
    [Delays, Barriers, Pos, Ranks, Pos, Barriers, Pos, Ranks, Pos, Pct, Pos, Ranks, Pos, Barriers, Pos, Ranks]
};
