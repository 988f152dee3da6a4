//! Stops the chat from adding data while its log's disks are full. Users can still log in, read and
//! acknowledge messages, block other users, and leave or delete groups. Admin commands also still work. A
//! refused request gets the response "busy", so clients retransmit their messages until there is room.

use ovid_agent::time::Time;
use ovid_agent::{Outbox, Output, Refusal};

use super::{AccessCommand, Change, Command, Messenger, MessengerMessage, Record, ShardCommand};

/// The error message that clients get.
pub(super) const DISKS_ARE_FULL: &str =
    "the chat's disks are almost out of space: try again after the operator has freed some";

/// Returns the proposal number of a record if the record adds data.
pub(super) fn adds_data(record: &[u8]) -> Option<u64> {
    let Record { number, change, .. } = Record::decode(record).ok()?;
    matches!(
        change,
        Change::Chat(
            Command::Post { .. }
                | Command::Register { .. }
                | Command::CreateGroup { .. }
                | Command::Import { .. }
                | Command::ImportPart { .. }
                | Command::Shard(ShardCommand::Post(_) | ShardCommand::Import(_))
        ) | Change::Keyed(..)
            | Change::Access(
                AccessCommand::Register { .. }
                    | AccessCommand::CreateGroup { .. }
                    | AccessCommand::Invite { .. }
            )
    )
    .then_some(number)
}

impl Messenger {
    /// Takes the proposals that add data out of `out`, and handles them as if the log had refused them.
    pub(super) fn refuse_new_data(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        // Loop, because a refusal unblocks the client's later requests, which may make further proposals.
        loop {
            let mut refused = Vec::new();
            for output in out.drain().collect::<Vec<_>>() {
                match output {
                    Output::Propose { record } if adds_data(&record).is_some() => refused.push(record),
                    output => out.push(output),
                }
            }
            if refused.is_empty() {
                return;
            }
            for record in refused {
                self.front.refused_for_space = adds_data(&record);
                self.on_not_committed(now, &record, &Refusal::Busy, out);
            }
            self.front.refused_for_space = None;
            self.end_turn(now, out);
        }
    }
}
