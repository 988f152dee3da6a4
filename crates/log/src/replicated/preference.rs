//! A member that should lead asks for the leadership while another one has it. So the logs that share some boxes are led
//! by different ones, also after a box was down.

use std::time::Duration;

use ovid_agent::time::Time;

use super::{Change, MemberRole, Status};

/// When a member that should lead looks next whether it does.
#[derive(Debug)]
pub(super) struct Preference {
    pub(super) at: Time,
    wait: Duration,
}

impl Default for Preference {
    fn default() -> Self {
        Self { at: Time::ZERO + WAIT, wait: WAIT }
    }
}

impl Preference {
    /// The change to request now, if one is due. The log takes no records while the leadership passes on, so a member that
    /// asks in vain waits longer and longer.
    pub(super) fn change(&mut self, now: Time, name: &str, status: &Status) -> Option<Change> {
        if now < self.at {
            return None;
        }
        let can_lead = status.role == MemberRole::Follower && status.leader.is_some();
        let asks = can_lead && !status.changing && status.applied == status.committed;
        self.wait = if asks { (self.wait * 2).min(WAIT_MAX) } else { WAIT };
        self.at = now + self.wait;
        asks.then(|| Change::Transfer(name.to_owned()))
    }
}

const WAIT: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::MemberId;

    #[test]
    fn a_member_asks_while_it_follows_and_less_and_less_often() {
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
