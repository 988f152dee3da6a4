//! Stores the transcript of a run, and compares it with that of another run.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use ovid_trace::redaction::Redaction;

use super::Recording;

impl<E, F> Recording<E, F> {
    /// Writes a header line followed by the transcript. If the run is complete, the header holds the command.
    pub fn write_transcript(&self, folder: &Path, command: &str) -> anyhow::Result<()> {
        let header = header(if self.is_complete { command } else { "This run is incomplete." });
        let text = [header.as_bytes(), &self.tape.transcript()].concat();
        fs::write(folder.join(TRANSCRIPT), text).with_context(|| format!("cannot write {TRANSCRIPT}"))
    }

    /// Describes the first line that differs from another run's transcript, apart from its credentials.
    pub fn difference_from(&self, other: &[u8], redaction: &Redaction) -> Option<String> {
        let own = self.tape.transcript();
        let (own, other) = (redaction.bytes(&own), &*redaction.bytes(other));
        let common = own.iter().zip(other).take_while(|(own, other)| own == other).count();
        if common == own.len() && common == other.len() {
            return None;
        }
        let start = memchr::memrchr(b'\n', &own[..common]).map_or(0, |newline| newline + 1);
        // In a long line, show the part around the difference.
        let from = start.max(common.saturating_sub(LINE_BYTES_SHOWN / 2));
        let excerpt = |text: &[u8]| {
            let rest = text[from..].split(|&byte| byte == b'\n').next().unwrap_or_default();
            let rest = String::from_utf8_lossy(&rest[..rest.len().min(LINE_BYTES_SHOWN)]);
            let cut = if from > start { "…" } else { "" };
            if from == text.len() { "(no more lines)".to_owned() } else { format!("{cut}{rest}") }
        };
        let number = memchr::memchr_iter(b'\n', &own[..start]).count() + 2;
        Some(format!(
            "The first difference is in line {number} of {TRANSCRIPT}:\n  this run:  {}\n  the other: {}",
            excerpt(&own),
            excerpt(other)
        ))
    }
}

/// Says whether a second run has repeated the first, and gives the command that does so.
pub fn repeatability<E, F>(
    recording: &Recording<E, F>,
    repeated: Option<&Recording<E, F>>,
    command: &str,
    redaction: &Redaction,
) -> Vec<String> {
    let Some(repeated) = repeated.filter(|repeated| repeated.is_complete) else {
        let doubt = "The second run did not finish, so it is not known whether this command repeats the run:";
        return vec![doubt.to_owned(), format!("  {command}")];
    };
    let difference = (recording.hash != repeated.hash).then(|| {
        let line = recording.difference_from(&repeated.tape.transcript(), redaction);
        line.unwrap_or_else(|| "Only a credential differs.".to_owned())
    });
    match difference {
        None => vec![
            format!(
                "A second run gave the same transcript, with hash {:016x}. To repeat it:",
                recording.hash
            ),
            format!("  {command}"),
        ],
        Some(difference) => vec![
            format!("NOT REPEATABLE: a second run with the same seed differs. {difference}"),
            recording.leaks().next().map_or_else(
                || {
                    "The program depends on something that virtual time does not control, such as a file \
                     outside its working directory."
                        .to_owned()
                },
                |leak| format!("The likely cause: {leak}"),
            ),
        ],
    }
}

/// Searches the siblings of `folder` for the latest run of the same command, and returns its folder and
/// transcript.
pub fn earlier_transcript(folder: &Path, command: &str, redaction: &Redaction) -> Option<(PathBuf, Vec<u8>)> {
    let mut folders: Vec<PathBuf> =
        fs::read_dir(folder.parent()?).ok()?.flatten().map(|it| it.path()).collect();
    folders.sort();
    let header = redaction.text(&header(command)).into_owned();
    folders.into_iter().rev().find_map(|folder| {
        let (path, mut first_line) = (folder.join(TRANSCRIPT), String::new());
        BufReader::new(File::open(&path).ok()?).read_line(&mut first_line).ok()?;
        let text = (first_line == header).then(|| fs::read(path).ok())??;
        Some((folder, text.get(header.len()..)?.to_vec()))
    })
}

fn header(text: &str) -> String {
    format!("# {}\n", text.replace('\n', " "))
}

const TRANSCRIPT: &str = "transcript.txt";
const LINE_BYTES_SHOWN: usize = 400;
