//! Byte delivery on connections, and connection teardown.

use std::time::Duration;

use bytes::{Buf, Bytes};
use ovid_agent::rng::Probability;
use ovid_agent::time::Time;
use ovid_agent::wire::StreamCutter;
use ovid_agent::{Agent, Conn, DRAINED_BYTES, NetworkEvent, Opening, Peer, QUEUE_BYTES_MAX, Why};
use ovid_trace::What;

use super::PendingEvent;
use super::pipes::{Chunk, ConnectionId, Lane, Pipe, PipeEnd, Sent, Stage};
use crate::FailureModel;
use crate::world::{Event, World, mark};

impl<A: Agent> World<A> {
    /// The open connections in the order in which they were opened, each with its dialling and accepting
    /// agent.
    pub fn connections(&self) -> impl Iterator<Item = (ConnectionId, [Peer; 2])> {
        self.outside.pipes.ends()
    }

    /// Breaks a connection. Bytes in flight are lost, and both ends are notified. Returns whether the
    /// connection was open.
    pub fn break_connection(&mut self, connection: ConnectionId) -> bool {
        let exists = self.outside.pipes.get(connection).is_some();
        self.cut_pipe(PipeEnd { pipe: connection, end: 0 }, Why::Broken);
        exists
    }

    /// Stalls a connection, so that nothing arrives in either direction for `duration`. Returns whether the
    /// connection is open.
    pub fn stall_connection(&mut self, connection: ConnectionId, duration: Duration) -> bool {
        let until = self.now + duration;
        let Some(pipe) = self.outside.pipes.get_mut(connection) else { return false };
        pipe.stalled_until = pipe.stalled_until.max(until);
        let peer = pipe.ends[0].peer;
        self.digest(mark::STALL, peer, u64::from(connection.0));
        true
    }

    pub(super) fn send_frames(&mut self, from: Peer, conn: Conn, bytes: Bytes) {
        let at = PipeEnd::of(conn);
        let id = self.next_message;
        self.next_message += 1;
        self.digest(mark::SEND_FRAMES, from, conn.0);
        self.digest.bytes(&bytes);
        if self.outside.pipes.end(at).is_none_or(|end| end.peer != from || end.stage != Stage::Open) {
            return self.trace_event(from, |_| What::Note {
                text: "sends on a connection that is closed".to_owned(),
            });
        }
        let to = self.outside.pipes.end(at.other()).map_or(from, |other| other.peer);
        self.trace_event(from, |world| What::Send {
            to: world.name_of(to),
            link: at.pipe.to_string(),
            kind: FRAMES.to_owned(),
            text: format!("{} bytes", bytes.len()),
            id: Some(id),
        });
        if self.outside.pipes.end(at.other()).is_some_and(|other| other.stage == Stage::Dead) {
            // The peer is dead, and this send is how the sender detects that.
            self.record_drop(from, to, id, "the receiver has crashed");
            return self.push(
                self.now,
                Event::CutPipe { pipe: at.pipe, by_acceptor: at.end == 1, why: Why::Broken },
            );
        }
        let Some(end) = self.outside.pipes.end_mut(at) else { return };
        end.lane.sent_bytes += bytes.len();
        end.lane.waiting_bytes += bytes.len();
        end.lane.waiting.push_back(Sent { bytes, id });
        self.pump(at);
        if self.outside.pipes.end(at).is_some_and(|end| end.lane.waiting_bytes > QUEUE_BYTES_MAX) {
            self.push(
                self.now,
                Event::CutPipe { pipe: at.pipe, by_acceptor: at.end == 1, why: Why::QueueFull },
            );
        }
    }

    pub(super) fn hang_up(&mut self, peer: Peer, conn: Conn) {
        let at = PipeEnd::of(conn);
        self.digest(mark::HANG_UP, peer, conn.0);
        let Some(end) = self.outside.pipes.end_mut(at) else { return };
        if end.peer == peer && end.stage == Stage::Open {
            end.stage = Stage::HangingUp;
            self.pump(at);
        }
    }

    /// Moves queued bytes into flight, in randomly sized chunks, until the limit on bytes in flight is
    /// reached. Once the queue is empty, the sending agent may be notified. It gets `Closed` if it has hung
    /// up. Otherwise it gets `Drained` if bytes had to wait in the queue or many bytes were sent.
    fn pump(&mut self, at: PipeEnd) {
        let Some(pipe) = self.outside.pipes.get_mut(at.pipe) else { return };
        let (from, to) = (pipe.ends[at.end].peer, pipe.ends[at.other().end].peer);
        let lane = &mut pipe.ends[at.end].lane;
        let room = |travelling: usize| self.settings.on_the_way_bytes_max.saturating_sub(travelling);
        while let Some(first) = lane.waiting.front_mut()
            && room(lane.travelling_bytes) > 0
        {
            let rng = &mut self.outside.rng;
            let most = first.bytes.len().min(room(lane.travelling_bytes)).min(CHUNK_BYTES_MAX);
            let cut = rng.chance(SPLIT_CHANCE) && most > 1;
            let piece = first.bytes.split_to(if cut { 1 + rng.index(most) } else { most });
            let whole = first.bytes.is_empty().then_some(first.id);
            let arrives = self.now + self.settings.travel(rng, from, to);
            let joins = rng.chance(COALESCE_CHANCE);
            lane.waiting_bytes -= piece.len();
            lane.travelling_bytes += piece.len();
            if whole.is_some() {
                lane.waiting.pop_front();
            }
            lane.put(arrives, joins, &piece, whole);
        }
        lane.late |= !lane.waiting.is_empty();
        self.after_pumping(at, from, to);
    }

    fn after_pumping(&mut self, at: PipeEnd, from: Peer, to: Peer) {
        let arrives = self.now + self.settings.travel(&mut self.outside.rng, from, to);
        let Some(end) = self.outside.pipes.end_mut(at) else { return };
        let all_sent = end.lane.waiting.is_empty();
        match end.stage {
            Stage::Open if all_sent && (end.lane.late || end.lane.sent_bytes >= DRAINED_BYTES) => {
                (end.lane.late, end.lane.sent_bytes) = (false, 0);
                self.queue_event(from, PendingEvent::Drained { conn: at.conn() });
            }
            Stage::HangingUp if all_sent => {
                end.stage = Stage::Closed;
                end.lane.finish(arrives);
                self.queue_event(from, PendingEvent::Closed { conn: at.conn(), why: Why::Closed, other: to });
            }
            _ => {}
        }
        self.schedule_chunk(at);
    }

    /// Schedules the arrival of the first chunk in one direction, unless it is already scheduled.
    fn schedule_chunk(&mut self, at: PipeEnd) {
        let Some(pipe) = self.outside.pipes.get_mut(at.pipe) else { return };
        let lane = &mut pipe.ends[at.end].lane;
        let Some(first) = lane.chunks.front().filter(|_| !lane.scheduled) else { return };
        let due = first.arrives.max(pipe.stalled_until);
        lane.scheduled = true;
        self.push(due, Event::Chunk { pipe: at.pipe, from_acceptor: at.end == 1 });
    }

    pub(in crate::world) fn chunk_due(&mut self, pipe: ConnectionId, from_acceptor: bool) {
        let at = PipeEnd { pipe, end: usize::from(from_acceptor) };
        let Some(connection) = self.outside.pipes.get_mut(pipe) else { return };
        let (from, to) = (connection.ends[at.end].peer, connection.ends[at.other().end].peer);
        let early = connection.stalled_until > self.now;
        let lane = &mut connection.ends[at.end].lane;
        lane.scheduled = false;
        if early || lane.chunks.front().is_some_and(|first| first.arrives > self.now) {
            return self.schedule_chunk(at);
        }
        let is_paused = self.nodes.get(to.index()).is_some_and(|node| node.paused);
        if self.partitions.between(from, to) || is_paused {
            return;
        }
        let Some(chunk) = lane.chunks.pop_front() else { return };
        lane.travelling_bytes -= chunk.bytes.len();
        if chunk.last {
            return self.pipe_ended(at.other());
        }
        self.deliver_chunk(at.other(), from, &chunk);
        self.pump(at);
    }

    /// Feeds an arriving chunk to the receiver's framing, and delivers the frames that it completes.
    fn deliver_chunk(&mut self, at: PipeEnd, from: Peer, chunk: &Chunk) {
        let mut bytes = chunk.bytes.as_slice();
        if !self.name_port(at, from, &mut bytes) {
            return;
        }
        let Some(end) = self.outside.pipes.end_mut(at) else { return };
        let to = end.peer;
        if end.stage != Stage::Open {
            return chunk
                .ids
                .iter()
                .for_each(|&id| self.record_drop(from, to, id, "the receiver has hung up"));
        }
        let Some(mut cutter) = end.cutter.take() else { return };
        self.digest(mark::FRAMES, to, at.conn().0);
        self.digest.bytes(&chunk.bytes);
        self.trace_frames(at, from, to, chunk);
        while bytes.has_remaining() && self.is_open(at) {
            match cutter.cut(&mut bytes) {
                Ok(None) => {}
                Ok(Some(pieces)) => {
                    self.figures.messages += pieces.count() as u64;
                    self.deliver_event(to, NetworkEvent::of_pieces(at.conn(), pieces));
                }
                Err(error) => {
                    self.trace_event(to, |_| What::Note { text: error.to_string() });
                    let (conn, bytes, bytes_max) = (at.conn(), error.bytes, error.bytes_max);
                    self.deliver_event(to, NetworkEvent::FrameTooLong { conn, bytes, bytes_max });
                    return if self.is_open(at) {
                        self.cut_pipe(at, Why::Broken);
                    };
                }
            }
        }
        if let Some(end) = self.outside.pipes.end_mut(at) {
            end.cutter = Some(cutter);
        }
    }

    /// If several ports share the address, reads the first bytes of a connection, which select the port.
    /// Returns whether the connection is now bound to a port that can receive the remaining bytes.
    fn name_port(&mut self, at: PipeEnd, from: Peer, bytes: &mut &[u8]) -> bool {
        let Some(end) = self.outside.pipes.end_mut(at) else { return false };
        let (to, Some(naming)) = (end.peer, &mut end.naming) else { return true };
        let (more, rest) = bytes.split_at((NAME_BYTES - naming.name.len()).min(bytes.len()));
        naming.name.extend_from_slice(more);
        *bytes = rest;
        let Some(name) = naming.name.first_chunk().copied().map(u64::from_be_bytes) else { return false };
        let (dialled, peer) = (naming.to, naming.from);
        let Some((port, stream)) = self.endpoint(to).named_port(dialled, name) else {
            self.cut_pipe(at, Why::Broken);
            return false;
        };
        let by = Opening::Accepted(port);
        if let Some(end) = self.outside.pipes.end_mut(at) {
            (end.by, end.stage, end.naming) = (by, Stage::Open, None);
            end.cutter = Some(StreamCutter::new(stream.framing));
        }
        let conn = at.conn();
        self.record_event(to, &PendingEvent::Opened { conn, by, peer, other: from });
        self.deliver_event(to, NetworkEvent::Opened { conn, by, peer });
        true
    }

    fn trace_frames(&mut self, at: PipeEnd, from: Peer, to: Peer, chunk: &Chunk) {
        for &id in &chunk.ids {
            self.trace_event(to, |world| What::Receive {
                from: world.name_of(from),
                link: at.pipe.to_string(),
                kind: FRAMES.to_owned(),
                text: format!("{} bytes arrive", chunk.bytes.len()),
                id: Some(id),
            });
        }
    }

    fn is_open(&self, at: PipeEnd) -> bool {
        self.outside.pipes.end(at).is_some_and(|end| end.stage == Stage::Open)
    }

    /// Handles the arrival of the peer's end of stream, which closes the connection.
    fn pipe_ended(&mut self, at: PipeEnd) {
        let Some(pipe) = self.outside.pipes.remove(at.pipe) else { return };
        let [here, other] = [at.end, at.other().end].map(|end| &pipe.ends[end]);
        if matches!(here.stage, Stage::Open | Stage::HangingUp) {
            let event = PendingEvent::Closed { conn: at.conn(), why: Why::Closed, other: other.peer };
            self.queue_event(here.peer, event);
        }
        self.record_lost(&pipe, "the receiver has hung up");
    }

    /// Aborts a connection immediately. The end `at` is notified with the reason `why`, and the other end
    /// with [`Why::Broken`].
    pub(in crate::world) fn cut_pipe(&mut self, at: PipeEnd, why: Why) {
        let Some(pipe) = self.outside.pipes.remove(at.pipe) else { return };
        for (at, why) in [(at, why), (at.other(), Why::Broken)] {
            let (here, other) = (&pipe.ends[at.end], &pipe.ends[at.other().end]);
            if matches!(here.stage, Stage::Open | Stage::HangingUp) {
                self.queue_event(here.peer, PendingEvent::Closed { conn: at.conn(), why, other: other.peer });
            }
        }
        self.record_lost(&pipe, "the connection broke");
    }

    /// Records the messages that will not arrive.
    fn record_lost(&mut self, pipe: &Pipe, why: &'static str) {
        for end in [0, 1] {
            let (from, to) = (pipe.ends[end].peer, pipe.ends[1 - end].peer);
            for id in pipe.ends[end].lane.ids() {
                self.record_drop(from, to, id, why);
            }
        }
    }

    /// Handles the crash of the agent at one end of a connection, or at both ends if it was connected to
    /// itself.
    pub(super) fn pipe_end_died(&mut self, id: ConnectionId, dead: Peer) {
        let Some(pipe) = self.outside.pipes.get_mut(id) else { return };
        for end in &mut pipe.ends {
            if end.peer == dead {
                end.stage = Stage::Dead;
                end.lane.waiting.clear();
                end.lane.waiting_bytes = 0;
            }
        }
        self.detect_dead_peer(id);
    }

    /// If one end of a connection is dead, notifies the live end, provided that it can detect the crash.
    /// Under the `send` failure model, the live end finds out only when it sends.
    fn detect_dead_peer(&mut self, id: ConnectionId) {
        let Some(pipe) = self.outside.pipes.get(id) else { return };
        let stages = [0, 1].map(|end| pipe.ends[end].stage);
        let Some(dead) = stages.iter().position(|stage| *stage == Stage::Dead) else { return };
        let live = PipeEnd { pipe: id, end: 1 - dead };
        let open = matches!(stages[live.end], Stage::Open | Stage::HangingUp);
        let reachable = !self.partitions.between(pipe.ends[dead].peer, pipe.ends[live.end].peer);
        if !open || (reachable && self.settings.failure_model == FailureModel::Rst) {
            return self.cut_pipe(live, Why::Broken);
        }
        let to_dead = self.outside.pipes.end_mut(live).map(|end| std::mem::take(&mut end.lane));
        let (from, to) = (live, live.other());
        if let (Some(lane), Some(from), Some(to)) =
            (to_dead, self.outside.pipes.end(from), self.outside.pipes.end(to))
        {
            let (from, to) = (from.peer, to.peer);
            lane.ids().for_each(|id| self.record_drop(from, to, id, "the receiver crashed"));
        }
    }

    /// Resumes a connection after a fault that may have blocked it has ended.
    pub(super) fn resume_connection(&mut self, pipe: ConnectionId) {
        for end in [0, 1] {
            self.schedule_chunk(PipeEnd { pipe, end });
        }
        self.detect_dead_peer(pipe);
    }
}

impl Lane {
    /// Puts bytes in flight, merging them into the previous chunk if `joins` is set. They never overtake
    /// earlier bytes. `whole` is the id of the send that these bytes complete, if any.
    fn put(&mut self, arrives: Time, joins: bool, bytes: &[u8], whole: Option<u64>) {
        if let Some(last) = self.chunks.back_mut() {
            let arrives = arrives.max(last.arrives);
            if joins && last.bytes.len() + bytes.len() <= CHUNK_BYTES_MAX {
                last.arrives = arrives;
                last.bytes.extend_from_slice(bytes);
                last.ids.extend(whole);
                return;
            }
            let ids = whole.into_iter().collect();
            return self.chunks.push_back(Chunk { arrives, bytes: bytes.to_vec(), ids, last: false });
        }
        let ids = whole.into_iter().collect();
        self.chunks.push_back(Chunk { arrives, bytes: bytes.to_vec(), ids, last: false });
    }

    /// Puts the end of the stream in flight.
    fn finish(&mut self, arrives: Time) {
        let arrives = self.chunks.back().map_or(arrives, |last| last.arrives.max(arrives));
        self.chunks.push_back(Chunk { arrives, bytes: Vec::new(), ids: Vec::new(), last: true });
    }

    /// The ids of the sends that are in flight or queued.
    fn ids(&self) -> impl Iterator<Item = u64> {
        let travelling = self.chunks.iter().flat_map(|chunk| chunk.ids.iter().copied());
        travelling.chain(self.waiting.iter().map(|sent| sent.id))
    }
}

/// The length of the name that selects a port on a shared address.
const NAME_BYTES: usize = 8;
/// The message kind shown in traces.
const FRAMES: &str = "frames";
/// The maximum number of bytes in one read, as on real hosts.
const CHUNK_BYTES_MAX: usize = 64 * 1024;
/// The probability that one send is split across reads.
const SPLIT_CHANCE: Probability = Probability::percent(20);
/// The probability that separate sends are coalesced into one read.
const COALESCE_CHANCE: Probability = Probability::percent(20);
