//! The role of a lab server: it hosts the chat room, which sends lines over a link to every other server.

use bytes::Bytes;
use log::info;
use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use ovid_agent::{AgentBytes, Audience, Epoch, Input, Output, Peer, Why};

use super::agents::QueuedInput;
use super::chatroom::CHATROOM;
use super::core::{Core, Role};
use super::link::Piece;
use super::master::Batch;
use super::outputs::{Action, ConnId};
use super::settings::Settings;
use crate::chatroom;

/// A lab server needs no state beyond what all roles share in `Core`.
#[derive(Debug)]
pub(super) struct LabRole;

impl Core<LabRole> {
    /// Creates the core of a lab server, whose message log holds at most `log_bytes_max` bytes.
    pub(super) fn of_lab(settings: Settings, log_bytes_max: usize, now: Time) -> Self {
        let own = settings.links.roster.own();
        let mut core = Self::new(settings, LabRole, now);
        core.host_chatroom(own, log_bytes_max, false);
        core.work(now);
        core
    }

    fn send_lines(&mut self, to: Audience, lines: &Bytes, now: Time) {
        match to {
            Audience::Everyone => {
                self.tracing.sent_lines(now, &self.links, None, lines);
                self.links.send_to_all(lines, now, &mut self.outputs);
            }
            Audience::One(peer) => {
                let Ok(id) = u16::try_from(peer.0).map(ServerId) else { return };
                self.tracing.sent_lines(now, &self.links, Some(id), lines);
                self.links.send_to(id, lines.clone(), now, &mut self.outputs);
            }
        }
    }

    /// The reply to `alive`.
    fn alive(&self) -> String {
        let ids: Vec<String> = self.links.alive().map(|id| id.to_string()).collect();
        format!("alive {}", ids.join(","))
    }
}

impl Role for LabRole {
    fn agent_of_session(&self, _: ConnId) -> Option<Peer> {
        Some(CHATROOM)
    }

    fn agent_name(&self, _: Peer) -> &'static str {
        "chatroom"
    }

    fn command(core: &mut Core<Self>, batch: &mut Batch<'_>, line: &[u8], _: Option<Peer>, now: Time) {
        match line.trim_ascii() {
            b"alive" => {
                let answer = core.alive();
                core.tracing.answer_text(now, &answer);
                batch.answer(answer);
            }
            b"status" => batch.answer(core.lab_status(now).line()),
            b"crash" => core.end(Action::Crash, now),
            line => {
                return batch.answer_unknown(line, &format!("{}, alive, crash, status", chatroom::COMMANDS));
            }
        }
        info!("master: command conn={} {}", batch.conn().0, String::from_utf8_lossy(line.trim_ascii()));
    }

    fn link_up(core: &mut Core<Self>, peer: ServerId, epoch: Epoch, now: Time) {
        core.deliver(CHATROOM, Input::LinkUp { peer: Peer(u32::from(peer.0)), epoch }, now);
    }

    fn link_down(core: &mut Core<Self>, peer: ServerId, epoch: Epoch, why: Why, now: Time) {
        core.deliver(CHATROOM, Input::LinkDown { peer: Peer(u32::from(peer.0)), epoch, why }, now);
    }

    fn received(core: &mut Core<Self>, conn: ConnId, from: ServerId, piece: Piece<'_>, now: Time) {
        if let Piece::Lines(lines) = piece {
            core.tracing.received_lines(now, &core.links, conn, from, &lines);
            core.deliver(CHATROOM, Input::Lines { from: Peer(u32::from(from.0)), lines }, now);
        }
    }

    fn execute(core: &mut Core<Self>, _: Peer, output: Output<AgentBytes>, now: Time) {
        // The chat room has no other outputs.
        if let Output::Lines { to, lines } = output {
            core.send_lines(to, &lines, now);
        }
    }

    fn deliver_queued(core: &mut Core<Self>, agent: Peer, queued: QueuedInput, now: Time) {
        // No other input is ever queued for the chat room.
        if matches!(queued, QueuedInput::Start) {
            core.start_agent(agent, now);
        }
    }
}
