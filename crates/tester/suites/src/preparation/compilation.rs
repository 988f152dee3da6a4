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

use super::doctests::{self, Doctests};
use crate::output::Output;
use crate::part::{Part, Silence, Source};
use crate::runner::{self, Format, Runner};
use crate::slots::{self, Slot};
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

impl BuildFailure {
    fn quoting(output: &str) -> Self {
        Self(quotation(&printable(&excerpt(output), "\n\t")))
    }
}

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
    ensure!(output.status.success(), BuildFailure::quoting(&String::from_utf8_lossy(&output.stdout)));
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

/// One part for each test binary. `None` unless the command only calls a compiler, perhaps after `cd`, and
/// all that it would run can be recorded.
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
    let has_doctests = runner == Runner::Cargo && wants_doctests(suite, program)?;
    let (mut script, threads) = if has_doctests {
        doctests::serialised(&command.text, program)
    } else {
        (command.text.clone(), None)
    };
    script.insert_str(subcommand.span.end, &recording_flags(runner, program, &recorder, has_doctests)?);
    let mut doctests = Doctests::default();
    let built = if has_doctests {
        let log = records.with_file_name("build.log");
        let built = run(command, &format!("exec >>{} 2>&1\n{script}", quoted(&log.to_string_lossy())), base);
        let log = Output::of_file(log);
        let Some(found) = doctests::read(&log) else { return Ok(not_recorded()) };
        ensure!(built.is_ok() || found.explain_status, BuildFailure::quoting(&log.excerpt()?));
        log.check()?;
        doctests = found;
        Ok(())
    } else {
        run(command, &script, base)
    };

    let read = |entry: std::io::Result<fs::DirEntry>| Start::read(&entry?.path(), runner, base);
    let starts = fs::read_dir(&records)?.map(read).collect::<anyhow::Result<Vec<_>>>()?;
    let (of_rustdoc, mut starts): (Vec<_>, Vec<_>) =
        starts.into_iter().partition(|it| has_doctests && it.binary.ends_with(doctests::BINARY));
    for start in starts.iter_mut().filter(|_| has_doctests) {
        start.arguments.retain(|it| *it != quoted(doctests::SERIAL));
        start.arguments.extend(threads.clone());
    }
    // Go records its packages in parallel, and Cargo may have a library and a program of one name.
    starts.sort_by_key(|start| (start.folder.clone(), start.name.clone(), start.binary.clone()));
    let is_named = |start: &Start| suite.chosen.iter().any(|it| it.starts_with(&format!("{}.", start.name)));
    let has_several = starts.iter().any(|it| it.name != starts[0].name || built.is_err() && is_named(it));
    let wrappers = &command.text[words[0].span.start..program[0].span.start];
    let compiled = Compiled { suite, command, runner, wrappers, has_several, base };
    let parts = starts.iter().map(|start| compiled.part(start)).collect::<anyhow::Result<Vec<_>>>()?;
    let mut parts: Vec<_> = parts.into_iter().flatten().collect();
    let Some(more) = compiled.doctest_parts(of_rustdoc, doctests)? else { return Ok(not_recorded()) };
    parts.extend(more);
    // Go runs the packages that compile, so their tests keep their points.
    let may_go_on = suite.is_graded && runner == Runner::Go && !suite.chosen.is_empty() && !parts.is_empty();
    built.or_else(|error| if may_go_on { Ok(()) } else { Err(error) })?;
    Ok(Some(parts))
}

fn not_recorded() -> Option<Vec<Part>> {
    print_note("Some tests cannot be compiled in advance, so each seed runs the whole command.");
    None
}

/// Whether the tool itself, and not a test binary, gets one of these flags.
fn has_flag(words: &[Word], flags: &[&str]) -> bool {
    let mut own = words.iter().map(|word| word.text.as_str()).take_while(|&it| it != "--");
    own.any(|word| flags.contains(&word.split('=').next().unwrap_or(word)))
}

/// A grade leaves them out, since they are in the upload's own sources and are named after their lines.
fn wants_doctests(suite: &Suite, words: &[Word]) -> anyhow::Result<bool> {
    let has_only_doctests = has_flag(words, &["--doc"]);
    ensure!(
        !suite.is_graded || !has_only_doctests,
        "documentation tests cannot be graded, because an upload brings its own; move them to tests/"
    );
    let is_chosen = suite.chosen.is_empty() || suite.chosen.iter().any(|name| doctests::is_name(name));
    Ok(has_only_doctests || is_chosen && !suite.is_graded && !has_flag(words, &TARGETS))
}

fn recording_flags(
    runner: Runner,
    words: &[Word],
    recorder: &Path,
    has_doctests: bool,
) -> anyhow::Result<String> {
    ensure!(!has_flag(words, &["-exec"]), "a suite with -exec cannot be compiled in advance");
    let recorder = recorder.to_string_lossy();
    if runner == Runner::Go {
        return Ok(format!(" -count=1 -exec {}", quoted(&format!("/bin/sh \"{recorder}\""))));
    }
    let setting = format!("target.'cfg(all())'.runner={}", json!(["/bin/sh", recorder]));
    let extra = if has_doctests {
        // A test with `should_panic` fails under the recorder.
        if has_flag(words, &["--no-fail-fast"]) { "" } else { " --no-fail-fast" }
    } else if has_flag(words, &TARGETS) {
        ""
    } else {
        " --tests"
    };
    Ok(format!("{extra} --config {}", quoted(&setting)))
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
        let mut part = Part { is_compiled: true, ..Part::new(self.command, Source::Runners) };
        if self.has_several && !start.name.is_empty() {
            part.prefix = format!("{}{}", start.name, if is_go { "." } else { "::" });
        }
        let bytes = fs::read(&start.binary).context("cannot read a test binary")?;
        if !is_go && !suite.is_graded && !libtest::is_in(&bytes) {
            part.silence = Silence::Status(start.name.clone());
        }
        if !suite.chosen.is_empty() && !part.may_have_any(suite) {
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
                part.slot(Slot::GoTests)
            });
            let can_shuffle = suite.is_plain() && memchr::memmem::find(&bytes, b"test.shuffle").is_some();
            let shuffle = slots::go_shuffle(words.iter().map(|it| &*it.text)).filter(|_| can_shuffle);
            let shuffle = shuffle.map_or_default(|slot| part.slot(slot));
            part.go_plan =
                crate::go_plan::tests(&self.base.join(&start.folder), &bytes, &arguments.join(" "));
            if !suite.is_graded && go::has_test_main(&self.base.join(&start.folder)) {
                part.silence = Silence::Skip;
            }
            part.has_namesakes = !suite.is_graded && go::runs_each_test_once(&words);
            let format = if suite.only_lists { Format::GoList } else { Format::GoBinary };
            (part.binary, part.formats) = (Some(start.binary.clone()), vec![format]);
            let call = format!("{}{copy} {}{shuffle}", self.wrappers, arguments.join(" "));
            if suite.is_plain() { go::below_tool(&call) } else { call }
        } else {
            let tests =
                part.slot(Slot::LibtestTests { is_exact: arguments.iter().any(|it| it == "--exact") });
            let shuffle = slots::libtest_shuffle(&bytes, &arguments).filter(|_| suite.is_plain());
            let shuffle = shuffle.map_or_default(|slots| slots.map(|it| part.slot(it)));
            self.cargo_line(start, &mut part, copy, &(arguments.join(" ") + &tests), &shuffle)
        };
        part.command.text = format!("cd {} && {line}", quoted(&start.folder.to_string_lossy()));
        Ok(Some(part))
    }

    /// `None` if a binary of rustdoc's belongs to no known test.
    fn doctest_parts(&self, starts: Vec<Start>, mut doctests: Doctests) -> anyhow::Result<Option<Vec<Part>>> {
        let copy = format!("/tmp/{FOLDER}/{}", doctests::BINARY);
        let mut parts = Vec::new();
        for start in starts {
            let bytes =
                doctests::normalise(&start.binary, &start.original).context("cannot read a test binary")?;
            let has = |text: &str| memchr::memmem::find(&bytes, text.as_bytes()).is_some();
            let record = shell::parent(&start.binary).file_name().unwrap_or_default().to_string_lossy();
            let mut part = Part::new(self.command, Source::Runners);
            let mut steps = vec![format!("cd {}", quoted(&start.folder.to_string_lossy()))];
            steps.extend(self.exports(&start, &mut part));
            let (mut call, mut name) = (format!("{}{copy}", self.wrappers), String::new());
            let is_chosen = if let Some(test) = doctests.recorded.remove(&*record) {
                if test.should_panic {
                    call = format!("if {call}; then echo 'It should panic, but has not.' >&2; false; fi");
                }
                name = test.name;
                part.silence = Silence::Test(name.clone());
                self.suite.includes(&name)
            } else if has(doctests::OWN_PATH) {
                part.formats = vec![Format::Libtest];
                part.command.env.insert(doctests::OWN_PATH.to_owned(), copy.clone());
                self.suite.chosen.is_empty()
                    || self.suite.chosen.iter().any(|it| doctests::is_name(it) && has(it))
            } else {
                return Ok(None);
            };
            steps.push(call);
            (part.command.text, part.binary) = (steps.join(" && "), Some(start.binary));
            parts.extend(is_chosen.then_some(((start.folder, name), part)));
        }
        parts.sort_by(|one, other| one.0.cmp(&other.0));
        let mut parts: Vec<_> = parts.into_iter().map(|it| it.1).collect();
        doctests.settled.retain(|(name, ..)| self.suite.includes(name));
        if !doctests.settled.is_empty() {
            let mut part = Part::new(self.command, Source::Runners);
            (part.command.text, part.silence) = ("true".to_owned(), Silence::Settled(doctests.settled));
            parts.push(part);
        }
        Ok(Some(parts))
    }

    /// Gives a part the variables that Cargo has set. Returns the commands for those that need the host's
    /// shell.
    fn exports(&self, start: &Start, part: &mut Part) -> Vec<String> {
        let mut steps = Vec::new();
        for (name, value) in start.variables.iter().filter(|(name, _)| !self.command.env.contains_key(name)) {
            let is_name = name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
            match self.on_host(name, value).filter(|_| is_name) {
                Some(word) => steps.push(format!("export {name}={word}")),
                None => _ = part.command.env.insert(name.clone(), value.clone()),
            }
        }
        steps
    }

    /// Starts a binary as Cargo would, and completes its part. The markers of `shuffle` go around the call.
    fn cargo_line(
        &self,
        start: &Start,
        part: &mut Part,
        copy: String,
        arguments: &str,
        shuffle: &[String; 2],
    ) -> String {
        part.formats = vec![Format::Libtest];
        let mut steps = self.exports(start, part);
        // A test may look for programs beside its own binary.
        let original = start.original.to_string_lossy();
        let is_visible = !PRIVATE_FOLDERS.iter().any(|folder| start.original.starts_with(folder));
        let in_place = self.on_host("", &original).or_else(|| is_visible.then(|| quoted(&original)));
        let in_place = in_place.filter(|_| self.suite.is_bare);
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
        steps.push(format!("{}{call}{}", shuffle[0], shuffle[1]));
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
        let rest = own.map_or_default(|_| format!("\"${{{name}:+:${name}}}\""));
        let is_inside = items().any(|it| Path::new(it).starts_with(self.base));
        is_inside.then(|| items().map(item).collect::<Vec<_>>().join(":") + &rest)
    }
}

/// Keeps a binary, its working directory, its arguments and its variables. For a binary of rustdoc's, it
/// marks the log, and drops the standard library's debug information, which is nine tenths of each.
const RECORDER: &str = r#"set -e
name=${1##*/}
record=$(mktemp -d "${0%/*}/binaries/$name.XXXXXX")
cp "$1" "$record/"
if [ "$name" = rust_out ]; then
    printf '<%s>' "${record##*/}" >>"${0%/*}/build.log"
    strip --strip-debug "$record/$name" 2>/dev/null || :
fi
printf '%s\0' "$(pwd -P)" "$@" >"$record/start"
cat /proc/$$/environ >"$record/variables"
"#;
/// A host sets these itself.
const HOST_VARIABLES: [&str; 5] = ["PATH", "PWD", "OLDPWD", "SHLVL", "_"];
/// A host with the user's surroundings sees all other folders, such as that of `CARGO_TARGET_DIR`.
const PRIVATE_FOLDERS: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];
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
