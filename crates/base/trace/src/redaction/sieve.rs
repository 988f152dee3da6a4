//! Finds the places at which one of many words may begin, in one pass and without regard to case.

/// A table of the words' first three bytes, each reduced to its five lowest bits.
pub(super) struct Sieve(Box<[bool]>);

impl Sieve {
    pub(super) fn new<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut table = vec![false; SIZE];
        for word in words {
            table[word[..WIDTH].iter().fold(0, |key, &byte| key << 5 | usize::from(byte & 31))] = true;
        }
        Self(table.into())
    }

    /// The first candidate from `start` on. The loop is plain, because it must be quick in debug builds too.
    pub(super) fn next(&self, data: &[u8], start: usize) -> Option<usize> {
        let (table, end) = (&*self.0, data.len());
        let (mut key, mut at) = (0, start);
        while at < end {
            key = (key << 5 | (data[at] & 31) as usize) & (SIZE - 1);
            at += 1;
            if table[key] && at >= start + WIDTH {
                return Some(at - WIDTH);
            }
        }
        None
    }
}

const WIDTH: usize = 3;
const SIZE: usize = 1 << (5 * WIDTH);
