//! Compares range scans of the rows with scans of an in-memory ordered map.

mod redb_v2;

use proptest::collection::vec;
use proptest::prelude::*;

use super::super::testing::Memory;
use super::*;

/// Generates short keys over a small alphabet, so that random ranges often contain rows.
fn key() -> impl Strategy<Value = Vec<u8>> {
    vec(0..4_u8, 0..4)
}

fn row() -> impl Strategy<Value = (Vec<u8>, Option<Vec<u8>>)> {
    (key(), prop::option::weighted(0.8, vec(any::<u8>(), 0..20)))
}

prop_compose! {
    fn scan()(
        from in key(), until in key(), backwards: bool, rows_max in 0..12_usize, bytes_max in 0..200_usize, token: u64,
    ) -> RangeScan {
        RangeScan { token, from: from.into(), until: until.into(), backwards, rows_max, bytes_max }
    }
}

/// A key and its value.
type Pair = (Vec<u8>, Vec<u8>);

/// Computes the expected result of a scan directly from its definition.
fn expected(map: &BTreeMap<Vec<u8>, Vec<u8>>, scan: &RangeScan) -> (Vec<Pair>, bool) {
    let mut range: Vec<_> = map.clone().into_iter().collect();
    range.retain(|(key, _)| scan.from <= key[..] && key[..] < scan.until);
    if scan.backwards {
        range.reverse();
    }
    let bytes =
        |count: usize| range[..count].iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
    let mut count = range.len().min(1);
    while count < range.len() && count < scan.rows_max && bytes(count + 1) <= scan.bytes_max {
        count += 1;
    }
    (range[..count].to_vec(), count < range.len())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_range_scan_finds_what_an_ordered_map_holds(changes in vec(vec(row(), 0..12), 0..4), scans in vec(scan(), 1..12)) {
        let OpenedRows::Intact(mut rows) = Rows::open(Memory::default()).expect("memory") else { panic!("it is empty") };
        let mut map = BTreeMap::new();
        for (index, change) in (1..).zip(&changes) {
            let change: BTreeMap<_, _> = change.iter().cloned().collect();
            for (key, value) in &change {
                match value {
                    Some(value) => drop(map.insert(key.clone(), value.clone())),
                    None => drop(map.remove(key)),
                }
            }
            let row = |(key, value): (Vec<u8>, Option<Vec<u8>>)| Row { key: key.into(), value: value.map(Bytes::from) };
            let change: Vec<Row> = change.into_iter().map(row).collect();
            let applied = Applied { index: Index(index), ..Applied::default() };
            rows.apply(&applied, &change).expect("memory");
        }
        for scan in &scans {
            let result = rows.scan(scan).expect("memory");
            let found: Vec<_> = result
                .rows
                .iter()
                .map(|row| (row.key.to_vec(), row.value.as_ref().expect("a value").to_vec()))
                .collect();
            prop_assert_eq!((result.token, (found, result.more)), (scan.token, expected(&map, scan)));
        }
    }
}
