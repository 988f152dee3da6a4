//! `ovid trace`: converts traces into web pages, logs for `ShiViz` and tables.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use ovid_agent::text::{self, printable};
use ovid_trace::stats::Stats;
use ovid_trace::{History, Trace, capture, page, shiviz};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum TraceCommand {
    /// Write a web page that shows the run as a space-time diagram; it works offline
    Html {
        #[command(flatten)]
        traces: TraceArgs,
        /// The file to write the page to; - for standard output
        #[arg(short, long, value_name = "FILE")]
        output: PathBuf,
        /// The title of the page [default: the names of the traces]
        #[arg(long, value_name = "TEXT")]
        title: Option<String>,
        /// The shell command that repeats the run in virtual time; each event then offers it with its
        /// --stop-at
        #[arg(long, value_name = "COMMAND")]
        replay_command: Option<String>,
    },
    /// Write a log with vector clocks, for `ShiViz`
    Shiviz {
        #[command(flatten)]
        traces: TraceArgs,
        /// The file to write the log to; - for standard output
        #[arg(short, long, default_value = "-", value_name = "FILE")]
        output: PathBuf,
        /// Write complete vector clocks, for programs that compare them; with many servers the log gets very
        /// long
        #[arg(long)]
        whole_clocks: bool,
    },
    /// Count events, messages, losses and anomalies
    Stats {
        #[command(flatten)]
        traces: TraceArgs,
    },
    /// Turn the raw capture of a lab's run into its trace and its log.txt, if the master could not
    Convert {
        /// The folder with the file run.capture, which is replaced
        folder: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(super) struct TraceArgs {
    /// Trace files in JSON lines, or folders with *.jsonl files; traces of several servers are merged
    #[arg(required = true, value_name = "TRACE")]
    traces: Vec<PathBuf>,
}

pub(super) fn run(command: &TraceCommand) -> anyhow::Result<ExitCode> {
    match command {
        TraceCommand::Html { traces, output, title, replay_command } => {
            let history = traces.history()?;
            let title = title.clone().unwrap_or_else(|| traces.title());
            let command = replay_command.as_deref().unwrap_or_default();
            write(output, |out| page::write_replayable(&history, &title, command, out))?;
        }
        TraceCommand::Shiviz { traces, output, whole_clocks } => {
            let history = traces.history()?;
            write(output, |out| {
                if *whole_clocks {
                    shiviz::write_whole_clocks(&history, out)
                } else {
                    shiviz::write(&history, out)
                }
            })?;
        }
        TraceCommand::Stats { traces } => {
            let stats = Stats::of(&traces.history()?);
            write(Path::new("-"), |out| write!(out, "{stats}"))?;
        }
        TraceCommand::Convert { folder } => {
            let path = folder.join(capture::FILE);
            // A server may have put a link or a pipe there.
            let is_file = path.symlink_metadata().is_ok_and(|it| it.is_file());
            ensure!(is_file, "{} is not a file; name a folder of the master's --trace", path.display());
            capture::convert_with_server_traces(folder)
                .with_context(|| format!("cannot convert {}", path.display()))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

impl TraceArgs {
    fn history(&self) -> anyhow::Result<History> {
        let trace = Trace::read(&self.traces)?;
        for remark in &trace.remarks {
            print_remark(remark);
        }
        Ok(History::of(trace))
    }

    fn title(&self) -> String {
        let names: Vec<_> = self.traces.iter().filter_map(|path| path.file_stem()).collect();
        names.iter().map(|name| name.to_string_lossy()).collect::<Vec<_>>().join(", ")
    }
}

fn print_remark(remark: &str) {
    text::print_note(&format!("ovid: {}", printable(remark, "")));
}

/// Calls `fill` to write to `path`. The path `-` means standard output.
fn write(path: &Path, fill: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> anyhow::Result<()> {
    if path == Path::new("-") {
        let mut out = BufWriter::new(text::stdout());
        return fill(&mut out).and_then(|()| out.flush()).context("standard output");
    }
    let place = || format!("cannot write {}", path.display());
    let mut out = BufWriter::new(File::create(path).with_context(place)?);
    fill(&mut out).and_then(|()| out.flush()).with_context(place)
}
