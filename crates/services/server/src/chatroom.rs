//! The chat room lab: every server keeps a log of all messages that it has received or broadcast.
//!
//! **Problem.** A message broadcast at one server must reach the logs of all live servers, in the sender's
//! order (FIFO broadcast). A restarted server begins with an empty log and does not catch up.
//!
//! **State.** The message log, which is append-only and limited in bytes.
//!
//! **Messages.** Each broadcast sends one line `msg <sender> <contents>` to every linked server.
//!
//! **Invariants.** A broadcast is in the sender's own log before the next command is read. Messages of one
//! sender enter every log in broadcast order, each at most once. Ordering and the absence of duplicates rely
//! on the link between two servers, which is a single ordered stream that delivers each line exactly once. A
//! message keeps all its bytes, including a trailing carriage return.
//!
//! Source: Cornell CS 5414, "Lab 0: Chat Room". Unlike in the original, the log has a size limit. When it is
//! full, broadcasts are rejected and messages from other servers are dropped, and both are counted. For long
//! runs, the log can evict its oldest messages instead.

mod command;
mod log;

use ::log::{Level, debug, info, log_enabled, warn};
use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Audience, Commands, Input, NoMessage, Outbox, log_throttle};

use self::command::{Command, CommandError};
pub(crate) use self::log::MessageLog;

/// The chat room's commands, for help texts.
pub(crate) const COMMANDS: &str = "get, broadcast <message>";

/// One server's part of the chat room.
#[derive(Debug)]
pub(crate) struct Chatroom {
    log: MessageLog,
    /// `msg <own id> `, the prefix of each line to other servers.
    msg_prefix: Vec<u8>,
    refused_broadcasts: u64,
    dropped_messages: u64,
    bad_broadcasts: u64,
}

impl Agent for Chatroom {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Lines { from, lines } => {
                if log_enabled!(Level::Debug) {
                    self.deliver(lines.inspect(|contents| {
                        debug!(
                            "chatroom: message from={from} contents={:?}",
                            String::from_utf8_lossy(contents)
                        );
                    }));
                } else {
                    self.deliver(lines);
                }
            }
            Input::Commands { commands } => self.execute(commands, out),
            _ => {}
        }
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("messages", self.log.count()),
            ("log_bytes", self.log.bytes() as u64),
            ("broadcasts_refused", self.refused_broadcasts),
            ("messages_dropped", self.dropped_messages),
            ("messages_forgotten", self.log.forgotten()),
        ]
    }
}

impl Chatroom {
    /// Creates an empty chat room. Its lines to other servers begin with `msg_prefix`, and its log holds at
    /// most `log_bytes_max` bytes.
    pub(crate) fn new(msg_prefix: Vec<u8>, log_bytes_max: usize) -> Self {
        Self::with_log(msg_prefix, MessageLog::new(log_bytes_max))
    }

    /// As [`Chatroom::new`], but a full log drops its oldest messages.
    pub(crate) fn dropping_oldest(msg_prefix: Vec<u8>, log_bytes_max: usize) -> Self {
        Self::with_log(msg_prefix, MessageLog::dropping_oldest(log_bytes_max))
    }

    fn with_log(msg_prefix: Vec<u8>, log: MessageLog) -> Self {
        let (refused_broadcasts, dropped_messages, bad_broadcasts) = (0, 0, 0);
        Self { log, msg_prefix, refused_broadcasts, dropped_messages, bad_broadcasts }
    }

    /// Executes chat room commands, up to and including the first one that needs a reply.
    fn execute(&mut self, mut commands: Commands<'_>, out: &mut Outbox<NoMessage>) {
        let mut lines = Vec::with_capacity(commands.rest_bytes());
        let request = loop {
            if !log_enabled!(Level::Debug) {
                self.broadcast(commands.run(b"broadcast "), &mut lines);
            }
            let Some(line) = commands.peek() else { break None };
            match Command::parse(line) {
                Ok(Command::Broadcast(contents)) => {
                    debug!("chatroom: broadcast contents={:?}", String::from_utf8_lossy(contents));
                    self.broadcast(std::iter::once(contents), &mut lines);
                }
                Ok(Command::Get) => {
                    info!("chatroom: get session={}", commands.session().0);
                    commands.take();
                    break Some(commands.will_answer());
                }
                Err(CommandError::Broadcast(why)) => {
                    if log_throttle::should_log(&mut self.bad_broadcasts) {
                        let (session, so_far) = (commands.session().0, self.bad_broadcasts);
                        warn!("chatroom: bad broadcast session={session} why=\"{why}\" so_far={so_far}");
                    }
                }
                Err(CommandError::Unknown) => break None,
            }
            commands.take();
        };
        if !lines.is_empty() {
            // The buffer may stay queued for a slow server, so release its unused capacity if only a few
            // commands were broadcasts.
            if lines.len() < lines.capacity() / 2 {
                lines.shrink_to_fit();
            }
            out.send_lines(Audience::Everyone, Bytes::from(lines));
        }
        if let Some(request) = request {
            out.reply_parts(request, self.get().collect());
        }
    }

    /// Appends this server's messages to the log, and frames them in `lines` for the other servers. A message
    /// that does not fit into the log is not sent either.
    fn broadcast<'a>(&mut self, messages: impl Iterator<Item = &'a [u8]>, lines: &mut Vec<u8>) {
        for contents in messages {
            if self.log.append(contents).is_ok() {
                lines.extend_from_slice(&self.msg_prefix);
                lines.extend_from_slice(contents);
                lines.push(b'\n');
            } else {
                note_full(&mut self.refused_broadcasts, "broadcast refused");
            }
        }
    }

    /// Appends messages from another server to the log.
    fn deliver<'a>(&mut self, messages: impl Iterator<Item = &'a [u8]>) {
        for contents in messages {
            if self.log.append(contents).is_err() {
                note_full(&mut self.dropped_messages, "message dropped");
            }
        }
    }

    /// The reply to `get`, which is `messages <m1>,<m2>,...` without the newline, as a sequence of buffers.
    /// Nearly all of its bytes are shared with the log rather than copied.
    fn get(&self) -> impl Iterator<Item = Bytes> {
        std::iter::once(Bytes::from_static(b"messages ")).chain(self.log.joined())
    }
}

/// Counts and logs a message that did not fit into the log.
#[cold]
fn note_full(count: &mut u64, what: &str) {
    if log_throttle::should_log(count) {
        warn!("chatroom: the log is full, {what} so_far={count}");
    }
}

#[cfg(test)]
mod tests {
    use ovid_agent::{Output, Request, Session, Taken};

    use super::*;

    fn answer(chatroom: &Chatroom) -> String {
        let bytes: Vec<u8> = chatroom.get().flatten().collect();
        String::from_utf8(bytes).expect("UTF-8")
    }

    fn messages<'a>(texts: &'a [&'a str]) -> impl Iterator<Item = &'a [u8]> {
        texts.iter().map(|text| text.as_bytes())
    }

    #[test]
    fn get_on_an_empty_log_returns_only_the_prefix() {
        assert_eq!(answer(&Chatroom::new(b"msg 0 ".to_vec(), 100)), "messages ");
    }

    #[test]
    fn a_broadcast_is_logged_locally_and_framed_for_the_peers() {
        let mut chatroom = Chatroom::new(b"msg 7 ".to_vec(), 100);
        let mut lines = Vec::new();
        chatroom.broadcast(messages(&["a b", "ü"]), &mut lines);
        assert_eq!(lines, "msg 7 a b\nmsg 7 ü\n".as_bytes());
        chatroom.deliver(messages(&["msg 1 x"]));
        assert_eq!(answer(&chatroom), "messages a b,ü,msg 1 x");
    }

    #[test]
    fn lines_that_wait_for_a_slow_server_need_little_extra_memory() {
        let mut chatroom = Chatroom::new(b"msg 0 ".to_vec(), 100);
        let region = ["broadcast x\n", &"get\n".repeat(10_000)].concat();
        let (taken, mut out) = (Taken::default(), Outbox::default());
        let request = Request { session: Session(1), number: 0 };
        let commands = Commands::new(region.as_bytes(), true, request, &taken);
        chatroom.handle(Time::ZERO, Input::Commands { commands }, &mut out);
        let Some(Output::Lines { lines, .. }) = out.drain().next() else { panic!("nothing was sent") };
        assert_eq!(lines, "msg 0 x\n");
        let room_bytes = Vec::from(lines).capacity();
        assert!(room_bytes < 64, "{room_bytes}");
    }

    #[test]
    fn a_full_log_refuses_and_counts_and_sends_nothing() {
        let mut chatroom = Chatroom::new(b"msg 0 ".to_vec(), 8);
        let mut lines = Vec::new();
        chatroom.broadcast(messages(&["aaaa", "bbbb", "cc"]), &mut lines);
        assert_eq!(lines, b"msg 0 aaaa\nmsg 0 cc\n");
        assert_eq!(chatroom.refused_broadcasts, 1);
        chatroom.deliver(messages(&["dd", ""]));
        assert_eq!(chatroom.dropped_messages, 2);
        assert_eq!(answer(&chatroom), "messages aaaa,cc");
    }
}
