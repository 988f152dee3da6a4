//! Checks that a put which was refused for lack of space never takes effect. The linearizability checker
//! would miss this, because it treats every error as an unknown outcome. Simulations and chaos runs share
//! this checker.

use ovid_agent::sorted::SortedSet;

use super::quota::is_refusal_line;

/// The values that were refused and those that were read. Every put must have a unique value.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    refused: SortedSet<String>,
    read: SortedSet<String>,
    pub(crate) violations: Vec<String>,
}

impl Refusals {
    /// Records a client's command with its reply.
    pub(crate) fn observe(&mut self, command: &str, reply: &str) {
        let value = if let Some(value) = reply.strip_prefix("value ") {
            self.read.insert(value.to_owned()).then_some(value).filter(|value| self.refused.contains(*value))
        } else {
            let refused = command.splitn(3, ' ').nth(2).filter(|_| is_refusal_line(reply));
            self.refused.extend(refused.map(str::to_owned));
            refused.filter(|value| self.read.contains(*value))
        };
        self.violations
            .extend(value.map(|value| format!("the put of {value} was refused, but a get returned it")));
    }
}
