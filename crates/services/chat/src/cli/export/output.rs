//! The destination of an export: standard output, or a temporary file that is renamed once it is complete.

use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use indicatif::{HumanCount, ProgressBar, ProgressDrawTarget, ProgressStyle};
use ovid_agent::{private, text};

use crate::export::{End, Line, Tally};

/// An export in progress. Counts its lines, and shows progress if standard error is a terminal.
pub(super) struct Output {
    out: BufWriter<Box<dyn Write>>,
    target: Target,
    tally: Tally,
    progress: ProgressBar,
}

enum Target {
    /// The standard output, a pipe or a device.
    Stream,
    /// A file, written under a temporary name first.
    File { unfinished: PathBuf, path: PathBuf, force: bool },
}

impl Output {
    /// Opens the output. An existing file is replaced only if `force` is set.
    pub(super) fn open(path: Option<&Path>, force: bool) -> anyhow::Result<Self> {
        let (out, target): (Box<dyn Write>, _) = match path {
            None => (Box::new(text::stdout()), Target::Stream),
            Some(path) => open_file(path, force)?,
        };
        let progress = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(4));
        progress.set_style(ProgressStyle::with_template("{spinner} {msg}").context("a progress bar")?);
        Ok(Self {
            out: BufWriter::with_capacity(BUFFER_BYTES, out),
            target,
            tally: Tally::default(),
            progress,
        })
    }

    /// Writes a line.
    pub(super) fn line(&mut self, line: &Line) -> anyhow::Result<()> {
        self.out.write_all(&self.tally.add(line)).map_err(|error| self.failed(error))?;
        let messages = self.tally.counts.messages;
        if matches!(line, Line::Message(_)) && messages.is_multiple_of(SHOWN_EVERY) {
            self.progress.set_message(format!("{} messages", HumanCount(messages)));
        }
        Ok(())
    }

    /// Writes the last line. If the output is a file, also syncs the file and gives it its final name.
    /// Returns the line counts.
    pub(super) fn finish(mut self) -> anyhow::Result<End> {
        let counts = self.tally.counts;
        self.line(&self.tally.end())?;
        self.out.flush().map_err(|error| self.failed(error))?;
        self.progress.finish_and_clear();
        if let Target::File { unfinished, path, force } = &self.target {
            let name = || -> io::Result<()> {
                File::open(unfinished)?.sync_all()?;
                if !force {
                    // Fail if the file was created in the meantime, because `rename` would overwrite it.
                    File::create_new(path)?;
                }
                fs::rename(unfinished, path)
            };
            name().with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(counts)
    }

    fn failed(&self, error: io::Error) -> anyhow::Error {
        let what = match &self.target {
            Target::Stream => "cannot write the export, so the output is not complete".to_owned(),
            Target::File { path, .. } => format!("cannot write {}, so there is no export", path.display()),
        };
        anyhow::Error::new(error).context(what)
    }
}

impl Drop for Output {
    /// Removes the temporary file, unless it has already been renamed.
    fn drop(&mut self) {
        self.progress.finish_and_clear();
        if let Target::File { unfinished, .. } = &self.target {
            let _ = fs::remove_file(unfinished);
        }
    }
}

fn open_file(path: &Path, force: bool) -> anyhow::Result<(Box<dyn Write>, Target)> {
    let opening = || format!("cannot write {}", path.display());
    // Replace the target of a symbolic link, not the link itself.
    let path = match fs::canonicalize(path) {
        Ok(path) => path,
        Err(error) if error.kind() == ErrorKind::NotFound => path.to_owned(),
        Err(error) => return Err(error).with_context(opening),
    };
    match fs::metadata(&path) {
        Ok(found) if found.is_dir() => bail!("{} is a folder: name a file in it", path.display()),
        Ok(found) if !found.is_file() => {
            let file = File::options().write(true).open(&path).with_context(opening)?;
            return Ok((Box::new(file), Target::Stream));
        }
        Ok(_) => ensure!(force, "{} exists: name another file, or replace it with --force", path.display()),
        Err(_) => {}
    }
    let mut name = path.file_name().with_context(opening)?.to_owned();
    name.push(format!(".{}.unfinished", std::process::id()));
    let unfinished = path.with_file_name(name);
    // Only the owner may read the file, because messages are private.
    let file = private::file().create_new(true).open(&unfinished);
    Ok((Box::new(file.with_context(opening)?), Target::File { unfinished, path, force }))
}

const BUFFER_BYTES: usize = 256 * 1024;
/// The number of messages between progress updates.
const SHOWN_EVERY: u64 = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    fn names(folder: &Path) -> Vec<String> {
        let files = fs::read_dir(folder).expect("a folder");
        files.map(|file| file.expect("a file").file_name().into_string().expect("UTF-8")).collect()
    }

    #[test]
    fn a_file_is_renamed_when_complete_and_overwrites_only_with_force() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("chat.jsonl");
        let output = Output::open(Some(&path), false).expect("opened");
        assert!(!path.exists());
        drop(output);
        assert_eq!(names(folder.path()), [""; 0], "an unfinished one is removed");
        Output::open(Some(&path), false).expect("opened").finish().expect("written");
        let written = fs::read_to_string(&path).expect("the file exists");
        let sum = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        let end = format!(r#"{{"type":"end","users":0,"conversations":0,"messages":0,"sha256":"{sum}"}}"#);
        assert_eq!(written, end + "\n");
        assert!(Output::open(Some(&path), false).is_err());
        Output::open(Some(&path), true).expect("opened").finish().expect("replaced");
        fs::remove_file(&path).expect("removed");
        let late = Output::open(Some(&path), false).expect("the file does not exist yet");
        fs::write(&path, "from somebody else").expect("written");
        let error = format!("{:#}", late.finish().expect_err("the file exists by now"));
        assert!(error.contains("exists"), "{error}");
        assert_eq!(fs::read_to_string(&path).expect("the file exists"), "from somebody else");
        assert_eq!(names(folder.path()), ["chat.jsonl"]);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_full_disk_is_an_error() {
        let output = Output::open(Some(Path::new("/dev/full")), false).expect("opened");
        let error = format!("{:#}", output.finish().expect_err("there is no room"));
        assert!(error.contains("not complete") && error.contains("space"), "{error}");
    }
}
