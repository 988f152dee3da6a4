//! The command lines that a client sends to an agent. They arrive through the agent's host, which is the
//! server or simulator that runs it.

use std::cell::Cell;

use memchr::memchr;

use super::Outbox;
use crate::wire::is_utf8;

/// A client that sends commands to agents: a master, a terminal or a program. The agent's host assigns each
/// session its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Session(pub u64);

/// Identifies a command that will get a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Request {
    /// The client that sent the command.
    pub session: Session,
    /// The number of the command within its session.
    pub number: u64,
}

/// Records how much of a batch of `Commands` an agent has consumed.
#[derive(Debug, Default)]
pub struct Taken {
    bytes_left: Cell<usize>,
    asked: Cell<bool>,
}

impl Taken {
    /// Returns the number of offered bytes that the agent has not consumed.
    pub fn bytes_left(&self) -> usize {
        self.bytes_left.get()
    }

    /// Whether the last line taken will get a reply.
    pub fn asked(&self) -> bool {
        self.asked.get()
    }
}

/// A batch of complete command lines from one session. An agent takes lines from the front for as long as it
/// understands them, and the host handles the rest. A command that will get a reply ends the batch, so that
/// the host can apply backpressure to a client that does not read its replies.
#[derive(Debug)]
pub struct Commands<'a> {
    request: Request,
    rest: &'a [u8],
    utf8: bool,
    taken: &'a Taken,
    /// The batch ends before the first line for which this function returns true. Lines are checked only as
    /// they are taken. Checking them all in advance would repeat work, because after each reply the remaining
    /// lines are offered again as a new batch.
    stop: Option<fn(&[u8]) -> bool>,
}

impl<'a> Commands<'a> {
    /// Creates a batch from `region`, which must consist of complete lines with their newlines. `utf8` says
    /// whether `region` is known to be valid UTF-8. `request` identifies the next command that gets a reply.
    pub fn new(region: &'a [u8], utf8: bool, request: Request, taken: &'a Taken) -> Self {
        taken.bytes_left.set(region.len());
        taken.asked.set(false);
        Self { request, rest: region, utf8, taken, stop: None }
    }

    /// Returns the session that sent these lines.
    pub fn session(&self) -> Session {
        self.request.session
    }

    /// Returns the next line without its newline, but does not take it.
    pub fn peek(&self) -> Option<&'a [u8]> {
        let end = memchr(b'\n', self.rest)?;
        let line = &self.rest[..end];
        if self.stop.is_some_and(|stop| stop(line)) {
            return None;
        }
        Some(line)
    }

    /// Takes the next line, without its newline.
    pub fn take(&mut self) -> Option<&'a [u8]> {
        let line = self.peek()?;
        self.rest = &self.rest[line.len() + 1..];
        Some(line)
    }

    /// Takes consecutive lines that start with `verb`, and returns the rest of each line. Stops before a line
    /// that is not UTF-8 or has nothing after `verb`, so that the agent can report an error.
    pub fn run(&mut self, verb: &'static [u8]) -> impl Iterator<Item = &'a [u8]> {
        std::iter::from_fn(move || {
            let contents = self.rest.strip_prefix(verb)?;
            let end = memchr(b'\n', contents)?;
            if end == 0 || !(self.utf8 || is_utf8(&contents[..end])) {
                return None;
            }
            if self.stop.is_some_and(|stop| stop(&self.rest[..verb.len() + end])) {
                return None;
            }
            self.rest = &contents[end + 1..];
            Some(&contents[..end])
        })
    }

    /// Marks the last line taken as one that will get a reply, and leaves the remaining lines for the next
    /// batch.
    #[must_use]
    pub fn will_answer(self) -> Request {
        self.taken.asked.set(true);
        self.request
    }

    /// Takes the lines one at a time and calls `obey` with each, after stripping a trailing carriage return.
    /// `obey` returns the reply, if there is one, and the first reply ends the batch. A line that is not
    /// UTF-8 gets an error reply. This suits agents that handle every line themselves, including unknown
    /// commands.
    pub fn obey<M>(
        mut self,
        out: &mut Outbox<M>,
        mut obey: impl FnMut(&str, &mut Outbox<M>) -> Option<String>,
    ) {
        while let Some(line) = self.take() {
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            let answer = match std::str::from_utf8(line) {
                Ok(line) => obey(line, out),
                Err(_) => Some("error this line is not UTF-8".to_owned()),
            };
            if let Some(answer) = answer {
                return out.reply(self.will_answer(), answer);
            }
        }
    }

    /// Returns the lines before the first one for which `stop` returns true, as a separate [`Commands`]. An
    /// agent that wraps another agent passes them to the inner agent, and then calls [`Commands::took`].
    pub fn part<'p>(&self, stop: fn(&[u8]) -> bool, taken: &'p Taken) -> Commands<'p>
    where
        'a: 'p,
    {
        Commands { stop: Some(stop), ..Commands::new(self.rest, self.utf8, self.request, taken) }
    }

    /// Consumes the lines that the inner agent took from a [part](Self::part). Returns whether the caller can
    /// go on to the following lines, which it can if the inner agent took at least one line and owes no
    /// reply.
    pub fn took(&mut self, taken: &Taken) -> bool {
        let offered_bytes = self.rest.len();
        self.rest = &self.rest[offered_bytes - taken.bytes_left()..];
        self.taken.asked.set(taken.asked());
        taken.bytes_left() < offered_bytes && !taken.asked()
    }

    /// Returns the number of bytes that have not been taken.
    pub fn rest_bytes(&self) -> usize {
        self.rest.len()
    }
}

impl Drop for Commands<'_> {
    fn drop(&mut self) {
        self.taken.bytes_left.set(self.rest.len());
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::Output;

    const REQUEST: Request = Request { session: Session(1), number: 7 };

    #[test]
    fn lines_that_are_not_taken_are_left_to_the_host() {
        let taken = Taken::default();
        let mut commands = Commands::new(b"say a\nsay b\nget\nsay c\n", true, REQUEST, &taken);
        assert_eq!(commands.run(b"say ").collect::<Vec<_>>(), [b"a", b"b"]);
        assert_eq!(commands.peek(), Some(&b"get"[..]));
        drop(commands);
        assert_eq!((taken.bytes_left(), taken.asked()), ("get\nsay c\n".len(), false));
    }

    #[test]
    fn a_command_that_will_be_answered_ends_the_batch() {
        let taken = Taken::default();
        let mut commands = Commands::new(b"get\nget\n", true, REQUEST, &taken);
        assert_eq!(commands.take(), Some(&b"get"[..]));
        assert_eq!(commands.will_answer(), REQUEST);
        assert_eq!((taken.bytes_left(), taken.asked()), (4, true));
    }

    #[test]
    fn lines_can_be_passed_on_in_parts() {
        let (taken, part_taken) = (Taken::default(), Taken::default());
        let mut commands = Commands::new(b"say a\nsay b\nlog\nget\nsay c\n", true, REQUEST, &taken);
        let is_log: fn(&[u8]) -> bool = |line| line == b"log" || line == b"say b";
        let mut part = commands.part(is_log, &part_taken);
        assert_eq!(part.run(b"say ").count(), 1);
        assert_eq!((part.peek(), part.take()), (None, None));
        drop(part);
        assert!(commands.took(&part_taken), "all was taken");
        assert_eq!(commands.take(), Some(&b"say b"[..]));
        assert_eq!(commands.take(), Some(&b"log"[..]));
        let mut part = commands.part(is_log, &part_taken);
        part.take();
        assert_eq!(part.will_answer(), REQUEST);
        assert!(!commands.took(&part_taken), "it will be answered");
        drop(commands);
        assert_eq!((taken.bytes_left(), taken.asked()), ("say c\n".len(), true));
    }

    #[test]
    fn lines_are_executed_up_to_the_first_that_is_answered() {
        let region = b"add 1\r\nadd 2\nvalue\nadd 3\n";
        let (taken, mut out, mut sum) = (Taken::default(), Outbox::<()>::default(), 0);
        let mut obey = |line: &str, _: &mut Outbox<()>| match line.strip_prefix("add ") {
            Some(number) => {
                sum += number.parse::<u32>().expect("a number");
                None
            }
            None => Some(sum.to_string()),
        };
        Commands::new(region, true, REQUEST, &taken).obey(&mut out, &mut obey);
        assert_eq!((taken.bytes_left(), taken.asked()), ("add 3\n".len(), true));
        Commands::new(b"add 3\n", true, REQUEST, &taken).obey(&mut out, &mut obey);
        assert_eq!((taken.bytes_left(), taken.asked()), (0, false));
        Commands::new(b"add \xff\nadd 4\n", false, REQUEST, &taken).obey(&mut out, &mut obey);
        assert_eq!((taken.bytes_left(), taken.asked(), sum), ("add 4\n".len(), true, 6));
        let replies = ["3", "error this line is not UTF-8"]
            .map(|line| Output::Reply { to: REQUEST, parts: vec![Bytes::from(line)] });
        assert_eq!(out.drain().collect::<Vec<_>>(), replies);
    }

    #[test]
    fn lines_that_cannot_be_used_end_a_run() {
        let taken = Taken::default();
        let mut commands = Commands::new(b"say a\nsay \xff\nsay \n", false, REQUEST, &taken);
        assert_eq!(commands.run(b"say ").count(), 1);
        assert_eq!(commands.take(), Some(&b"say \xff"[..]));
        assert_eq!(commands.run(b"say ").count(), 0);
        assert_eq!(commands.take(), Some(&b"say "[..]));
        assert_eq!(commands.take(), None);
    }
}
