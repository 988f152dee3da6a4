//! Tells kinds of messages apart, without knowing their format.
//!
//! The searches of the labs and of `ovid test` count these shapes, and aim their faults at the rare ones.

use ovid_agent::sorted::SortedSet;

use crate::numbers::hash;

/// A hash that ignores numbers, order and repetition. It depends only on each text's words and rough length.
pub(crate) fn shape<'a>(texts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let of_one = |text: &[u8]| {
        let words = text.split(|byte| !byte.is_ascii_alphabetic()).filter(|word| word.len() > 1);
        hash(&(words.collect::<SortedSet<_>>(), text.len().checked_ilog2()))
    };
    hash(&texts.into_iter().map(of_one).collect::<SortedSet<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(texts: &[&str]) -> u64 {
        shape(texts.iter().map(|text| text.as_bytes()))
    }

    #[test]
    fn only_words_and_the_rough_length_count() {
        assert_eq!(of(&["append 12 a", "append 345 b"]), of(&["append 6789"]));
        assert_eq!(of(&["vote", "ping"]), of(&["ping", "vote"]));
        assert_ne!(of(&["vote 1"]), of(&["ping 1"]));
        assert_ne!(of(&["append 1"]), of(&["append 1 2 3 4 5 6"]));
    }
}
