//! Persists the state of TTL checks, so that the last reported status survives a restart and stays valid
//! until its TTL expires.
//!
//! A check's state is stored whenever its TTL starts: at each report and at each registration. An expiry
//! needs no write, because it follows from the stored time.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;
use serde::{Deserialize, Serialize};

use super::Overlay;
use crate::daemon::checks::LastReport;
use crate::daemon::model::Status;
use crate::daemon::storage::Storage;

#[derive(Serialize, Deserialize)]
pub(in crate::daemon) struct StoredReport {
    service: String,
    status: Status,
    output: String,
    /// The wall-clock time at which the TTL started. Even if the clock is set back, a report stays valid for
    /// at most one TTL after the restart.
    unix_ms: u64,
}

impl Overlay {
    /// Restores the stored reports. Call it after registering the checks, and before [`Overlay::start`].
    pub(in crate::daemon) fn restore_reports(&mut self, now: Time, storage: &Storage) {
        let (prefix, now_ms) = (self.report_key(""), self.calendar.unix_ms(now));
        let mut reports = Vec::new();
        for (id, value) in storage.under(&prefix) {
            let Ok(StoredReport { service, status, output, unix_ms }) = serde_json::from_slice(value) else {
                continue;
            };
            if self.checks.last_report(now, id).is_some_and(|current| current.service == service) {
                self.unsaved_reports.remove(id);
                let age = Duration::from_millis(now_ms.saturating_sub(unix_ms));
                reports.push((id.to_owned(), LastReport { service, status, output, age }));
            } else {
                // The check is gone, and a later check with the same id must not inherit its report.
                self.unsaved_reports.insert(id.to_owned());
            }
        }
        self.checks.restore(now, reports);
    }

    /// The changes that bring the stored reports up to date.
    pub(in crate::daemon) fn take_reports(&mut self, now: Time) -> Vec<(String, Option<Bytes>)> {
        let ids = std::mem::take(&mut self.unsaved_reports);
        let stored = |LastReport { service, status, output, age }| {
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            let unix_ms = self.calendar.unix_ms(now).saturating_sub(age_ms);
            serde_json::to_vec(&StoredReport { service, status, output, unix_ms })
                .expect("texts and numbers")
                .into()
        };
        ids.iter().map(|id| (self.report_key(id), self.checks.last_report(now, id).map(stored))).collect()
    }

    fn report_key(&self, id: &str) -> String {
        format!("report/{}/{id}", self.name())
    }
}
