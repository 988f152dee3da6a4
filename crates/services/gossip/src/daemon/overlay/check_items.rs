//! Publishes the results of this host's checks, and reads those of all members.

use bytes::Bytes;
use ovid_agent::time::Time;
use serde::{Deserialize, Serialize};

use super::{CHECK, Overlay, report};
use crate::daemon::model::{Check, Status};

/// A check as gossip carries it. Gossip delivers only an item's latest value, so the number of failures is
/// what tells the leader that a check was briefly critical. Earlier versions ignore it.
#[derive(Serialize, Deserialize)]
struct CheckItem {
    #[serde(flatten)]
    check: Check,
    #[serde(default, skip_serializing_if = "is_zero")]
    failures: u64,
}

impl Overlay {
    /// Publishes a check's result, or removes it if `check` is `None`.
    pub(super) fn publish_check(&mut self, now: Time, id: &str, check: Option<Check>) {
        let (key, own) = (format!("{CHECK}{id}"), self.directory.own().to_owned());
        let is_critical = check.as_ref().is_some_and(|check| check.status == Status::Critical);
        let failures = self.directory.failures(&own, id) + u64::from(is_critical);
        self.directory.set_failures(&own, id, failures);
        let json = |check| serde_json::to_vec(&CheckItem { check, failures }).expect("texts and numbers");
        if self.publish_item(now, &key, check.clone().map(json)).is_err() {
            // The item is too large. The status matters most, so retry without the check's output. Removing
            // the check's previous item first always frees enough of the member's item quota.
            let check = check.map(|check| Check { output: String::new(), ..check });
            self.cluster.remove(now, &key);
            report(self.publish_item(now, &key, check.map(json)));
        }
    }

    pub(super) fn check_changed(&mut self, now: Time, member: &str, id: &str, item: Option<&Bytes>) {
        let item = item.and_then(|item| serde_json::from_slice::<CheckItem>(item).ok());
        let (check, failures) = item.map_or((None, 0), |item| (Some(item.check), item.failures));
        self.page.check_changed(now, member, id, check.as_ref());
        self.directory.set_check(member, id, check);
        self.directory.set_failures(member, id, failures);
    }

    /// Shows a check's new output to this daemon's clients. Other members get it at most once a minute.
    pub(super) fn show_output(&mut self, id: &str) {
        let own = self.directory.own().to_owned();
        let (Some(shown), Some(latest)) = (self.directory.check(&own, id), self.checks.result(id)) else {
            return;
        };
        if shown.status == latest.status {
            self.directory.set_check(&own, id, Some(latest.clone()));
        }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}
