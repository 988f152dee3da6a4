//! The control port commands for administration ([`admin`]) and for imports (`import status`, `import check
//! PART` and `import apply PART`). A *part* is a piece of an export file that fits into one log record.

mod admin;

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ovid_agent::codec::{Encoded, Reader};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::{Commands, LogKeeper, Outbox, Peer, Refusal, Request, Setup};
use serde_json::json;

pub(crate) use self::admin::{AdminStatus, UserStatus};
use super::access::NOT_UPGRADED;
use super::file_import::Destination;
use crate::service::front::Turn;
use crate::service::settings::Settings;
use crate::service::{Change, Command, Effect, MessengerMessage, Outcome, Record, ShardCommand};

#[derive(Debug)]
pub(super) struct Operator {
    id: String,
    settings: Arc<Settings>,
    is_alone: bool,
    /// A random number that identifies this run of the process, so that it can recognise its own log records.
    life: u64,
    proposed: u64,
    /// The commands waiting for their records to commit, by record number.
    waiting: SortedMap<u64, Request>,
    /// The ids of the connected servers that have confirmed that they support imports.
    capable: SortedMap<Peer, String>,
}

impl Operator {
    pub(super) fn new(setup: &Setup<'_>, settings: Arc<Settings>) -> Self {
        Self {
            id: setup.id().to_owned(),
            settings,
            is_alone: setup.log() == LogKeeper::Disk,
            // The bits are inverted because `Front` draws its `life` from the same seed, and the two numbers
            // must differ.
            life: !setup.rng().number(),
            proposed: 0,
            waiting: SortedMap::new(),
            capable: SortedMap::new(),
        }
    }

    /// Whether the next command is for [`Self::handle_command`].
    pub(super) fn handles(commands: &Commands<'_>) -> bool {
        commands.peek().is_some_and(|line| line.starts_with(b"import ") || line.starts_with(b"admin "))
    }

    pub(super) fn handle_command(
        &mut self,
        turn: &mut Turn<'_>,
        links: &SortedSet<Peer>,
        feature_level: u8,
        mut commands: Commands<'_>,
    ) {
        let line = String::from_utf8_lossy(commands.take().unwrap_or_default());
        let request = commands.will_answer();
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let answer = match words[..] {
            ["import", "status", ..] => Some(self.status(turn, links)),
            ["import", "check", part] => {
                of_word(part).map(|part| format!("ok {}", json!(turn.state.check_part(&part))))
            }
            ["import", "apply", part] => match of_word(part) {
                Some(part) if turn.state.is_view() => {
                    return self.propose(turn, Command::Shard(ShardCommand::Import(part)).into(), request);
                }
                Some(part) => return self.propose(turn, Command::ImportPart { part }.into(), request),
                None => None,
            },
            ["admin", "apply", command] => match of_word(command).map(Change::Access) {
                Some(change) if change.feature_level() > feature_level => {
                    Some(format!("error level {NOT_UPGRADED}"))
                }
                Some(change) => return self.propose(turn, change, request),
                None => None,
            },
            ["admin", ref rest @ ..] => {
                admin::query(turn, &self.settings, rest).map(|found| format!("ok {found}"))
            }
            _ => None,
        };
        let answer =
            answer.unwrap_or_else(|| "error usage run `ovid chat import` or `ovid chat admin`".to_owned());
        turn.out.reply(request, answer);
    }

    /// Handles another server's confirmation that it supports imports. Confirms in return, unless the message
    /// is itself an `answer`.
    pub(super) fn confirmed(
        &mut self,
        peer: Peer,
        id: String,
        answer: bool,
        out: &mut Outbox<MessengerMessage>,
    ) {
        self.capable.insert(peer, id);
        if !answer {
            out.send(peer, MessengerMessage::CanImport { id: self.id.clone(), answer: true });
        }
    }

    /// Forgets a server's confirmation, because that server may restart with a different version.
    pub(super) fn link_down(&mut self, peer: Peer) {
        self.capable.remove(&peer);
    }

    /// Responds to the command that is waiting for this record, if there is one.
    pub(super) fn settle(
        &mut self,
        (life, number): (u64, u64),
        result: Result<&Outcome, &Refusal>,
        out: &mut Outbox<MessengerMessage>,
    ) {
        if life != self.life {
            return;
        }
        let Some(request) = self.waiting.remove(&number) else { return };
        let answer = match result {
            Ok(Outcome::Done(effects)) => match effects.last() {
                Some(Effect::StepRefused(why)) => format!("error refused {why}"),
                _ => "ok applied".to_owned(),
            },
            Ok(Outcome::Refused(why)) => format!("error refused {why}"),
            Err(why @ (Refusal::NoLog | Refusal::TooLong { .. })) => format!("error refused {why}"),
            Err(why) => format!("error unknown {why}"),
        };
        out.reply(request, answer);
    }

    /// Handles `import status`. Also asks the other servers whether they support imports, so that the
    /// response to a later `import status` can list those that do.
    fn status(&self, turn: &mut Turn<'_>, links: &SortedSet<Peer>) -> String {
        for peer in links.iter().filter(|peer| !self.capable.contains_key(peer)) {
            turn.out.send(*peer, MessengerMessage::CanImport { id: self.id.clone(), answer: false });
        }
        let Some(key) = turn.state.key() else {
            return "error busy the chat is not initialised yet".to_owned();
        };
        let limits = turn.state.limits();
        let destination = Destination {
            cluster: key.identity().0,
            is_alone: self.is_alone,
            capable: self.capable.values().chain([&self.id]).cloned().collect(),
            users_left: limits.users_max.saturating_sub(turn.state.users()),
            conversations_max: limits.conversations_max,
            members_max: limits.members_max,
            history_max: limits.history_max,
            payload_bytes_max: limits.payload_bytes_max,
            password_memory_kib: self.settings.password.memory_kib,
            password_passes: self.settings.password.passes,
        };
        format!("ok {}", json!(destination))
    }

    fn propose(&mut self, turn: &mut Turn<'_>, change: Change, request: Request) {
        if self.waiting.len() >= WAITING_MAX
            && let Some((_, oldest)) = self.waiting.pop_first()
        {
            turn.out.reply(oldest, "error unknown (the servers cannot reach consensus at the moment)");
        }
        self.proposed += 1;
        self.waiting.insert(self.proposed, request);
        turn.out
            .propose(Record { life: self.life, number: self.proposed, at_ms: turn.unix_ms, change }.encode());
    }
}

/// Decodes a command's argument.
fn of_word<T: Encoded>(word: &str) -> Option<T> {
    Reader::copying(&BASE64_STANDARD.decode(word).ok()?).read_all().ok()
}

/// A small limit suffices: a caller sends one command at a time, and resends it only if it gets no response.
const WAITING_MAX: usize = 16;
