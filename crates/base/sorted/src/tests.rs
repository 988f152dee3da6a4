//! Compares the collections with those of the standard library.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound::{Excluded, Included, Unbounded};

use proptest::prelude::*;
use rand::SeedableRng as _;
use rand::rngs::Xoshiro256PlusPlus;

use super::map::LEAF_MAX;
use super::{SortedMap, SortedSet};

/// Enough keys for several leaves.
const KEYS: usize = 8 * LEAF_MAX;

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Takes items from both ends, as the bits of `pattern` choose.
fn from_both_ends<T>(mut items: impl DoubleEndedIterator<Item = T>, pattern: u64) -> Vec<T> {
    (0..)
        .map_while(|at| if pattern >> (at % 64) & 1 == 0 { items.next() } else { items.next_back() })
        .collect()
}

#[test]
fn a_map_behaves_like_a_btree_map() {
    for seed in 0..8 {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let (mut ours, mut theirs) = (SortedMap::new(), BTreeMap::new());
        for step in 0..6_000 {
            let key = rng.random_range(0..KEYS);
            // The map grows and shrinks in turns.
            let growth = if step / 1_500 % 2 == 0 { 160 } else { 10 };
            match rng.random_range(0..200) {
                0 if seed % 2 == 0 => {
                    let (rest, expected) = (ours.split_off(&key), theirs.split_off(&key));
                    assert!(rest.len() == expected.len() && rest.iter().eq(&expected));
                }
                1 => {
                    let keep = |other: &usize, value: &mut usize| {
                        *value += 1;
                        !(key..key + 2 * LEAF_MAX).contains(other)
                            || (seed % 4 > 1 && other.is_multiple_of(9))
                    };
                    ours.retain(keep);
                    theirs.retain(keep);
                }
                2..10 => assert_eq!(*ours.entry(key).or_insert(step), *theirs.entry(key).or_insert(step)),
                choice if choice < 10 + growth => {
                    assert_eq!(ours.insert(key, step), theirs.insert(key, step));
                }
                choice if choice % 4 == 0 => assert_eq!(ours.pop_first(), theirs.pop_first()),
                choice if choice % 4 == 1 => assert_eq!(ours.pop_last(), theirs.pop_last()),
                _ => assert_eq!(ours.remove(&key), theirs.remove(&key)),
            }
            assert_eq!((ours.len(), ours.get(&key)), (theirs.len(), theirs.get(&key)));
            assert_eq!(ours.first_key_value(), theirs.first_key_value());
            assert_eq!(ours.last_key_value(), theirs.last_key_value());
            assert!(step % 50 > 0 || ours.iter().eq(&theirs), "seed {seed}, step {step}");
        }
    }
}

#[test]
fn every_kind_of_range_is_right_at_the_edges_of_leaves() {
    for len in [0, 1, LEAF_MAX, LEAF_MAX + 1, 3 * LEAF_MAX] {
        let theirs: BTreeMap<_, _> = (1..=len).map(|key| (2 * key, key)).collect();
        let mut ours: SortedMap<_, _> = theirs.clone().into_iter().collect();
        let keys =
            || (0..4).flat_map(|leaf| (0..4).map(move |at| (2 * leaf * LEAF_MAX + at).saturating_sub(1)));
        let bounds = || keys().flat_map(|key| [Included(key), Excluded(key)]).chain([Unbounded]);
        for range in bounds().flat_map(|start| bounds().map(move |end| (start, end))) {
            let expected = || theirs.iter().filter(|(key, _)| std::ops::RangeBounds::contains(&range, *key));
            let mutable = ours.range_mut(range).map(|(key, value)| (*key, *value));
            assert!(mutable.eq(expected().map(|(key, value)| (*key, *value))), "{range:?}");
            for pattern in [0, u64::MAX, 0x00ff_5533_0f0f_1234] {
                let found = from_both_ends(ours.range(range), pattern);
                assert_eq!(found, from_both_ends(expected(), pattern), "{range:?} of {len} entries");
            }
        }
    }
}

proptest! {
    #[test]
    fn maps_print_compare_and_serialise_like_btree_maps(entries in any::<[Vec<(u8, u8)>; 2]>()) {
        let [ours, our_other] = entries.clone().map(SortedMap::from_iter);
        let [theirs, their_other] = entries.map(BTreeMap::from_iter);
        prop_assert_eq!(format!("{ours:?}"), format!("{theirs:?}"));
        prop_assert_eq!(hash(&ours), hash(&theirs));
        prop_assert_eq!(ours.cmp(&our_other), theirs.cmp(&their_other));
        prop_assert_eq!(ours == our_other, theirs == their_other);
        let json = serde_json::to_string(&theirs).unwrap();
        prop_assert_eq!(&serde_json::to_string(&ours).unwrap(), &json);
        prop_assert_eq!(serde_json::from_str::<SortedMap<u8, u8>>(&json).unwrap(), ours);
    }

    #[test]
    fn sets_behave_like_btree_sets(items in any::<[Vec<u8>; 2]>()) {
        let [ours, our_other] = items.clone().map(SortedSet::from_iter);
        let [theirs, their_other] = items.map(BTreeSet::from_iter);
        prop_assert_eq!(format!("{ours:?}"), format!("{theirs:?}"));
        prop_assert!(ours.difference(&our_other).eq(theirs.difference(&their_other)));
        prop_assert!(ours.intersection(&our_other).eq(theirs.intersection(&their_other)));
        prop_assert_eq!(ours.is_subset(&our_other), theirs.is_subset(&their_other));
        let json = serde_json::to_string(&theirs).unwrap();
        prop_assert_eq!(&serde_json::to_string(&ours).unwrap(), &json);
        prop_assert_eq!(serde_json::from_str::<SortedSet<u8>>(&json).unwrap(), ours);
    }
}
