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

use crate::part::{Part, Silence, Source};
use crate::runner::{self, Format, Runner};
use crate::{FOLDER, Suite, go, libtest};

/// How a tool would have started a test binary.
struct Start {
    /// Relative to the folder of the file.
    folder: PathBuf,
    /// A Go package's folder, or the name of a Cargo target.
    name: String,
    arguments: Vec<String>,
    /// Our copy, and the original.
    binary: PathBuf,
    original: PathBuf,
    /// The variables that Cargo has set.
    variables: Vec<(String, String)>,
}

/// What the binaries of a command share.
struct Compiled<'a> {
    suite: &'a Suite,
    command: &'a Command,
    runner: Runner,
    /// The variables and programs in front of the tool.
    wrappers: &'a str,
    /// Whether the names of the tests need those of their binaries.
    has_several: bool,
    base: &'a Path,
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

/// Compiles for a bare `cargo nextest run`, so that each seed finds its binaries up to date.
pub(super) fn build_for_nextest(suite: &Suite, command: &Command, base: &Path) -> anyhow::Result<()> {
    if let [(Some(Runner::Nextest), words)] = &runner::find(&command.text, base)[..]
        && suite.is_bare
    {
        let end = words.iter().take_while(|word| word.text != "--").last().map_or(0, |word| word.span.end);
        // `--no-run` conflicts with many flags. With `true` in place of each binary, nextest finds no tests.
        let setting = quoted("target.'cfg(all())'.runner='true'");
        let (own, rest) = command.text.split_at(end);
        run(command, &format!("{own} --config {setting}{rest} || [ $? = {NEXTEST_NO_TESTS} ]"), base)?;
    }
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
    let built = run(command, &script, base);

    let read = |entry: std::io::Result<fs::DirEntry>| Start::read(&entry?.path(), runner, base);
    let mut starts = fs::read_dir(&records)?.map(read).collect::<anyhow::Result<Vec<_>>>()?;
    // Go records its packages in parallel, and Cargo may have a library and a program of one name.
    starts.sort_by_key(|start| (start.folder.clone(), start.name.clone(), start.binary.clone()));
    let is_named = |start: &Start| suite.chosen.iter().any(|it| it.starts_with(&format!("{}.", start.name)));
    let has_several = starts.iter().any(|it| it.name != starts[0].name || built.is_err() && is_named(it));
    let wrappers = &command.text[words[0].span.start..program[0].span.start];
    let compiled = Compiled { suite, command, runner, wrappers, has_several, base };
    let parts = starts.iter().map(|start| compiled.part(start)).collect::<anyhow::Result<Vec<_>>>()?;
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    // Go runs the packages that compile, so their tests keep their points.
    let may_go_on = suite.is_graded && runner == Runner::Go && !suite.chosen.is_empty() && !parts.is_empty();
    built.or_else(|error| if may_go_on { Ok(()) } else { Err(error) })?;
    Ok(Some(parts))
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
        let (folder, path) = words.next().zip(words.next()).context("the record of a build is incomplete")?;
        let file = path.rsplit('/').next().unwrap_or(path);
        let inside = Path::new(folder).strip_prefix(base).with_context(|| {
            format!("the tests in {folder} are outside {}; start from a folder above both", base.display())
        })?;
        let name = match runner {
            Runner::Go => inside.to_string_lossy().into_owned(),
            _ => file.rsplit_once('-').map_or(file, |(target, _hash)| target).to_owned(),
        };
        let is_kept = |word: &&str| !DROPPED.contains(&word.split('=').next().unwrap_or(word));
        let arguments = words.filter(is_kept).map(quoted).collect();
        let variables = if runner == Runner::Cargo { cargos_variables(record)? } else { Vec::new() };
        let (binary, original) = (record.join(file), Path::new(folder).join(path));
        Ok(Self { folder: Path::new(".").join(inside), name, arguments, binary, original, variables })
    }
}

/// The recorded variables, without those that are only inherited.
fn cargos_variables(record: &Path) -> anyhow::Result<Vec<(String, String)>> {
    let bytes = fs::read(record.join("variables")).context("cannot read the record of a build")?;
    let is_new = |&(name, value): &(&str, &str)| {
        let is_of_package =
            name == "CARGO" || name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
        is_of_package
            || !HOST_VARIABLES.contains(&name) && std::env::var_os(name).is_none_or(|it| it != value)
    };
    let entries =
        bytes.split(|&byte| byte == 0).filter_map(|entry| str::from_utf8(entry).ok()?.split_once('='));
    let mut variables: Vec<_> =
        entries.filter(is_new).map(|(name, value)| (name.into(), value.into())).collect();
    variables.sort();
    Ok(variables)
}

impl Compiled<'_> {
    /// `None` if the binary has none of the chosen tests.
    fn part(&self, start: &Start) -> anyhow::Result<Option<Part>> {
        let (suite, is_go) = (self.suite, self.runner == Runner::Go);
        let mut part = Part::new(self.command, Source::Runners);
        if self.has_several && !start.name.is_empty() {
            part.prefix = format!("{}{}", start.name, if is_go { "." } else { "::" });
        }
        let own = suite.chosen.iter().filter_map(|name| name.strip_prefix(&part.prefix));
        let mut own: Vec<_> = own.filter(|it| !it.contains('.')).map(str::to_owned).collect();
        let bytes = fs::read(&start.binary).context("cannot read a test binary")?;
        let is_one_test = !is_go && !suite.is_graded && !libtest::is_in(&bytes);
        if is_one_test && suite.chosen.contains(&start.name) {
            own.clear();
        } else if own.is_empty() && !suite.chosen.is_empty() {
            return Ok(None);
        }
        let file = start.binary.file_name().context("a test binary has no name")?;
        let copy = quoted(&format!("/tmp/{FOLDER}/{}", file.display()));
        let mut arguments = start.arguments.clone();
        let line = if is_go {
            let has_marks = go::has_marks(&bytes);
            arguments.insert(0, go::verbose_flag(has_marks).to_owned());
            let words = shell::commands(&arguments.join(" ")).pop().unwrap_or_default();
            arguments.push(if suite.only_lists {
                runner::go_list_flag(&words)
            } else {
                runner::go_filter(&own)
            });
            part.go_plan =
                crate::go_plan::tests(&self.base.join(&start.folder), &bytes, &arguments.join(" "));
            if !suite.is_graded && go::has_test_main(&self.base.join(&start.folder)) {
                part.silence = Silence::Skip;
            }
            let format = if suite.only_lists { Format::GoList } else { Format::GoBinary };
            (part.binary, part.formats) = (Some(start.binary.clone()), vec![format]);
            format!("{}{copy} {}", self.wrappers, arguments.join(" "))
        } else {
            if !own.is_empty() && !arguments.iter().any(|it| it == "--exact") {
                arguments.push("--exact".to_owned());
            }
            arguments.extend(own.iter().map(|name| quoted(name)));
            if is_one_test {
                part.silence = Silence::Status(start.name.clone());
            }
            self.cargo_line(start, &mut part, copy, &arguments.join(" "))
        };
        part.command.text = format!("cd {} && {line}", quoted(&start.folder.to_string_lossy()));
        Ok(Some(part))
    }

    /// Starts a binary as Cargo would, and completes its part.
    fn cargo_line(&self, start: &Start, part: &mut Part, copy: String, arguments: &str) -> String {
        part.formats = vec![Format::Libtest];
        let mut steps = Vec::new();
        for (name, value) in start.variables.iter().filter(|(name, _)| !self.command.env.contains_key(name)) {
            let is_name = name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
            match self.on_host(name, value).filter(|_| is_name) {
                Some(word) => steps.push(format!("export {name}={word}")),
                None => _ = part.command.env.insert(name.clone(), value.clone()),
            }
        }
        // A test may look for programs beside its own binary.
        let in_place = self.on_host("", &start.original.to_string_lossy()).filter(|_| self.suite.is_bare);
        part.binary = in_place.is_none().then(|| start.binary.clone());
        let call = format!("{}{} {arguments}", self.wrappers, in_place.unwrap_or(copy));
        if self.suite.only_lists {
            part.formats = vec![Format::LibtestList];
            if !arguments.contains("-ignored") {
                steps.push(format!("{call} --list --ignored >/tmp/{FOLDER}/{}", libtest::LIST));
            }
            steps.push(format!("{call} --list"));
            return steps.join(" && ");
        } else if !self.suite.is_bare {
            runner::use_one_thread(&mut part.command);
        } else if matches!(part.silence, Silence::Doubt) {
            steps.push(format!("{call} --list >/tmp/{FOLDER}/{}", libtest::LIST));
        }
        steps.push(call);
        steps.join(" && ")
    }

    /// A value as a word for the host's shell after its `cd`, if it names the suite's folder, which may have
    /// another path there. An inherited end of the value is left to that shell, since reports quote the line.
    fn on_host(&self, name: &str, value: &str) -> Option<String> {
        let inherited = std::env::var(name).ok().filter(|it| !it.is_empty());
        let own = inherited.and_then(|it| value.strip_suffix(&format!(":{it}")));
        let item = |item: &str| match Path::new(item).strip_prefix(self.base) {
            Ok(inside) if inside.as_os_str().is_empty() => "\"$OLDPWD\"".to_owned(),
            Ok(inside) => format!("\"$OLDPWD\"/{}", quoted(&inside.to_string_lossy())),
            Err(_) => quoted(item),
        };
        let items = || own.unwrap_or(value).split(':');
        let rest = own.map(|_| format!("\"${{{name}:+:${name}}}\"")).unwrap_or_default();
        let is_inside = items().any(|it| Path::new(it).starts_with(self.base));
        is_inside.then(|| items().map(item).collect::<Vec<_>>().join(":") + &rest)
    }
}

/// Keeps a binary, its working directory, its arguments and its variables.
const RECORDER: &str = r#"set -e
name=${1##*/}
record=$(mktemp -d "${0%/*}/binaries/$name.XXXXXX")
cp "$1" "$record/"
printf '%s\0' "$(pwd -P)" "$@" >"$record/start"
cat /proc/$$/environ >"$record/variables"
"#;
/// A host sets these itself.
const HOST_VARIABLES: [&str; 5] = ["PATH", "PWD", "OLDPWD", "SHLVL", "_"];
const NEXTEST_NO_TESTS: i32 = 4;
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
