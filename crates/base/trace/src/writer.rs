//! Writes a trace during the run.

use std::io::{self, Write};

use super::{Event, What};

/// Writes events as lines of JSON, whole lines at a time, so that a killed process leaves at most one
/// incomplete line.
///
/// Tracing must never be the reason why a server stops. After the first error nothing more is written, and
/// the error is returned once.
#[derive(Debug)]
pub struct Writer<W: Write> {
    inner: W,
    buffer: Vec<u8>,
    bytes_left: u64,
    state: State,
}

#[derive(Debug)]
enum State {
    Writing,
    /// Nothing more is written: either the size limit was reached, or a write failed and [`Writer::end_turn`]
    /// has returned the error.
    Ended,
    Failed(io::Error),
}

impl<W: Write> Writer<W> {
    /// Creates a writer that writes at most about `bytes_max` bytes to `inner`. If the trace reaches this
    /// limit, its last line says so.
    pub fn new(inner: W, bytes_max: u64) -> Self {
        Self {
            inner,
            buffer: Vec::with_capacity(BUFFER_BYTES_MAX),
            bytes_left: bytes_max,
            state: State::Writing,
        }
    }

    /// Adds an event. It is written at the latest by the next call to [`Writer::end_turn`].
    pub fn write(&mut self, event: &Event) {
        if !matches!(self.state, State::Writing) {
            return;
        }
        let before = self.buffer.len();
        self.append(event);
        let taken = (self.buffer.len() - before) as u64;
        let Some(left) = self.bytes_left.checked_sub(taken) else {
            self.buffer.truncate(before);
            self.end_at(event);
            return;
        };
        self.bytes_left = left;
        if self.buffer.len() >= BUFFER_BYTES_MAX {
            self.write_out();
        }
    }

    /// Flushes all buffered events. Call it at the end of each turn (iteration) of the event loop, before
    /// that turn's messages are sent. Every message that a peer receives then has its send in the trace, even
    /// if this process is killed immediately afterwards.
    pub fn end_turn(&mut self) -> io::Result<()> {
        self.write_out();
        match std::mem::replace(&mut self.state, State::Ended) {
            State::Failed(error) => Err(error),
            state => {
                self.state = state;
                Ok(())
            }
        }
    }

    /// Flushes the last turn, and returns the underlying writer.
    pub fn into_inner(mut self) -> io::Result<W> {
        self.end_turn()?;
        Ok(self.inner)
    }

    /// Ends the trace with a note that the size limit was reached.
    fn end_at(&mut self, event: &Event) {
        let text = "the trace has reached its limit and ends here".to_owned();
        self.append(&Event { at_ns: event.at_ns, server: event.server.clone(), what: What::Note { text } });
        self.write_out();
        if matches!(self.state, State::Writing) {
            self.state = State::Ended;
        }
    }

    fn append(&mut self, event: &Event) {
        serde_json::to_writer(&mut self.buffer, event).expect("serializing an event to a Vec cannot fail");
        self.buffer.push(b'\n');
    }

    fn write_out(&mut self) {
        if self.buffer.is_empty() {
            return;
        }
        if !matches!(self.state, State::Failed(_))
            && let Err(error) = self.inner.write_all(&self.buffer).and_then(|()| self.inner.flush())
        {
            self.state = State::Failed(error);
        }
        self.buffer.clear();
    }
}

/// The buffer is flushed at this size, even in the middle of a turn.
const BUFFER_BYTES_MAX: usize = 64 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn note(at_ns: u64) -> Event {
        Event { at_ns, server: "0".into(), what: What::Note { text: "x".into() } }
    }

    /// A writer that fails after a number of successful writes, given by its first field.
    struct FailingWriter(u32, Vec<u8>);

    impl Write for FailingWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 = self.0.checked_sub(1).ok_or_else(|| io::Error::other("the disk is full"))?;
            self.1.extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_turn_is_one_write_of_whole_lines() {
        let mut writer = Writer::new(FailingWriter(1, Vec::new()), 1000);
        writer.write(&note(1));
        writer.write(&note(2));
        writer.end_turn().expect("the first write succeeds");
        let FailingWriter(_, bytes) = writer.into_inner().expect("nothing is left to write");
        let lines = r#"{"at_ns":1,"server":"0","event":"note","text":"x"}
{"at_ns":2,"server":"0","event":"note","text":"x"}
"#;
        assert_eq!(String::from_utf8(bytes).expect("JSON"), lines);
    }

    #[test]
    fn an_error_is_returned_once_and_ends_the_trace() {
        let mut writer = Writer::new(FailingWriter(0, Vec::new()), 1000);
        writer.write(&note(1));
        assert!(writer.end_turn().is_err());
        writer.write(&note(2));
        assert!(writer.end_turn().is_ok());
    }

    #[test]
    fn the_size_limit_is_enforced_and_reported() {
        let mut writer = Writer::new(Vec::new(), 120);
        for at_ns in 0..10 {
            writer.write(&note(at_ns));
        }
        let text =
            String::from_utf8(writer.into_inner().expect("writing to a Vec cannot fail")).expect("JSON");
        assert_eq!(text.lines().count(), 3, "{text}");
        assert!(text.ends_with("ends here\"}\n"), "{text}");
    }
}
