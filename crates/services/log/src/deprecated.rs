//! Deprecated aliases for the method names of version 0.1.

use ovid_agent::{RangeRows, RangeScan, renamed_methods};

use crate::raft::{Raft, RuleSwitches};
use crate::replicated::{LogInput, LogOutput};

impl Raft {
    renamed_methods! { obeying = with_rules(self: Self, rules: RuleSwitches) -> Self; }
}

impl<M> LogInput<'_, M> {
    renamed_methods! { Look = Scan(scan: RangeScan) -> Self; }
}

impl<M> LogOutput<M> {
    renamed_methods! { Looked = Scanned(rows: RangeRows) -> Self; }
}
