//! The rows of a snapshot, while the service hands them over in parts.
//!
//! A plain vector would copy up to a million rows to fresh memory in one turn whenever it grows.

use ovid_agent::Row;

#[derive(Debug, Default)]
pub(super) struct RowBuffer {
    rows: Vec<Row>,
    /// The rest of the previous, smaller allocation.
    unmoved: std::vec::IntoIter<Row>,
}

impl RowBuffer {
    /// Returns all rows if another part can be added cheaply. Otherwise it does a turn's worth of growing.
    pub(super) fn with_room(&mut self) -> Option<&mut Vec<Row>> {
        if self.unmoved.len() == 0 {
            let length = self.rows.len();
            if length < TURN_ROWS || length + TURN_ROWS <= self.rows.capacity() {
                self.unmoved = Vec::new().into_iter();
                return Some(&mut self.rows);
            }
            self.unmoved = std::mem::replace(&mut self.rows, Vec::with_capacity(4 * length)).into_iter();
        }
        self.rows.extend(self.unmoved.by_ref().take(TURN_ROWS));
        None
    }
}

/// More than a part usually has.
const TURN_ROWS: usize = 16_384;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_keep_their_order_and_few_move_in_one_turn() {
        let row = |number: usize| Row { key: number.to_string().into(), value: None };
        let mut buffer = RowBuffer::default();
        loop {
            let (length, capacity) = (buffer.rows.len(), buffer.rows.capacity());
            match buffer.with_room() {
                Some(rows) if rows.len() >= 100_000 => break,
                Some(rows) => rows.extend((length..length + 4000).map(row)),
                None => {}
            }
            let kept = if buffer.rows.capacity() == capacity { length } else { 0 };
            assert!(buffer.rows.len() - kept <= TURN_ROWS + 4000);
        }
        assert!(buffer.rows.into_iter().eq((0..100_000).map(row)));
    }
}
