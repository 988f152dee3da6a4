//! Preferred leaders. A log's preferred leader requests a leadership transfer whenever another member leads.
//! When several logs run on the same boxes, this keeps their leaders spread evenly, even after a box has been
//! down.

use std::time::Duration;

use ovid_agent::time::Time;

use super::{Change, MemberRole, Status};

/// A timer. Whenever it expires, the preferred leader checks whether it actually is the leader.
#[derive(Debug)]
pub(super) struct Preference {
    pub(super) at: Time,
    wait: Duration,
}

impl Default for Preference {
    fn default() -> Self {
        Self { at: Time::ZERO + BACKOFF_MIN, wait: BACKOFF_MIN }
    }
}

impl Preference {
    /// Returns the transfer to request now, if one is due. Failed attempts back off exponentially, because
    /// the log accepts no records during each attempt.
    pub(super) fn change(&mut self, now: Time, name: &str, status: &Status) -> Option<Change> {
        if now < self.at {
            return None;
        }
        let can_lead = status.role == MemberRole::Follower && status.leader.is_some();
        let asks = can_lead && !status.changing && status.applied == status.committed;
        self.wait = if asks { (self.wait * 2).min(BACKOFF_MAX) } else { BACKOFF_MIN };
        self.at = now + self.wait;
        asks.then(|| Change::Transfer(name.to_owned()))
    }
}

const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::MemberId;

    #[test]
    fn a_follower_requests_transfers_with_exponential_backoff() {
        let mut preference = Preference::default();
        let follower = Status { leader: Some(MemberId(1)), ..Status::default() };
        let mut asked = Vec::new();
        for second in 0..40 {
            let now = Time::ZERO + Duration::from_secs(second);
            if preference.change(now, "a", &follower).is_some() {
                asked.push(second);
            }
        }
        assert_eq!(asked, [2, 6, 14, 30]);
        let leader = Status { role: MemberRole::Leader, ..follower };
        assert_eq!(preference.change(Time::ZERO + Duration::from_secs(100), "a", &leader), None);
        assert_eq!(preference.at, Time::ZERO + Duration::from_secs(102));
    }
}
