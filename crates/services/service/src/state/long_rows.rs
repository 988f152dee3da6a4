//! Splits long values over several rows, because a snapshot travels in frames that hold whole rows.
//!
//! The key of a continuation row is the first row's key followed by a sequence number. Apart from this, no
//! key is a prefix of another, so the pieces of a value are adjacent and are restored consecutively.

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::Row;

#[derive(Default)]
pub(super) struct LongRows {
    /// The number of continuation rows of each key that has any.
    continuations: BTreeMap<Bytes, usize>,
    /// The key and the value so far of the row that is being restored.
    open: Option<(Bytes, Vec<u8>)>,
}

impl LongRows {
    /// Splits the long values, and deletes the continuation rows that are no longer needed.
    pub(super) fn split(&mut self, rows: &mut Vec<Row>) {
        let mut more = Vec::new();
        for Row { key, value } in rows.iter_mut() {
            let rest =
                value.as_mut().filter(|value| value.len() > PIECE_BYTES).map(|it| it.split_off(PIECE_BYTES));
            let rest = rest.unwrap_or_default();
            let (before, count) =
                (self.continuations.remove(key).unwrap_or(0), rest.len().div_ceil(PIECE_BYTES));
            let mut pieces = rest.chunks(PIECE_BYTES).map(|piece| rest.slice_ref(piece));
            for number in 0..before.max(count) as u64 {
                more.push(Row {
                    key: [key, &number.to_be_bytes()[..]].concat().into(),
                    value: pieces.next(),
                });
            }
            if count > 0 {
                self.continuations.insert(key.clone(), count);
            }
        }
        rows.append(&mut more);
    }

    /// Takes the next row of a snapshot, or `None` at its end. Returns the previous row if that is complete.
    pub(super) fn join(&mut self, row: Option<&Row>) -> Option<(Bytes, Vec<u8>)> {
        let next = row.map(|row| (&row.key, row.value.as_deref().unwrap_or_default()));
        if let (Some((key, value)), Some((next_key, piece))) = (&mut self.open, next)
            && next_key.starts_with(key)
        {
            *self.continuations.entry(key.clone()).or_default() += 1;
            value.extend_from_slice(piece);
            return None;
        }
        std::mem::replace(&mut self.open, next.map(|(key, value)| (key.clone(), value.to_vec())))
    }
}

const PIECE_BYTES: usize = 512 * 1024;
