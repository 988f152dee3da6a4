//! Lets `ovid backup` check that the shards of a restored chat are consistent with each other.

use std::any::Any;

use ovid_agent::{RestoredShard, Row, WireError};

use crate::service::{Record, State, is_log_metadata};

impl RestoredShard for State {
    fn add_rows(&mut self, rows: &[Row], is_first: bool, is_last: bool) -> Result<(), WireError> {
        self.restore(rows, is_first, is_last)
    }

    fn add_record(&mut self, record: &[u8]) -> Result<(), WireError> {
        if !is_log_metadata(record) {
            let Record { at_ms, change, .. } = Record::decode(record)?;
            self.apply_without_messages(at_ms, change);
        }
        Ok(())
    }

    fn shard_count(&self) -> Option<usize> {
        self.shards()
    }

    fn lacks(&self, other: &dyn RestoredShard) -> Option<&'static str> {
        let other = (other as &dyn Any).downcast_ref::<Self>()?;
        self.is_behind(other).then_some("a change of a conversation")
    }
}
