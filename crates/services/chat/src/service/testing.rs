//! An in-memory table of rows, which replaces the disk in tests.

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;
use ovid_agent::{RangeRows, RangeScan, Row};

/// The rows taken from a state.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Disk(pub(super) SortedMap<Bytes, Bytes>);

impl Disk {
    pub(super) fn keep(&mut self, rows: Vec<Row>) {
        assert!(rows.is_sorted_by(|one, other| one.key < other.key), "rows are sorted and unique");
        for row in rows {
            match row.value {
                Some(value) => drop(self.0.insert(row.key, value)),
                None => drop(self.0.remove(&row.key)),
            }
        }
    }

    pub(super) fn rows(&self) -> Vec<Row> {
        self.0.iter().map(row).collect()
    }

    pub(super) fn scan(&self, scan: &RangeScan) -> RangeRows {
        let rows = self.0.range(scan.from.clone()..scan.until.clone()).map(row).map(Ok::<_, ()>);
        if scan.backwards { scan.gather(rows.rev()) } else { scan.gather(rows) }.expect("no errors")
    }
}

fn row((key, value): (&Bytes, &Bytes)) -> Row {
    Row { key: key.clone(), value: Some(value.clone()) }
}

/// Lifts the restrictions on accounts that a test has not set itself.
pub(super) fn lift_restrictions(attrs: &mut ovid_agent::Attrs) {
    let mut accounts = serde_json::json!(super::AccountSettings::UNRESTRICTED);
    for (name, value) in attrs.0.get("accounts").and_then(serde_json::Value::as_object).into_iter().flatten()
    {
        accounts[name] = value.clone();
    }
    attrs.0.insert("accounts".to_owned(), accounts);
}
