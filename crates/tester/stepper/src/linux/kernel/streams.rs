//! A program's standard streams and its report file, and the digest of what it has sent.

use std::collections::VecDeque;
use std::fs::{File, Metadata};
use std::hash::{Hash as _, Hasher as _};
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use super::open_files::Copies;
use crate::files::inode::{Attributes, Caller};
use crate::sys::{self, Descriptor};
use crate::{EPOCH_NS, FixedHasher, Output, Program, Step, Stream};

pub(crate) struct Streams {
    /// Both ends of standard input. While the reading end is open, no write fails.
    input: Descriptor,
    input_reader: Descriptor,
    /// Input that did not fit in the pipe.
    queued: VecDeque<u8>,
    /// Each with the owner and the mode that it has in a container.
    outlets: Vec<(Outlet, Sink, Attributes)>,
    report: Option<Sink>,
    is_interactive: bool,
    /// What the program has written in this step.
    output: Vec<Output>,
    reports: Vec<(i32, Vec<u8>)>,
    redirected_errors: Vec<(i32, Vec<u8>)>,
    redirected_bytes: usize,
    written_bytes: usize,
    digest: FixedHasher,
}

/// An output stream of the program, or of the command with this number.
#[derive(Clone, Copy)]
pub(crate) struct Outlet {
    stream: Stream,
    command: Option<u64>,
}

/// A file that stays empty, because writes to it are emulated. While it is open, no other file gets its
/// inode.
struct Sink {
    file: Descriptor,
    identity: (u64, u64),
}

impl Streams {
    /// Also returns the program's first three descriptors.
    pub(crate) fn open(program: &Program) -> io::Result<(Self, Vec<OwnedFd>)> {
        let (input_reader, input) = io::pipe()?;
        let is_interactive = program.host.is_none() || program.is_interactive;
        let their_input =
            if is_interactive { input_reader.try_clone()?.into() } else { File::open("/dev/null")?.into() };
        let report = match &program.report_file {
            Some(path) => Some(Sink::new(Descriptor::new(File::open(path)?.into()))?),
            None => None,
        };
        let mut streams = Self {
            input: Descriptor::new(input.into()),
            input_reader: Descriptor::new(input_reader.into()),
            queued: VecDeque::new(),
            outlets: Vec::new(),
            report,
            is_interactive,
            output: Vec::new(),
            reports: Vec::new(),
            redirected_errors: Vec::new(),
            redirected_bytes: 0,
            written_bytes: 0,
            digest: FixedHasher::default(),
        };
        sys::set_blocking(&streams.input.file, false);
        let files = streams.add_outlets(None, their_input)?;
        Ok((streams, files))
    }

    /// Returns the first three descriptors of a command.
    pub(crate) fn open_for(&mut self, command: u64, input: &[u8]) -> io::Result<Vec<OwnedFd>> {
        // Nobody can write to these any more.
        self.outlets
            .retain(|(outlet, sink, _)| outlet.command.is_none() || sink.file.ready(libc::POLLHUP) == 0);
        let file = if input.is_empty() { File::open("/dev/null") } else { sys::memory_file(0) }?;
        file.write_all_at(input, 0)?;
        self.add_outlets(Some(command), file.into())
    }

    /// A container's runtime gives the streams to the user with which their program starts.
    pub(crate) fn set_owner(&mut self, command: Option<u64>, user: u32) {
        for (_, _, attributes) in self.outlets.iter_mut().filter(|it| it.0.command == command) {
            attributes.user = user;
        }
    }

    /// Those of the output stream that a file stands for, if any.
    pub(crate) fn attributes_mut(&mut self, metadata: &Metadata) -> Option<&mut Attributes> {
        self.outlets.iter_mut().find(|it| it.1.is(metadata)).map(|it| &mut it.2)
    }

    fn add_outlets(&mut self, command: Option<u64>, input: OwnedFd) -> io::Result<Vec<OwnedFd>> {
        let attributes =
            Attributes::new(0o600, &Caller { user: 0, group: 0, ..Caller::operator(EPOCH_NS.into()) });
        let mut files = vec![input];
        for stream in [Stream::Out, Stream::Error] {
            let (reader, writer) = io::pipe()?;
            let sink = Sink::new(Descriptor::new(reader.into()))?;
            self.outlets.push((Outlet { stream, command }, sink, attributes.clone()));
            files.push(writer.into());
        }
        Ok(files)
    }

    pub(crate) fn duplicate(&self, copies: &mut impl Copies) -> io::Result<Self> {
        assert_eq!(self.written_bytes, 0, "a program is copied between two steps");
        let mut copy = |sink: &Sink| Sink::new(copies.kernel_file(&sink.file)?);
        let outlets = self
            .outlets
            .iter()
            .map(|(outlet, sink, attributes)| Ok((*outlet, copy(sink)?, attributes.clone())));
        Ok(Self {
            outlets: outlets.collect::<io::Result<_>>()?,
            report: self.report.as_ref().map(copy).transpose()?,
            input_reader: copies.kernel_file(&self.input_reader)?,
            input: copies.kernel_file(&self.input)?,
            queued: self.queued.clone(),
            output: Vec::new(),
            reports: Vec::new(),
            redirected_errors: Vec::new(),
            digest: self.digest.clone(),
            ..*self
        })
    }

    pub(crate) fn push_input(&mut self, bytes: &[u8]) {
        self.queued.extend(bytes);
    }

    pub(crate) fn has_queued_input(&self) -> bool {
        self.queued_input_bytes() > 0
    }

    pub(crate) fn queued_input_bytes(&self) -> usize {
        self.queued.len()
    }

    /// Moves input into the pipe until that is full. Returns the number of bytes.
    pub(crate) fn flush_input(&mut self) -> usize {
        let before = self.queued.len();
        while self.has_queued_input()
            && let Ok(count) = (&*self.input.file).write(self.queued.as_slices().0)
        {
            self.queued.drain(..count);
        }
        before - self.queued.len()
    }

    /// The output stream that a file stands for, if any.
    pub(crate) fn output_stream(&self, metadata: &Metadata) -> Option<Outlet> {
        self.outlets.iter().find(|it| it.1.is(metadata)).map(|it| it.0)
    }

    pub(crate) fn is_report_file(&self, metadata: &Metadata) -> bool {
        self.report.as_ref().is_some_and(|sink| sink.is(metadata))
    }

    /// Whether only people read a stream.
    pub(crate) fn is_log(&self, outlet: Outlet) -> bool {
        !self.is_interactive || outlet.stream == Stream::Error || outlet.command.is_some()
    }

    pub(crate) fn print(&mut self, at_ns: u64, outlet: Outlet, bytes: Vec<u8>) {
        if !self.is_log(outlet) {
            self.record_sent(at_ns, &bytes);
        }
        self.written_bytes += bytes.len();
        self.output.push(Output { at_ns, stream: outlet.stream, command: outlet.command, bytes });
    }

    pub(crate) fn report(&mut self, process: i32, bytes: Vec<u8>) {
        assert!(self.report.is_some(), "only a write to the report file is a report");
        self.written_bytes += bytes.len();
        self.reports.push((process, bytes));
    }

    /// Unlike output, these bytes never end a step, because copying them must not change the run.
    pub(crate) fn copy_errors(&mut self, process: i32, bytes: Vec<u8>) {
        if self.redirected_bytes < REDIRECTED_BYTES_MAX {
            self.redirected_bytes += bytes.len();
            self.redirected_errors.push((process, bytes));
        }
    }

    /// Adds bytes that another program can receive to the digest.
    pub(crate) fn record_sent(&mut self, at_ns: u64, bytes: &[u8]) {
        (at_ns, bytes).hash(&mut self.digest);
    }

    /// Whether the step must end, so that the caller can take the output.
    pub(crate) fn is_full(&self) -> bool {
        self.written_bytes > STEP_BYTES_MAX
    }

    pub(super) fn has_reports(&self) -> bool {
        !self.reports.is_empty()
    }

    /// Returns a step with only its output, its reports and the digest.
    pub(crate) fn end_step(&mut self) -> Step {
        (self.written_bytes, self.redirected_bytes) = (0, 0);
        Step {
            redirected_errors: std::mem::take(&mut self.redirected_errors),
            output: std::mem::take(&mut self.output),
            reports: std::mem::take(&mut self.reports),
            digest: self.digest.finish(),
            ..Step::default()
        }
    }
}

impl Sink {
    fn new(file: Descriptor) -> io::Result<Self> {
        let metadata = file.metadata()?;
        Ok(Self { file, identity: (metadata.dev(), metadata.ino()) })
    }

    fn is(&self, metadata: &Metadata) -> bool {
        self.identity == (metadata.dev(), metadata.ino())
    }
}

const STEP_BYTES_MAX: usize = 1 << 20;
pub(crate) const REDIRECTED_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_fills_the_step_but_is_not_in_the_digest() {
        let (mut streams, _) = Streams::open(&Program::new("node", "/", 0)).unwrap();
        let empty = streams.end_step().digest;
        streams.print(1, Outlet { stream: Stream::Error, command: None }, vec![0; STEP_BYTES_MAX + 1]);
        assert!(streams.is_full());
        assert_eq!(streams.end_step().digest, empty);
        streams.print(2, Outlet { stream: Stream::Out, command: None }, vec![0]);
        assert!(!streams.is_full());
        assert_ne!(streams.end_step().digest, empty);
    }

    #[test]
    fn input_waits_for_room_even_if_the_program_has_closed_its_end() {
        let (mut streams, _) = Streams::open(&Program::new("node", "/", 0)).unwrap();
        streams.push_input(&vec![0; 4 << 20]);
        assert!(streams.flush_input() > 0);
        assert_eq!(streams.flush_input(), 0);
        assert!(streams.has_queued_input());
    }
}
