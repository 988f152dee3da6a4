//! Ordered collections that compile quickly.
//!
//! [`SortedMap`] and [`SortedSet`] have the methods of `BTreeMap` and `BTreeSet` that ovid uses, and iterate,
//! compare, print and serialise like them. The standard types generate about 17 kB of machine code for each
//! pair of key and value types, and ovid has hundreds of such pairs. Signatures in the released interface
//! keep the standard types.

mod map;
mod set;
#[cfg(test)]
mod tests;
mod traits;

pub use self::map::{Entry, Iter, SortedMap};
pub use self::set::SortedSet;
