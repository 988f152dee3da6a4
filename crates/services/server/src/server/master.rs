//! The masters: clients that control this server over TCP or standard input. Commands arrive as lines, and
//! replies are sent in the order of the commands.
//!
//! **Invariants.** A master that disconnects, stalls or sends garbage does not affect other masters. Its
//! unread replies are bounded, because its commands are not read while too many replies are queued. Every
//! command except `broadcast` gets a reply, even if its line is too long. A `broadcast` does not
//! even get an error, because the lab's test driver would mistake it for the reply to its next command.

pub(super) mod gate;

use std::collections::VecDeque;

use bytes::Bytes;
use log::{info, warn};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::wire::{Cut, LineCutter, is_utf8};
use ovid_agent::{Commands, Request, SecretText, Session, Taken, log_throttle};

use self::gate::{AUTHENTICATED, Caller, STRANGER_BYTES_MAX, Verdict};
use super::outputs::{Action, ConnId, Outputs};
use super::queue::OutQueue;
use super::settings::{ReplyFraming, Settings};

/// A master is paused while it has more unread reply bytes than this.
const UNREAD_REPLY_BYTES_MAX: usize = 256 * 1024;

/// Unsolicited lines are dropped once a master has this many unread bytes.
const UNSOLICITED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The number of strangers that may be connected before they have sent the token.
const STRANGERS_MAX: usize = 64;

#[derive(Debug)]
struct Master {
    /// On a control port, until the session is open: who has connected, and the first line so far.
    gate: Option<(Caller, Vec<u8>)>,
    cutter: LineCutter,
    line_bytes_max: usize,
    replies: ReplyQueue,
    /// Received commands that are held back until the master has read its replies.
    held: Vec<u8>,
    /// The master has closed its sending half. Its connection is closed once all replies are sent.
    ended: bool,
    /// The master is being evicted. Its commands are ignored, and its connection is closed after a final
    /// line.
    leaving: bool,
    /// The master is standard input, which has no connection to close.
    console: bool,
    last_received: Time,
    bytes_received: u64,
    bad_lines: u64,
}

#[derive(Debug)]
pub(super) struct Masters {
    by_conn: SortedMap<ConnId, Master>,
    framing: ReplyFraming,
    line_bytes_max: usize,
    count_max: usize,
    /// The number of masters evicted because of the connection limit.
    disconnected: u64,
    /// The token that admits strangers to a control port.
    pub(super) token: Option<SecretText>,
    refused: u64,
}

/// The replies to one master. They are sent in command order, even if they become ready in a different order.
#[derive(Debug)]
struct ReplyQueue {
    queue: OutQueue,
    framing: ReplyFraming,
    /// One slot per outstanding command: `None` until its reply is ready. A ready reply waits here for all
    /// earlier ones.
    slots: VecDeque<Option<Vec<Bytes>>>,
    /// The sequence number of the first slot.
    first: u64,
    /// The total size of the ready replies in `slots`.
    parked_bytes: usize,
}

/// The part of one master's input that can be handled now, and the queue for the replies.
#[derive(Debug)]
pub(super) struct Batch<'a> {
    conn: ConnId,
    rest: &'a [u8],
    utf8: bool,
    replies: &'a mut ReplyQueue,
    bad_lines: &'a mut u64,
}

impl Masters {
    pub(super) fn of(settings: &Settings) -> Self {
        Self {
            by_conn: SortedMap::new(),
            framing: settings.reply_framing,
            line_bytes_max: settings.links.line_bytes_max,
            count_max: settings.masters_max,
            disconnected: 0,
            token: None,
            refused: 0,
        }
    }

    /// If the master limit is reached, evicts the master that has been idle longest. Returns its connection.
    #[must_use]
    pub(super) fn make_room(&mut self, now: Time, out: &mut Outputs) -> Option<ConnId> {
        if self.sessions() < self.count_max {
            return None;
        }
        // First close the connections of earlier evicted masters that have still not read their final line.
        self.by_conn.retain(|conn, master| {
            if master.leaving {
                out.act(Action::Close(*conn));
            }
            !master.leaving
        });
        if self.sessions() < self.count_max {
            return None;
        }
        let masters = self.by_conn.iter().filter(|(_, master)| !master.console && !master.is_stranger());
        let (conn, idlest) = masters.min_by_key(|(conn, master)| (master.last_received, **conn))?;
        let (conn, quiet) = (*conn, now.since(idlest.last_received));
        if log_throttle::should_log(&mut self.disconnected) {
            let (quiet_ms, so_far) = (quiet.as_millis(), self.disconnected);
            warn!(
                "master: too many sessions, disconnecting the longest idle one idle_ms={quiet_ms} \
                 so_far={so_far}"
            );
        }
        let master = self.by_conn.get_mut(&conn)?;
        master.leave(format!(
            "error busy the limit of {} sessions is reached, and this session was idle the longest",
            self.count_max
        ));
        out.touch(conn);
        Some(conn)
    }

    fn sessions(&self) -> usize {
        self.by_conn.values().filter(|master| !master.is_stranger()).count()
    }

    /// If too many strangers are waiting at the gate, closes the oldest one's connection.
    pub(super) fn make_room_for_stranger(&mut self, out: &mut Outputs) {
        let oldest = self.by_conn.iter().find(|(_, master)| master.is_stranger()).map(|(conn, _)| *conn);
        if let Some(conn) = oldest.filter(|_| self.by_conn.len() - self.sessions() >= STRANGERS_MAX) {
            self.by_conn.remove(&conn);
            out.act(Action::Close(conn));
        }
    }

    /// Makes a new master pass the [`gate`] before its commands are handled.
    pub(super) fn stop_at_gate(&mut self, conn: ConnId, caller: Caller) {
        if let Some(master) = self.by_conn.get_mut(&conn) {
            master.gate = Some((caller, Vec::new()));
        }
    }

    /// Handles bytes from a master at the gate. Returns its commands once the session is open.
    fn pass_gate(&mut self, conn: ConnId, bytes: &[u8]) -> Option<Vec<u8>> {
        let is_full = self.sessions() >= self.count_max;
        let master = self.by_conn.get_mut(&conn)?;
        let is_stranger = master.is_stranger();
        let bytes_max = if is_stranger { STRANGER_BYTES_MAX } else { master.line_bytes_max };
        let (caller, received) = master.gate.as_mut()?;
        let bytes = if received.is_empty() { bytes.trim_ascii_start() } else { bytes };
        let end = memchr::memchr(b'\n', bytes).map(|end| received.len() + end);
        received.extend_from_slice(bytes);
        let verdict = match end {
            _ if end.unwrap_or(received.len()) > bytes_max => Verdict::Refuse(if is_stranger {
                caller.refusal(self.token.as_ref())
            } else {
                format!("length the line exceeds the limit of {bytes_max} bytes")
            }),
            Some(end) => caller.judge(&received[..end], self.token.as_ref()),
            None => return None,
        };
        let mut received = std::mem::take(received);
        match verdict {
            Verdict::Execute => {}
            Verdict::Authenticated if is_stranger && is_full => {
                master.leave(format!("error busy the limit of {} sessions is reached", self.count_max));
                return None;
            }
            Verdict::Authenticated => {
                master.replies.answer_next(AUTHENTICATED);
                received.drain(..=end?);
            }
            Verdict::Refuse(why) => {
                if log_throttle::should_log(&mut self.refused) {
                    warn!("control: session refused why=\"{why}\" so_far={}", self.refused);
                }
                master.leave(format!("error {why}"));
                return None;
            }
        }
        master.gate = None;
        Some(received)
    }

    /// Adds a master. Call `make_room` first.
    pub(super) fn accepted(&mut self, console: bool, now: Time, out: &mut Outputs) -> ConnId {
        let conn = out.new_conn();
        let master = Master {
            gate: None,
            cutter: LineCutter::new(self.line_bytes_max),
            line_bytes_max: self.line_bytes_max,
            replies: ReplyQueue::new(self.framing),
            held: Vec::new(),
            ended: false,
            leaving: false,
            console,
            last_received: now,
            bytes_received: 0,
            bad_lines: 0,
        };
        self.by_conn.insert(conn, master);
        conn
    }

    /// Handles received bytes. Passes the commands to `handle`, in batches of complete lines.
    pub(super) fn received(
        &mut self,
        conn: ConnId,
        bytes: &[u8],
        now: Time,
        handle: &mut impl FnMut(&mut Batch<'_>),
    ) {
        let Some(master) = self.by_conn.get_mut(&conn).filter(|master| !master.leaving) else { return };
        master.last_received = now;
        if master.gate.is_some() {
            if let Some(commands) = self.pass_gate(conn, bytes) {
                self.received(conn, &commands, now, handle);
            }
            return;
        }
        // Reject HTTP. Any web page can make a browser send a POST request to a loopback port, and the lines
        // of its body would be executed as commands.
        if master.bytes_received == 0 && !master.console && bytes.starts_with(b"POST /") {
            note_bad_line(&mut master.bad_lines, conn, "an HTTP request");
            return master.leave("error this port does not speak HTTP".to_owned());
        }
        master.bytes_received += bytes.len() as u64;
        if master.held.is_empty() {
            master.read(conn, bytes, handle);
        } else {
            master.held.extend_from_slice(bytes);
        }
    }

    /// Notes that the event loop has sent `written` reply bytes. Passes any commands that this unblocks to
    /// `handle`.
    pub(super) fn wrote(&mut self, conn: ConnId, written: usize, handle: &mut impl FnMut(&mut Batch<'_>)) {
        let Some(master) = self.by_conn.get_mut(&conn) else { return };
        master.replies.queue.advance(written);
        master.resume(conn, handle);
    }

    /// Replies to a command. Passes any commands that this unblocks to `handle`.
    pub(super) fn answer(
        &mut self,
        request: Request,
        parts: Vec<Bytes>,
        handle: &mut impl FnMut(&mut Batch<'_>),
    ) -> Option<ConnId> {
        let conn = ConnId(usize::try_from(request.session.0).ok()?);
        let master = self.by_conn.get_mut(&conn)?;
        master.replies.answer(request.number, parts);
        master.resume(conn, handle);
        Some(conn)
    }

    /// Sends an unsolicited line. Returns `false` if it was dropped because the master is not reading.
    pub(super) fn say(&mut self, conn: ConnId, line: Bytes) -> bool {
        let Some(master) = self.by_conn.get_mut(&conn) else { return false };
        master.replies.say(line)
    }

    /// Notes that the master has closed its sending half. It may still read.
    pub(super) fn ended(&mut self, conn: ConnId) {
        if let Some(master) = self.by_conn.get_mut(&conn) {
            master.ended = true;
        }
    }

    /// Removes the master if it has finished sending and has received all replies. Returns `true` if so; the
    /// caller must then close the connection.
    pub(super) fn remove_if_finished(&mut self, conn: ConnId) -> bool {
        let served = self.by_conn.get(&conn).is_some_and(|master| {
            master.ended
                && !master.console
                && master.held.is_empty()
                && master.replies.slots.is_empty()
                && master.replies.queue.is_empty()
        });
        if served {
            self.closed(conn, "closed by the master");
        }
        served
    }

    /// Removes the master of a closed connection. Returns `false` if `conn` was not a master.
    pub(super) fn closed(&mut self, conn: ConnId, why: &str) -> bool {
        let held = self.by_conn.remove(&conn).is_some();
        if held {
            info!("master: disconnected conn={} why=\"{why}\"", conn.0);
        }
        held
    }

    /// Whether the master's next bytes may be read.
    pub(super) fn may_read(&self, conn: ConnId) -> bool {
        self.by_conn.get(&conn).is_some_and(|master| master.held.is_empty() && master.replies.may_continue())
    }

    /// The send queue of `conn`.
    pub(super) fn outgoing(&self, conn: ConnId) -> Option<&OutQueue> {
        self.by_conn.get(&conn).map(|master| &master.replies.queue)
    }

    /// Whether `conn` is a master.
    pub(super) fn holds(&self, conn: ConnId) -> bool {
        self.by_conn.contains_key(&conn)
    }
}

impl Master {
    fn is_stranger(&self) -> bool {
        matches!(self.gate, Some((Caller::Stranger(_), _)))
    }

    /// Evicts the master, sending a final error line in place of all outstanding replies.
    fn leave(&mut self, error: String) {
        (self.ended, self.leaving) = (true, true);
        self.held = Vec::new();
        self.replies.slots.clear();
        self.replies.say(error.into());
    }

    /// Handles the held-back lines, if back-pressure allows it.
    fn resume(&mut self, conn: ConnId, handle: &mut impl FnMut(&mut Batch<'_>)) {
        if !self.held.is_empty() && self.replies.may_continue() {
            let held = std::mem::take(&mut self.held);
            self.read(conn, &held, handle);
        }
    }

    fn read(&mut self, conn: ConnId, mut bytes: &[u8], handle: &mut impl FnMut(&mut Batch<'_>)) {
        while let Some(cut) = self.cutter.cut(&mut bytes) {
            let Cut::Lines(region) = cut else {
                let why = format!("the line exceeds the limit of {} bytes", self.line_bytes_max);
                if self.cutter.dropped().trim_ascii_start().starts_with(b"broadcast") {
                    note_bad_line(&mut self.bad_lines, conn, &format!("broadcast refused: {why}"));
                } else {
                    note_bad_line(&mut self.bad_lines, conn, &why);
                    self.replies.answer_next(format!("error length {why}"));
                }
                continue;
            };
            let (replies, bad_lines) = (&mut self.replies, &mut self.bad_lines);
            let mut batch = Batch { conn, rest: region, utf8: is_utf8(region), replies, bad_lines };
            handle(&mut batch);
            if !batch.rest.is_empty() {
                self.held = [batch.rest, bytes].concat();
                return;
            }
        }
    }
}

impl ReplyQueue {
    fn new(framing: ReplyFraming) -> Self {
        Self { queue: OutQueue::default(), framing, slots: VecDeque::new(), first: 0, parked_bytes: 0 }
    }

    /// The sequence number for the next command that gets a reply.
    fn next_number(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    /// Reserves a slot for a reply.
    fn expect(&mut self) {
        self.slots.push_back(None);
    }

    /// Replies to the command that was read last.
    fn answer_next(&mut self, line: impl Into<Bytes>) {
        let number = self.next_number();
        self.expect();
        self.answer(number, vec![line.into()]);
    }

    /// Sets the reply to a command. A duplicate reply, or a reply to an unknown command, is ignored.
    fn answer(&mut self, number: u64, parts: Vec<Bytes>) {
        let index = number.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        if let Some(slot @ None) = index.and_then(|index| self.slots.get_mut(index)) {
            self.parked_bytes += length_of(&parts);
            *slot = Some(parts);
        }
        while let Some(Some(parts)) = self.slots.front_mut().map(Option::take) {
            self.slots.pop_front();
            self.first += 1;
            self.parked_bytes -= length_of(&parts);
            self.send(parts);
        }
    }

    /// Sends an unsolicited line. Returns `false` if it was dropped.
    fn say(&mut self, line: Bytes) -> bool {
        let fits = self.queue.footprint_bytes() + line.len() <= UNSOLICITED_BYTES_MAX;
        if fits {
            self.send(vec![line]);
        }
        fits
    }

    /// Sends a line made of `parts`.
    fn send(&mut self, parts: Vec<Bytes>) {
        match self.framing {
            ReplyFraming::Newline if length_of(&parts) <= SHORT_REPLY_BYTES_MAX => {
                for part in parts {
                    self.queue.push_short(&part);
                }
                self.queue.push_short(b"\n");
            }
            ReplyFraming::Newline => {
                self.push_all(parts);
                self.queue.push(Bytes::from_static(b"\n"));
            }
            ReplyFraming::Length => {
                self.queue.push(Bytes::from(format!("{}-", length_of(&parts))));
                self.push_all(parts);
            }
        }
    }

    fn push_all(&mut self, parts: Vec<Bytes>) {
        for part in parts {
            self.queue.push(part);
        }
    }

    /// Whether the next command may be handled: the unread replies and the outstanding commands are both
    /// within their limits.
    fn may_continue(&self) -> bool {
        self.queue.footprint_bytes() + self.parked_bytes <= UNREAD_REPLY_BYTES_MAX
            && self.slots.len() < OUTSTANDING_MAX
    }
}

impl<'a> Batch<'a> {
    /// Whether there are lines that may be handled now.
    pub(super) fn may_continue(&self) -> bool {
        !self.rest.is_empty() && self.replies.may_continue()
    }

    /// Offers an agent the remaining lines, or just the first line if `only_one` is set. Call [`Batch::took`]
    /// afterwards.
    pub(super) fn offer<'t>(&'t self, taken: &'t Taken, only_one: bool) -> Commands<'t> {
        let first = memchr::memchr(b'\n', self.rest).filter(|_| only_one);
        let region = first.map_or(self.rest, |end| &self.rest[..=end]);
        Commands::new(region, self.utf8, self.next_request(), taken)
    }

    /// The request id that the next command with a reply will get.
    pub(super) fn next_request(&self) -> Request {
        Request { session: session(self.conn), number: self.replies.next_number() }
    }

    /// Removes the lines that an agent has consumed.
    pub(super) fn took(&mut self, offered_bytes: usize, taken: &Taken) {
        self.rest = &self.rest[offered_bytes - taken.bytes_left()..];
        if taken.asked() {
            self.replies.expect();
        }
    }

    /// Peeks at the next line, without its newline.
    pub(super) fn first_line(&self) -> Option<&'a [u8]> {
        memchr::memchr(b'\n', self.rest).map(|end| &self.rest[..end])
    }

    /// Takes the next line, without its newline.
    pub(super) fn next_line(&mut self) -> Option<&'a [u8]> {
        let line = self.first_line()?;
        self.rest = &self.rest[line.len() + 1..];
        Some(line)
    }

    /// Replies to the line just taken.
    pub(super) fn answer(&mut self, line: impl Into<Bytes>) {
        self.replies.answer_next(line);
    }

    /// Replies to a command from this master that an agent has consumed.
    pub(super) fn answer_request(&mut self, number: u64, parts: Vec<Bytes>) {
        self.replies.answer(number, parts);
    }

    /// Sends this master an unsolicited line, or drops it if the master is not reading.
    pub(super) fn say(&mut self, line: Bytes) {
        self.replies.say(line);
    }

    /// Replies to an unknown command with the list of `known` ones. Empty lines are ignored.
    pub(super) fn answer_unknown(&mut self, line: &[u8], known: &str) {
        if line.trim_ascii().is_empty() {
            return;
        }
        let shown = String::from_utf8_lossy(&line[..line.len().min(SHOWN_BYTES_MAX)]).into_owned();
        // The line itself is not logged, because it may hold a secret that was meant for an agent.
        note_bad_line(self.bad_lines, self.conn, "an unknown command");
        self.answer(format!("error unknown command {shown:?}; the commands are {known}"));
    }

    /// Drops the remaining lines.
    pub(super) fn discard(&mut self) {
        self.rest = &[];
    }

    /// The master's connection.
    pub(super) fn conn(&self) -> ConnId {
        self.conn
    }
}

fn length_of(parts: &[Bytes]) -> usize {
    parts.iter().map(Bytes::len).sum()
}

/// The id by which agents refer to a master.
pub(super) fn session(conn: ConnId) -> Session {
    Session(conn.0 as u64)
}

/// Replies up to this length are copied into one buffer.
const SHORT_REPLY_BYTES_MAX: usize = 512;
/// How much of an unknown command is quoted in the error.
const SHOWN_BYTES_MAX: usize = 60;
/// The maximum number of outstanding commands per master.
const OUTSTANDING_MAX: usize = 1024;

/// Counts and logs a line that was not understood.
fn note_bad_line(bad_lines: &mut u64, conn: ConnId, what: &str) {
    if log_throttle::should_log(bad_lines) {
        warn!("master: bad line conn={} what=\"{what}\" so_far={bad_lines}", conn.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_queued_behind_an_unfinished_reply_pause_further_commands() {
        let mut replies = ReplyQueue::new(ReplyFraming::Newline);
        replies.expect();
        replies.expect();
        assert!(replies.may_continue());
        replies.answer(1, vec![Bytes::from(vec![b'x'; UNREAD_REPLY_BYTES_MAX])]);
        assert!(replies.may_continue(), "exactly at the limit");
        replies.expect();
        replies.answer(2, vec![Bytes::from_static(b"y")]);
        assert!(!replies.may_continue());
        assert!(replies.queue.is_empty(), "the first has not been answered");
        replies.answer(0, vec![Bytes::from_static(b"first")]);
        assert_eq!(replies.queue.front(), Some(Bytes::from_static(b"first\n")));
        let waiting = replies.queue.bytes();
        replies.queue.advance(waiting);
        assert!(replies.may_continue(), "no reply is outstanding or unread");
    }
}
