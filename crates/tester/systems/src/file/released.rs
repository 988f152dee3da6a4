//! Recognises a file that may have been written for version 0.4.0. A guess must not refuse such a file.

use crate::document::{Item, Table};

/// Whether the file has only keys that 0.4.0 knew.
pub(super) fn has_only_old_keys(top: &Table<'_>) -> bool {
    let has_only = |table: Item<'_>, keys: &str| {
        let is_old = |item: &Item<'_>| keys.split_whitespace().any(|key| key == item.key);
        table.entries().is_ok_and(|items| items.iter().all(is_old))
    };
    has_only(top.whole, GENERAL)
        && top.get("servers").into_iter().flat_map(Item::list).all(|role| has_only(role, SERVERS))
        && top.get("test").is_none_or(|test| has_only(test, TEST))
}

const GENERAL: &str = "faults client setup env network progress-timeout request-timeout fault-interval \
    longest-fault victims servers test custom-faults workload time-limit rate concurrency recovery \
    availability consistency-models key-count max-txn-length max-writes-per-key search-limit topology";
const SERVERS: &str =
    "count run setup ready files each others client faults env restart ready-timeout stop-timeout";
const TEST: &str = "setup run once check folder env rate timeout";
