//! Compiles a suite once, outside virtual time.
//!
//! `go test` and `cargo test` run as the user wrote them, but start a recorder in place of each test binary.
//! The tools thus keep their job of reading flags and choosing packages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use ovid_agent::text::{print_note, printable};
use ovid_shell::{self as shell, Command, Word, excerpt, quotation, quoted};
use serde_json::json;

use crate::part::{Part, Source};
use crate::runner::{self, Runner};
use crate::{FOLDER, Suite};

/// How a tool would have started a test binary.
struct Start {
    /// Relative to the folder of the file.
    folder: PathBuf,
    /// A Go package's folder, or the name of a Cargo target.
    name: String,
    arguments: Vec<String>,
    binary: PathBuf,
}

/// The quoted output of a compiler.
#[derive(Debug)]
pub struct BuildFailure(String);

impl std::fmt::Display for BuildFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the build has failed, so nothing was tested:{}", self.0)
    }
}

/// Runs `script` on this machine, in place of `command`.
pub(super) fn run(command: &Command, script: &str, base: &Path) -> anyhow::Result<()> {
    print_note(&format!("building: {}", printable(command.text.trim(), "\n")));
    let mut shell = std::process::Command::new("/bin/sh");
    shell.arg("-ec").arg(format!("exec 2>&1\n{script}")).current_dir(base).envs(&command.env);
    let output = shell.stdin(Stdio::null()).output().context("cannot start the build")?;
    let text = quotation(&printable(&excerpt(&String::from_utf8_lossy(&output.stdout)), "\n\t"));
    ensure!(output.status.success(), BuildFailure(text));
    Ok(())
}

/// One part for each test binary. `None` unless the command only calls a compiler, perhaps after `cd`.
pub(super) fn parts(
    suite: &Suite,
    command: &Command,
    base: &Path,
    scratch: &Path,
) -> anyhow::Result<Option<Vec<Part>>> {
    let mut commands = runner::find(&command.text, base);
    let Some((Some(runner @ (Runner::Go | Runner::Cargo)), words)) = commands.pop() else { return Ok(None) };
    if suite.is_implied
        || command.service.is_some()
        || commands.iter().any(|(_, words)| words[0].text != "cd")
    {
        return Ok(None);
    }
    let records = scratch.canonicalize()?.join("binaries");
    fs::create_dir(&records)?;
    let recorder = records.with_file_name("record");
    fs::write(&recorder, RECORDER)?;
    let program = shell::program(&words);
    let subcommand =
        program.iter().find(|word| word.text == "test").context("cannot find the word `test`")?;
    let mut script = command.text.clone();
    script.insert_str(subcommand.span.end, &recording_flags(runner, program, &recorder)?);
    run(command, &script, base)?;

    let read = |entry: std::io::Result<fs::DirEntry>| Start::read(&entry?.path(), runner, base);
    let mut starts = fs::read_dir(&records)?.map(read).collect::<anyhow::Result<Vec<_>>>()?;
    // Go records its packages in parallel, and Cargo may have a library and a program of one name.
    starts.sort_by_key(|start| (start.folder.clone(), start.name.clone(), start.binary.clone()));
    let has_several = starts.iter().any(|start| start.name != starts[0].name);
    let wrappers = &command.text[words[0].span.start..program[0].span.start];
    let part = |start: &Start| start.part(runner, command, wrappers, has_several, &suite.chosen);
    Ok(Some(starts.iter().filter_map(part).collect()))
}

fn recording_flags(runner: Runner, words: &[Word], recorder: &Path) -> anyhow::Result<String> {
    let own = || words.iter().map(|word| word.text.as_str()).take_while(|&it| it != "--");
    let has = |flags: &[&str]| own().any(|word| flags.contains(&word.split('=').next().unwrap_or(word)));
    ensure!(!has(&["-exec", "--doc"]), "a suite with -exec or --doc cannot be compiled in advance");
    let recorder = recorder.to_string_lossy();
    if runner == Runner::Go {
        return Ok(format!(" -count=1 -exec {}", quoted(&format!("/bin/sh \"{recorder}\""))));
    }
    let setting = format!("target.'cfg(all())'.runner={}", json!(["/bin/sh", recorder]));
    if has(&TARGETS) {
        return Ok(format!(" --config {}", quoted(&setting)));
    }
    print_note("Documentation tests are left out, because rustdoc compiles them as it runs them.");
    Ok(format!(" --tests --config {}", quoted(&setting)))
}

impl Start {
    fn read(record: &Path, runner: Runner, base: &Path) -> anyhow::Result<Self> {
        let text = fs::read_to_string(record.join("start")).context("cannot read the record of a build")?;
        let mut words = text.split_terminator('\0');
        let (folder, file) = words.next().zip(words.next()).context("the record of a build is incomplete")?;
        let inside = Path::new(folder).strip_prefix(base).with_context(|| {
            format!("the tests in {folder} are outside {}; start from a folder above both", base.display())
        })?;
        let name = match runner {
            Runner::Go => inside.to_string_lossy().into_owned(),
            _ => file.rsplit_once('-').map_or(file, |(target, _hash)| target).to_owned(),
        };
        let is_kept = |word: &&str| !DROPPED.contains(&word.split('=').next().unwrap_or(word));
        let arguments = words.filter(is_kept).map(quoted).collect();
        Ok(Self { folder: Path::new(".").join(inside), name, arguments, binary: record.join(file) })
    }

    /// `None` if it has none of the `chosen` tests.
    fn part(
        &self,
        runner: Runner,
        original: &Command,
        wrappers: &str,
        has_several: bool,
        chosen: &[String],
    ) -> Option<Part> {
        let separator = if runner == Runner::Go { "." } else { "::" };
        let is_named = has_several && !self.name.is_empty();
        let prefix = if is_named { format!("{}{separator}", self.name) } else { String::new() };
        let own = chosen.iter().filter_map(|name| name.strip_prefix(&prefix)).filter(|it| !it.contains('.'));
        let own: Vec<_> = own.map(str::to_owned).collect();
        if own.is_empty() && !chosen.is_empty() {
            return None;
        }
        let mut command = original.clone();
        let mut arguments = self.arguments.clone();
        let mut variables = "";
        if runner == Runner::Go {
            arguments.insert(0, "-test.v".to_owned());
            arguments.push(runner::go_filter(&own));
        } else {
            runner::use_one_thread(&mut command);
            variables = "CARGO_MANIFEST_DIR=$PWD ";
            if !own.is_empty() && !arguments.iter().any(|it| it == "--exact") {
                arguments.push("--exact".to_owned());
            }
            arguments.extend(own.iter().map(|name| quoted(name)));
        }
        let folder = quoted(&self.folder.to_string_lossy());
        let program = quoted(&format!("/tmp/{FOLDER}/{}", self.binary.file_name()?.display()));
        command.text = format!("cd {folder} && {variables}{wrappers}{program} {}", arguments.join(" "));
        let source = Source::Runners(vec![if runner == Runner::Go { Runner::GoBinary } else { runner }]);
        Some(Part { command, prefix, binary: Some(self.binary.clone()), ..Part::new(original, source) })
    }
}

/// Keeps a binary, its working directory and its arguments.
const RECORDER: &str = r#"set -e
name=${1##*/}
record=$(mktemp -d "${0%/*}/binaries/$name.XXXXXX")
cp "$1" "$record/"
shift
printf '%s\0' "$(pwd -P)" "$name" "$@" >"$record/start"
"#;
const TARGETS: [&str; 10] = [
    "--lib",
    "--bin",
    "--bins",
    "--test",
    "--tests",
    "--example",
    "--examples",
    "--bench",
    "--benches",
    "--all-targets",
];
/// These flags change the format of the output, or name files that exist only during the build.
const DROPPED: [&str; 7] = [
    "-q",
    "--quiet",
    "-test.v",
    "-test.testlogfile",
    "-test.gocoverdir",
    "-test.coverprofile",
    "-test.outputdir",
];
