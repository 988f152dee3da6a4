//! The chat's liveness in each phase of the fault `restarts`: every user with a native client sends a
//! message, and its recipient gets it.

use ovid_sim::World;

use super::journal::Observation;
use super::node::Node;
use super::user::{Identity, Kind};
use super::{COMMANDER, Chat, DELETED_USER};

enum Progress {
    /// The user has sent nothing in this phase, or the last message was refused.
    Unsent,
    Sent,
    Shown,
}

impl Chat {
    /// Sends the messages that are still needed. Succeeds once all have arrived.
    pub(super) fn exchange_messages(&self, world: &mut World<Node>) -> Result<(), String> {
        let users =
            || self.users.iter().filter(|user| user.kind == Kind::Native && user.name != DELETED_USER);
        let mut result = Ok(());
        for user in users() {
            // With few users, the only native clients are the first user's two devices.
            let to = &users().find(|other| other.name != user.name).unwrap_or(user).name;
            match self.progress(user, to) {
                Progress::Shown => continue,
                Progress::Sent => {}
                Progress::Unsent => _ = world.command(user.device, COMMANDER, &format!("write {to} 0")),
            }
            result = Err(format!("no message from device {} of {} has reached {to}", user.device, user.name));
        }
        result
    }

    fn progress(&self, writer: &Identity, to: &str) -> Progress {
        let (journal, mut last) = (self.journal.borrow(), None);
        for seen in &journal[self.phase_begun..] {
            match seen {
                Observation::Wrote { text, by, .. } if by.client.0 == writer.device => last = Some(text),
                Observation::Abandoned { text } if last == Some(text) => last = None,
                Observation::Acknowledged { text, .. } if last == Some(text) && to == writer.name => {
                    return Progress::Shown;
                }
                Observation::Shown { text, user, .. } if last == Some(text) && user == to => {
                    return Progress::Shown;
                }
                _ => {}
            }
        }
        if last.is_some() { Progress::Sent } else { Progress::Unsent }
    }
}
