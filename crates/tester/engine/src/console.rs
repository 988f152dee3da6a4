//! The person who debugs a run: a terminal, and a port on the machine's loopback interface.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ovid_stepper::{DebugPort, inherited_file, inherited_listener, wait_for_input};

/// Its input and output may also be pipes. Its clones share them.
#[derive(Clone, Debug)]
pub struct Console(Arc<Descriptors>);

#[derive(Debug)]
struct Descriptors {
    input: File,
    output: File,
    /// With the tables that a [`DebugPort`] needs.
    listener: Option<(TcpListener, Vec<File>)>,
    sources: Option<PathBuf>,
}

impl Console {
    /// The one that the parent has passed into a sandbox. `OVID_TERMINAL_FD` names one descriptor, or two as
    /// in `3,4`, and `OVID_LISTENER_FD` may name a socket that listens. `OVID_SOURCES` replaces
    /// [`Attach::sources`](crate::Attach). No program inherits any of them.
    ///
    /// The socket may be followed by descriptors of the parent's `/proc/net/tcp` and `tcp6`.
    pub fn inherited() -> Option<Self> {
        let terminal = std::env::var("OVID_TERMINAL_FD").ok()?;
        let (input, output) = terminal.split_once(',').unwrap_or((&terminal, &terminal));
        let listener = std::env::var("OVID_LISTENER_FD").ok().and_then(|list| {
            let mut numbers = list.split(',').filter_map(|it| it.parse().ok());
            Some((inherited_listener(numbers.next()?)?, numbers.filter_map(inherited_file).collect()))
        });
        let sources = std::env::var_os("OVID_SOURCES").map(Into::into);
        let [input, output] = [input, output].map(|it| inherited_file(it.parse().ok()?));
        Some(Self(Arc::new(Descriptors { input: input?, output: output?, listener, sources })))
    }

    /// Standard input and standard error, where there is virtual time.
    pub fn standard() -> Option<Self> {
        Some(Self(Arc::new(Descriptors {
            input: inherited_file(0)?,
            output: inherited_file(2)?,
            listener: None,
            sources: None,
        })))
    }

    /// The input and the output.
    pub fn files(&self) -> (&File, &File) {
        (&self.0.input, &self.0.output)
    }

    pub(crate) fn sources(&self) -> Option<&PathBuf> {
        self.0.sources.as_ref()
    }

    /// Shows a line.
    pub fn say(&self, text: &str) {
        self.show(&format!("{text}\n"));
    }

    /// Control characters are replaced, since the text may come from a program under test.
    pub(crate) fn show(&self, text: &str) {
        let plain = text.replace(|it: char| it.is_control() && !matches!(it, '\n' | '\t'), "\u{fffd}");
        // If the person has gone, the next read finds that out.
        let _ = (&self.0.output).write_all(plain.as_bytes());
    }

    /// The line is empty at the end of the input, and after `cancel` is set.
    pub(crate) fn read_line(&self, cancel: &AtomicBool) -> Vec<u8> {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") && line.len() < LINE_BYTES_MAX {
            let mut byte = [0];
            if cancel.load(Ordering::Relaxed) {
                return Vec::new();
            } else if wait_for_input(&self.0.input, CANCEL_PERIOD) {
                // What follows the line may be meant for another reader.
                match (&self.0.input).read_exact(&mut byte) {
                    Ok(()) => line.extend(byte),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(_) => break,
                }
            }
        }
        line
    }

    /// The inherited listener, or else a new one.
    pub(crate) fn listen(&self, port: u16) -> Result<DebugPort, String> {
        let open = || {
            let (socket, tables) = match &self.0.listener {
                Some((socket, tables)) => {
                    (socket.try_clone()?, tables.iter().map(File::try_clone).collect::<io::Result<_>>()?)
                }
                None => (TcpListener::bind((Ipv4Addr::LOCALHOST, port))?, Vec::new()),
            };
            let console = self.clone();
            DebugPort::new(socket, tables, move |text| console.say(text))
        };
        open().map_err(|error| {
            format!(
                "cannot listen for the debugger on port {port}: {error}. Choose another with --debug-port"
            )
        })
    }
}

const CANCEL_PERIOD: Duration = Duration::from_millis(50);
const LINE_BYTES_MAX: usize = 1 << 15;
