//! `ovid log`: inspects a server's on-disk logs without modifying them. Besides its entries, a log stores
//! *rows*: the key-value pairs of the service's snapshot.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use ovid_store::{Inspection, SegmentView, SlotView};

use super::grid::show;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum LogCommand {
    /// Show the contents of a log: segments, terms, the saved state, snapshot rows and any damage
    Inspect(InspectArgs),
    /// Check a log for damage; the exit status is 1 if there is any
    Verify(VerifyArgs),
}

#[derive(Debug, Args)]
pub struct InspectArgs {
    /// The folder of the log: NAME.store or NAME.local in the data folder of a box
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// The folder of the log: NAME.store or NAME.local in the data folder of a box
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

pub fn run(command: &LogCommand) -> anyhow::Result<ExitCode> {
    match command {
        LogCommand::Inspect(InspectArgs { folder, json }) => {
            let seen = inspect(folder)?;
            if *json {
                show(&[serde_json::to_string(&seen).context("cannot write JSON")?])?;
            } else {
                show(&describe(&seen))?;
            }
            // Without segments, the folder holds no log to inspect.
            Ok(ExitCode::from(u8::from(seen.segments.is_empty() && seen.is_damaged())))
        }
        LogCommand::Verify(VerifyArgs { folder }) => {
            let seen = inspect(folder)?;
            show(&report_damage(&seen))?;
            Ok(ExitCode::from(u8::from(seen.is_damaged())))
        }
    }
}

fn inspect(folder: &Path) -> anyhow::Result<Inspection> {
    if folder.is_file() {
        bail!("{} is a file: expected the folder of a log, as NAME.store or NAME.local", folder.display());
    }
    Inspection::of(folder).with_context(|| format!("cannot read the log in {}", folder.display()))
}

fn describe(seen: &Inspection) -> Vec<String> {
    let mut lines = Vec::new();
    lines.push(match (seen.first, seen.last) {
        (first, last) if first > last => format!("no entries; the next is {first}"),
        (first, last) => format!("entries {first} to {last}"),
    });
    if seen.in_use {
        lines.push(IN_USE.to_owned());
    }
    for run in &seen.terms {
        lines.push(format!("term {} from entry {}", run.term, run.from));
    }
    lines.extend(seen.segments.iter().map(describe_segment));
    let [even, odd] = seen.state.slots.map(name_of);
    let state = &seen.state;
    lines.push(format!(
        "saved state: {} bytes, version {}; slot 0 {even}, slot 1 {odd}",
        state.bytes, state.version
    ));
    match &seen.rows {
        Some(rows) => lines.push(format!(
            "rows: {} with {} bytes, up to entry {} of term {}",
            rows.count, rows.bytes, rows.applied, rows.term
        )),
        None if seen.in_use => lines.push("rows: not read while a server uses them".to_owned()),
        None => lines.push("rows: none".to_owned()),
    }
    if seen.installs > 0 {
        lines.push(format!("snapshots installed from other servers: {}", seen.installs));
    }
    lines.extend(describe_end(seen));
    lines.extend(seen.faults.iter().map(|fault| format!("wrong: {fault}")));
    lines
}

fn describe_segment(segment: &SegmentView) -> String {
    let SegmentView { file, used_bytes, allocated_bytes, .. } = segment;
    let entries = match (segment.first, segment.last) {
        (Some(first), Some(last)) => format!("entries {first} to {last}"),
        _ => "no entries".to_owned(),
    };
    format!("segment {file}: {entries}, {used_bytes} of {allocated_bytes} bytes used")
}

fn describe_end(seen: &Inspection) -> Option<String> {
    (seen.torn_bytes > 0).then(|| {
        format!("{} bytes of an incomplete write at the end, which the next start removes", seen.torn_bytes)
    })
}

fn name_of(slot: SlotView) -> &'static str {
    match slot {
        SlotView::Same => "current",
        SlotView::Older => "previous",
        SlotView::Newer => "newer",
        SlotView::Unreadable => "unreadable",
    }
}

/// Describes the damage, its consequences and how to repair it.
fn report_damage(seen: &Inspection) -> Vec<String> {
    let mut lines: Vec<String> = seen.faults.iter().map(|fault| format!("wrong: {fault}")).collect();
    lines.extend(describe_end(seen));
    if seen.in_use {
        lines.push(IN_USE.to_owned());
    }
    for (first, last) in &seen.damaged {
        lines.push(format!("lost: entries {first} to {last}"));
    }
    let is_local = is_local_log(seen);
    if !seen.damaged.is_empty() || seen.suspect {
        let means = if is_local { LOST_LOCAL } else { LOST_REPLICATED };
        lines.push(format!("damaged: {means}"));
    }
    if seen.state_is_unsure() {
        lines.push(
            "damaged: a copy of the saved state; the next start repairs it from the other copies, unless \
             the log is damaged too"
                .to_owned(),
        );
    }
    if seen.rows_are_unsure() {
        let instead = if is_local { ROWS_LOCAL } else { ROWS_REPLICATED };
        lines.push(format!("damaged: the rows; {instead}"));
    }
    if !seen.is_damaged() {
        let (first, last) = (seen.first, seen.last);
        lines.push(match last.checked_sub(first) {
            Some(_) if seen.faults.is_empty() => format!("ok: entries {first} to {last}"),
            Some(_) => format!("ok: entries {first} to {last}; the faults above have been repaired"),
            None => format!("ok: no entries; the next is {first}"),
        });
    }
    lines
}

/// Whether this is one agent's local (unreplicated) log. Such a log has no elections, so its term is always
/// 0.
fn is_local_log(seen: &Inspection) -> bool {
    let terms = seen.terms.iter().map(|run| run.term).chain(seen.rows.map(|rows| rows.term));
    terms.max() == Some(0)
}

const LOST_REPLICATED: &str = "a server with this log neither votes nor leads until it has recovered any \
    lost entries from the other members; start it, and check `log status` there";
const LOST_LOCAL: &str = "no other server has this log, so its agent serves nothing until you restore the \
    folder from a backup, or accept the loss by deleting the file `lost` that its next start writes";
const ROWS_REPLICATED: &str =
    "at its next start, the server rebuilds them from the log or fetches them from the other members";
const ROWS_LOCAL: &str = "if the log still starts with entry 1, the next start rebuilds them; otherwise stop \
    the server and restore the folder from a backup";
const IN_USE: &str = "in use by a server: the last write may be incomplete, and the rows are not read";
