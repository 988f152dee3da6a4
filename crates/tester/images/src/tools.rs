//! Calls the user's Docker, Podman or Compose, outside virtual time.

use std::fs::File;
use std::io::{self, Write as _};
use std::process::{Command, Stdio};

use anyhow::{bail, ensure};

/// The standard output and the standard error of a command that succeeds.
pub(crate) fn output(words: &[&str]) -> anyhow::Result<(String, String)> {
    output_for(words, "")
}

/// The same with a short input, which must fit in a pipe.
pub(crate) fn output_for(words: &[&str], input: &str) -> anyhow::Result<(String, String)> {
    let (reader, mut writer) = io::pipe()?;
    writer.write_all(input.as_bytes())?;
    drop(writer);
    run(words, reader.into(), Stdio::piped())
}

pub(crate) fn write_output(words: &[&str], file: &File) -> anyhow::Result<()> {
    run(words, Stdio::null(), file.try_clone()?.into()).map(drop)
}

fn run(words: &[&str], input: Stdio, out: Stdio) -> anyhow::Result<(String, String)> {
    let start = || Command::new(words[0]).args(&words[1..]).stdin(input).stdout(out).output();
    // The thread of an engine must have no other children.
    ovid_engine::allow_children();
    let output = match std::thread::scope(|scope| scope.spawn(start).join().expect("it does not panic")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => bail!("it is not installed"),
        output => output?,
    };
    let [out, errors] = [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    ensure!(output.status.success(), "{} ({})", errors.trim(), output.status);
    Ok((out, errors))
}
