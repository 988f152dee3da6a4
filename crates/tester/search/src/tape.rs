//! What a subject has seen during a run, in order. The part of it that programs have caused is the run's
//! *transcript*, whose hash identifies the run.

use ovid_agent::digest::Digest;
use ovid_agent::time::Time;

/// The inputs of a run, in order.
#[derive(Default)]
pub struct Tape {
    entries: Vec<(Time, Entry)>,
    bytes: usize,
    /// The text of the first [`Entry::Failed`].
    failure: Option<String>,
    is_abandoned: bool,
}

pub enum Entry {
    /// A deadline of the workload has passed.
    Timeout,
    /// A line of standard output.
    Line {
        node: u32,
        line: Vec<u8>,
    },
    /// A line of standard error.
    Log {
        node: u32,
        line: Vec<u8>,
    },
    Exit {
        node: u32,
        how: String,
    },
    /// The run has failed for this reason, which no history shows.
    Failed(String),
    /// The run was abandoned for the given reason, or interrupted if there is none.
    Abandoned(Option<String>),
    /// An observation of a subject that injects its own faults.
    Observed(String),
    /// One of that subject's faults has begun or ended.
    Fault {
        has_ended: bool,
    },
    /// That subject has ended its faults.
    Healed,
    /// That subject has seen enough requests.
    Recovered,
}

impl Entry {
    fn transcribed(&self) -> Option<(u32, &'static str, &[u8])> {
        match self {
            Self::Line { node, line } => Some((*node, "out", line)),
            Self::Log { node, line } => Some((*node, "err", line)),
            Self::Exit { node, how } => Some((*node, "end", how.as_bytes())),
            Self::Observed(text) => Some((0, HOST, text.as_bytes())),
            Self::Timeout
            | Self::Failed(_)
            | Self::Abandoned(_)
            | Self::Fault { .. }
            | Self::Healed
            | Self::Recovered => None,
        }
    }
}

impl Tape {
    pub fn push(&mut self, at: Time, entry: Entry) {
        self.bytes += size_of::<(Time, Entry)>() + entry.transcribed().map_or(0, |(_, _, text)| text.len());
        match &entry {
            Entry::Failed(why) if self.failure.is_none() => self.failure = Some(why.clone()),
            Entry::Abandoned(_) => self.is_abandoned = true,
            _ => {}
        }
        self.entries.push((at, entry));
    }

    pub fn entries(&self) -> &[(Time, Entry)] {
        &self.entries
    }

    /// The first failure that has ended the run, even one that may not be the program's fault.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// Why the run was abandoned, unless it was interrupted.
    pub fn obstacles(&self) -> impl Iterator<Item = &str> {
        self.entries.iter().filter_map(|(_, entry)| match entry {
            Entry::Abandoned(why) => why.as_deref(),
            _ => None,
        })
    }

    pub fn observations(&self) -> impl Iterator<Item = (Time, &str)> {
        self.entries.iter().filter_map(|(at, entry)| match entry {
            Entry::Observed(text) => Some((*at, text.as_str())),
            _ => None,
        })
    }

    /// The node of each line of the transcript.
    pub fn writers(&self) -> impl Iterator<Item = u32> {
        self.transcribed().map(|(_, (node, ..))| node)
    }

    pub fn hash(&self) -> u64 {
        let mut digest = Digest::default();
        for (at_ns, (node, stream, text)) in self.transcribed() {
            digest.word(at_ns);
            digest.word(node.into());
            digest.bytes(stream.as_bytes());
            digest.bytes(text);
        }
        digest.value()
    }

    pub(crate) fn transcript(&self) -> Vec<u8> {
        let mut transcript = Vec::new();
        for (at_ns, (node, stream, text)) in self.transcribed() {
            let (seconds, nanoseconds) = (at_ns / 1_000_000_000, at_ns % 1_000_000_000);
            let source = if stream == HOST { String::new() } else { format!("n{node} ") };
            transcript.extend(format!("{seconds}.{nanoseconds:09} {source}{stream} ").bytes());
            transcript.extend(text);
            transcript.push(b'\n');
        }
        transcript
    }

    pub fn is_full(&self) -> bool {
        self.bytes > 512 << 20
    }

    fn transcribed(&self) -> impl Iterator<Item = (u64, (u32, &'static str, &[u8]))> {
        self.entries.iter().filter_map(|(at, entry)| Some((at.as_nanos(), entry.transcribed()?)))
    }
}

const HOST: &str = "host";
