//! Writes the page of the nearest run that passes, and one that shows it beside the failure.

use std::fs::File;
use std::io::BufWriter;
use std::path::Path;

use anyhow::Context as _;
use ovid_trace::redaction::Redaction;
use ovid_trace::{History, Trace, capture, page};

use super::scene;
use crate::file::System;
use crate::run::Recording;

/// Returns a line for the report. `failure` is the page of the failure.
pub(super) fn write(
    system: &System,
    recording: &Recording,
    failure: &Path,
    redaction: &Redaction,
) -> anyhow::Result<Option<String>> {
    let Some((cause, passing)) =
        recording.explanation.as_ref().and_then(|it| Some((&it.cause, it.passing.as_ref()?)))
    else {
        return Ok(None);
    };
    capture::convert_application(&passing.folder, redaction)
        .context("cannot convert the record of the passing run")?;
    let mut events = Trace::read(&[passing.folder.join("run.jsonl")])?.events;
    if let Some(note) = scene::note_on(system, cause, "this moment of the other run decides its failure") {
        events.insert(events.partition_point(|event| event.at_ns <= note.at_ns), note);
    }
    for event in &mut events {
        redaction.event(event);
    }
    let (history, both) = (History::of(Trace::new(events)), failure.with_file_name("comparison.html"));
    let name = failure.file_name().unwrap_or_default().to_string_lossy();
    File::create(failure.with_file_name(PASSING))
        .and_then(|file| page::write(&history, "the nearest run that passes", BufWriter::new(file)))
        .and_then(|()| page::comparison::write([&name, PASSING], File::create(&both)?))
        .with_context(|| format!("cannot write {}", both.display()))?;
    Ok(Some(format!("Beside the run that passes: {}", both.display())))
}

const PASSING: &str = "passing.html";
