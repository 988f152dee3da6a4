//! Runs real programs under the stepper.
#![cfg(all(target_os = "linux", target_env = "gnu"))]
#![allow(clippy::unwrap_used, reason = "the helpers of tests may panic too")]

#[path = "../../../../tests/support/skip.rs"]
mod skip;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{LazyLock, RwLock};
use std::time::Duration;

use ovid_stepper::{Error, Host, Mount, Notice, Output, Program, Stepper, Stream};

use self::skip::skip;

/// Skips a test on a machine that lacks something, except in CI.
macro_rules! require {
    ($result:expr) => {
        match $result {
            Ok(value) => value,
            Err(why) => return skip(&why.to_string()),
        }
    };
}

#[derive(Debug, PartialEq)]
struct Finished {
    output: Vec<Output>,
    seconds: u64,
    code: Option<i32>,
    notices: Vec<Notice>,
}

impl Finished {
    fn text(&self, stream: Stream) -> String {
        let writes = self.output.iter().filter(|output| output.stream == stream);
        String::from_utf8_lossy(&writes.flat_map(|output| output.bytes.clone()).collect::<Vec<u8>>()).into()
    }
}

/// A process that a test starts while another test steps a program could hold that program's pipes open.
static STEPPING: RwLock<()> = RwLock::new(());

fn tool(command: &mut Command) -> Result<String, String> {
    let spawning = STEPPING.write();
    let child = command.stdout(Stdio::piped()).spawn().map_err(|error| format!("{command:?}: {error}"))?;
    drop(spawning);
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{command:?}");
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn source(name: &str) -> String {
    format!("{}/tests/programs/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn program(words: &[&str], folder: &Path, seed: u64) -> Program {
    let mut program = Program::new(words[0], folder, seed);
    program.arguments = words[1..].iter().map(Into::into).collect();
    program
}

fn available() -> Result<(), Error> {
    run(&["true"], 0).map(drop)
}

/// The command for a function of `cases.py`. It avoids wrappers around the interpreter, which are slow.
fn python(case: &'static str) -> Result<[&'static str; 4], String> {
    static PYTHON: LazyLock<Result<String, String>> =
        LazyLock::new(|| tool(Command::new("python3").args(["-c", "import sys; print(sys.executable)"])));
    static CASES: LazyLock<String> = LazyLock::new(|| source("cases.py"));
    available().map_err(|error| error.to_string())?;
    Ok([PYTHON.as_ref()?, "-S", &CASES, case])
}

fn run(words: &[&str], seed: u64) -> Result<Finished, Error> {
    finish(&program(words, tempfile::tempdir().unwrap().path(), seed))
}

fn finish(program: &Program) -> Result<Finished, Error> {
    finish_with_log(program, &mut Log::default())
}

#[derive(Default)]
struct Log {
    calls: Vec<String>,
    failures: Vec<String>,
}

fn finish_with_log(program: &Program, log: &mut Log) -> Result<Finished, Error> {
    let _stepping = STEPPING.read();
    ovid_stepper::pin_thread(0);
    let mut stepper =
        Stepper::start(program, ovid_stepper::Files::new(&std::env::temp_dir()).unwrap(), None)?;
    let (mut output, mut now_ns) = (Vec::new(), 0);
    loop {
        let step = stepper.step(now_ns)?;
        output.extend(step.output);
        log.calls.extend(step.calls);
        log.failures = stepper.failed_calls();
        let Some(deadline_ns) = step.deadline_ns.filter(|_| step.exit.is_none()) else {
            let (code, notices) = (step.exit.and_then(|it| it.code()), stepper.notices().iter().cloned());
            return Ok(Finished {
                output,
                seconds: step.now_ns / 1_000_000_000,
                code,
                notices: notices.collect(),
            });
        };
        now_ns = deadline_ns;
    }
}

/// Runs a program twice, and asserts that it succeeds and writes the same bytes at the same times. The
/// stepper answers all calls of the second run, so this also compares it with the guest.
fn repeats(words: &[&str]) -> Finished {
    let first = run(words, 1).unwrap();
    assert_eq!(first.code, Some(0), "{}", first.text(Stream::Error));
    let folder = tempfile::tempdir().unwrap();
    let mut unpatched = program(words, folder.path(), 1);
    unpatched.patches_calls = false;
    assert_eq!(first, finish(&unpatched).unwrap());
    first
}

fn follows_the_seed(words: &[&str]) -> Finished {
    let first = repeats(words);
    assert_ne!(first.text(Stream::Out), run(words, 2).unwrap().text(Stream::Out));
    first
}

/// Asserts that logging does not change a run, and that the log repeats.
fn logged(words: &[&str]) -> Log {
    let expected = run(words, 1).unwrap();
    let [first, second] = [(); 2].map(|()| {
        let folder = tempfile::tempdir().unwrap();
        let mut program = program(words, folder.path(), 1);
        program.logs_calls = true;
        let mut log = Log::default();
        assert_eq!(finish_with_log(&program, &mut log).unwrap(), expected);
        log
    });
    for (one, other) in first.calls.iter().zip(&second.calls) {
        assert_eq!(one, other);
    }
    assert_eq!(first.calls.len(), second.calls.len());
    first
}

#[test]
fn the_log_has_emulated_passed_failed_and_endless_calls() {
    require!(available());
    let log = logged(&["sh", "-c", "echo hi | cat; true < missing; read line"]);
    let failure = r#" 1000 openat(AT_FDCWD, "missing", 0x0) = ENOENT"#;
    for end in [
        " 1000 getpid() = 1000",
        " 1000 brk(NULL) = *",
        r#" 1001 write(1, "hi\n", 3) = 3"#,
        " 1002 exit_group(0) = ?",
        r#"/cat", *, *) = 0"#,
        " 1000 read(0, *, 1) = ? (waiting)",
        failure,
    ] {
        assert!(log.calls.iter().any(|line| line.contains(end)), "{end}: {:#?}", log.calls);
    }
    assert!(log.failures.iter().any(|line| line.contains(failure)), "{:?}", log.failures);
    assert!(!log.failures.iter().any(|line| line.contains("rseq")));
}

#[test]
fn logging_changes_no_run() {
    for case in ["race", "signals", "timers", "children", "spins"] {
        logged(&require!(python(case)));
    }
    let mut missing = Program::new("no-such-program", "/", 1);
    missing.logs_calls = true;
    assert!(matches!(finish(&missing), Err(Error::Start(_))));
}

#[test]
fn clocks_random_numbers_addresses_and_ids_follow_the_seed() {
    let finished = follows_the_seed(&require!(python("sources")));
    assert!(
        finished.text(Stream::Out).contains(" 1000 /dev/shm/node {0, 1, 2, 3}\n17040672"),
        "{finished:?}"
    );
}

#[test]
fn the_order_of_racing_threads_follows_the_seed() {
    assert_eq!(follows_the_seed(&require!(python("race"))).notices, []);
}

#[test]
fn a_shared_memory_segment_is_inherited_and_ends_with_the_run() {
    assert_eq!(repeats(&require!(python("segments"))).notices, []);
}

#[test]
fn every_kind_of_wait_takes_virtual_time() {
    assert_eq!(repeats(&require!(python("waits"))).seconds, 86_482);
}

#[test]
fn signals_interrupt_waits() {
    assert_eq!(repeats(&require!(python("signals"))).seconds, 34);
}

#[test]
fn timerfd_eventfd_and_posix_timers_use_virtual_time() {
    assert_eq!(repeats(&require!(python("timers"))).seconds, 31);
}

#[test]
fn children_can_be_fed_awaited_and_killed() {
    assert_eq!(repeats(&require!(python("children"))).text(Stream::Out), "replaced\n");
}

#[test]
fn a_shell_runs_pipelines_and_background_jobs() {
    require!(available());
    let script =
        "(sleep 20; echo late) & seq 50000 | sort -r | head -n 1; sleep 10; echo early; wait; date -u +%T";
    assert_eq!(repeats(&["sh", "-c", script]).text(Stream::Out), "9999\nearly\nlate\n00:00:20\n");
}

#[test]
fn a_new_program_has_only_the_descriptors_that_it_has_inherited() {
    require!(available());
    // The stepper's own two take the free numbers: 3 and 4 at first, and then those on both sides of 4.
    let script = "echo $(ls /proc/self/fd); echo $(ls /proc/self/fd 4</dev/null)";
    assert_eq!(run(&["sh", "-c", script], 1).unwrap().text(Stream::Out), "0 1 2 3\n0 1 2 3 4\n");
}

#[test]
fn input_of_any_size_reaches_a_program_behind_a_wrapper() {
    require!(available());
    let (folder, _stepping) = (tempfile::tempdir().unwrap(), STEPPING.read());
    let mut stepper = Stepper::start(
        &program(&["sh", "-c", "cat; true"], folder.path(), 1),
        ovid_stepper::Files::new(&std::env::temp_dir()).unwrap(),
        None,
    )
    .unwrap();
    let (input, mut echoed, mut next) = (b"0123456789\n".repeat(100_000), Vec::new(), Some(5));
    stepper.push_input(&input);
    while let Some(now_ns) = next {
        let step = stepper.step(now_ns).unwrap();
        echoed.extend(step.output.into_iter().flat_map(|output| output.bytes));
        next = step.deadline_ns;
    }
    assert!(echoed == input);
}

#[test]
fn calls_that_virtual_time_does_not_cover_are_named() {
    let notices = run(&require!(python("uncovered")), 1).unwrap().notices;
    let expected = [
        Notice::Refused("opens a network socket".to_owned()),
        Notice::Leak("reads /proc/self/schedstat".to_owned()),
        Notice::Leak("writes /no-such-folder/log outside its working directory".to_owned()),
    ];
    assert_eq!(notices, expected);
}

#[test]
fn a_loop_without_progress_is_preempted_at_a_point_that_repeats() {
    for case in ["spins", "spins_on_a_lock"] {
        let finished = follows_the_seed(&require!(python(case)));
        assert_eq!((finished.seconds, finished.notices), (20, Vec::new()), "{case}");
    }
}

#[test]
fn a_loop_that_counts_is_preempted_by_the_real_clock_with_a_notice() {
    let folder = tempfile::tempdir().unwrap();
    let mut program = program(&require!(python("counts")), folder.path(), 1);
    // Under emulation, a shorter limit would also preempt the interpreter's start.
    program.stall_limit = Duration::from_secs(2);
    let Finished { seconds, code, notices, .. } = finish(&program).unwrap();
    assert_eq!((seconds, code), (20, Some(0)));
    let [Notice::Leak(preemption), Notice::Unrepeatable(wait)] = &notices[..] else { panic!("{notices:?}") };
    assert!([preemption, wait].iter().all(|it| it.contains("thread 2 of `python")), "{notices:?}");
}

#[test]
fn a_probe_neither_parks_nor_disturbs_a_loop_that_makes_progress() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    let binary = folder.path().join("finite");
    require!(tool(Command::new("cc").args(["-pthread", "-o"]).arg(&binary).arg(source("finite.c"))));
    assert_eq!(repeats(&[binary.to_str().unwrap()]).text(Stream::Out), "0 0 0 0\n");
}

#[test]
fn the_random_device_of_cpp_follows_the_seed() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    let binary = folder.path().join("random");
    for flag in ["-O0", "-static"] {
        require!(tool(Command::new("c++").args([flag, "-o"]).arg(&binary).arg(source("random.cc"))));
        follows_the_seed(&[binary.to_str().unwrap()]);
    }
}

#[test]
fn threads_that_spin_for_each_other_follow_the_seed() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    let binary = folder.path().join("spin");
    require!(tool(Command::new("cc").args(["-pthread", "-o"]).arg(&binary).arg(source("spin.c"))));
    assert_eq!(follows_the_seed(&[binary.to_str().unwrap()]).text(Stream::Out).lines().count(), 4);
}

#[test]
#[cfg(target_arch = "x86_64")]
fn a_loop_that_only_keeps_statistics_is_preempted_at_a_point_that_repeats() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    let binary = folder.path().join("mutexes");
    require!(tool(Command::new("cc").args(["-O2", "-pthread", "-o"]).arg(&binary).arg(source("mutexes.c"))));
    let finished = repeats(&[binary.to_str().unwrap()]);
    assert_eq!(finished.notices, []);
    assert_eq!(finished.text(Stream::Out).lines().count(), 3);
}

#[test]
#[cfg(target_arch = "x86_64")]
fn each_thread_keeps_its_registers_however_it_is_resumed() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    let binary = folder.path().join("registers");
    require!(tool(
        Command::new("cc").args(["-O1", "-pthread", "-o"]).arg(&binary).arg(source("registers.c"))
    ));
    follows_the_seed(&[binary.to_str().unwrap()]);
}

#[test]
fn a_missing_program_is_not_mistaken_for_a_missing_stepper() {
    require!(available());
    assert!(matches!(run(&["no-such-program"], 1), Err(Error::Start(why)) if why.contains("No such file")));
}

#[test]
fn dropping_a_stepper_kills_even_detached_processes() {
    require!(available());
    let marker = format!("987654.{}", std::process::id());
    let sleepers = || {
        let commands = std::fs::read_dir("/proc").unwrap().map(|it| it.unwrap().path().join("cmdline"));
        let expected = format!("sleep\0{marker}\0").into_bytes();
        commands.filter(|path: &PathBuf| std::fs::read(path).is_ok_and(|command| command == expected)).count()
    };
    let (folder, _stepping) = (tempfile::tempdir().unwrap(), STEPPING.read());
    let script = format!("(setsid sleep {marker} &); sleep {marker}");
    let mut stepper = Stepper::start(
        &program(&["sh", "-c", &script], folder.path(), 1),
        ovid_stepper::Files::new(&std::env::temp_dir()).unwrap(),
        None,
    )
    .unwrap();
    let mut now_ns = 0;
    while now_ns < 1_000_000_000 {
        now_ns = stepper.step(now_ns).unwrap().deadline_ns.unwrap();
    }
    assert_eq!(sleepers(), 2);
    drop(stepper);
    assert_eq!(sleepers(), 0);
}

#[test]
fn go_with_preemption_follows_the_seed() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    let binary = folder.path().join("runtime");
    require!(tool(Command::new("go").args(["build", "-o"]).arg(&binary).arg(source("runtime.go"))));
    assert_eq!(follows_the_seed(&[binary.to_str().unwrap()]).seconds, 3600);
    logged(&[binary.to_str().unwrap()]);
}

#[test]
fn goroutines_race_as_on_several_cpus() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    let binary = folder.path().join("race");
    require!(tool(Command::new("go").args(["build", "-o"]).arg(&binary).arg(source("race.go"))));
    let lost = |seed| run(&[binary.to_str().unwrap()], seed).unwrap().text(Stream::Out);
    assert!((1..=5).any(|seed| lost(seed).trim().parse::<u32>().unwrap() > 0));
}

#[test]
fn system_calls_agree_with_linux() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    let binary = folder.path().join("conformance");
    require!(tool(
        Command::new("cc").args(["-w", "-pthread", "-o"]).arg(&binary).arg(source("conformance.c"))
    ));
    let real = require!(tool(Command::new(&binary).current_dir(&folder)));
    for seed in 1..=3 {
        let finished = run(&[binary.to_str().unwrap()], seed).unwrap();
        assert_eq!(finished.text(Stream::Out).trim(), real);
        assert_eq!((finished.code, finished.notices), (Some(0), Vec::new()));
    }
}

#[test]
fn a_program_that_tampers_with_the_shared_memory_stays_in_its_host() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().canonicalize().unwrap().join(name);
    require!(tool(
        Command::new("cc").args(["-w", "-pthread", "-o"]).arg(path("tamper")).arg(source("tamper.c"))
    ));
    for (name, text) in [("hidden", "secret"), ("shown", "public")] {
        std::fs::write(path(name), text).unwrap();
    }
    for mode in 0..40 {
        let mut program = Program::new(path("tamper"), folder.path(), mode);
        program.arguments = vec![mode.to_string().into(), path("hidden").into()];
        // With the whole folder allowed, Landlock does not help.
        let mut host = Host::default();
        host.mounts = vec![Mount::new("/", "/", false), Mount::new(path("hidden"), path("shown"), false)];
        host.temporary = Some(path(""));
        (program.host, program.stall_limit) = (Some(host), Duration::from_secs(1));
        match finish(&program).map(|finished| finished.text(Stream::Out)) {
            Ok(text) => {
                assert!(!text.contains("secret") && (mode > 0 || text.lines().count() > 1), "{mode}: {text}");
            }
            Err(error) => assert!(mode > 0 && error.to_string().contains("overwritten"), "{mode}: {error}"),
        }
    }
}

#[test]
fn a_call_with_a_bad_pointer_takes_the_same_time_in_the_guest() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("program");
    require!(tool(Command::new("cc").args(["-w", "-o"]).arg(&path).arg(source("bad_pointers.c"))));
    let [patched, unpatched] = [true, false].map(|patches_calls| {
        let mut program = Program::new(&path, folder.path(), 1);
        program.patches_calls = patches_calls;
        finish(&program).unwrap()
    });
    assert_eq!(patched.code, Some(0), "{}", patched.text(Stream::Error));
    assert_eq!(patched.text(Stream::Out), unpatched.text(Stream::Out));
}

#[test]
fn the_guest_uses_files_as_the_stepper_does() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().canonicalize().unwrap().join(name);
    require!(tool(
        Command::new("cc").args(["-w", "-pthread", "-o"]).arg(path("files")).arg(source("lent_files.c"))
    ));
    for name in ["machine", "own", "temporary"] {
        std::fs::create_dir(path(name)).unwrap();
    }
    let on_machine = ["machine/plain", "machine/locked", "machine/twice", "machine/hidden", "cover"];
    for name in on_machine.into_iter().chain(["own/plain", "own/locked", "own/changed"]) {
        std::fs::write(path(name), name).unwrap();
    }
    std::fs::hard_link(path("machine/twice"), path("own/twice")).unwrap();
    for (name, target) in [("link", "plain"), ("dangling", "nothing"), ("inward", "/node/new")] {
        std::os::unix::fs::symlink(target, path("machine").join(name)).unwrap();
    }
    let [patched, unpatched] = [true, false].map(|patches_calls| {
        let (mut program, mut host) = (Program::new(path("files"), path("own"), 1), Host::default());
        host.mounts = vec![
            Mount::new("/", "/", false),
            Mount::new("/node", path("own"), true),
            Mount::new(path("machine/hidden"), path("cover"), false),
        ];
        host.temporary = Some(path("temporary"));
        (program.host, program.patches_calls) = (Some(host), patches_calls);
        program.arguments = vec![path("machine").into()];
        finish(&program).unwrap()
    });
    assert_eq!(patched.code, Some(0), "{}", patched.text(Stream::Error));
    assert_eq!(patched.text(Stream::Out), unpatched.text(Stream::Out));
    assert_eq!(patched, unpatched);
}

#[test]
fn java_follows_the_seed() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    require!(tool(Command::new("javac").arg("-d").arg(folder.path()).arg(source("Pool.java"))));
    assert_eq!(follows_the_seed(&["java", "-cp", folder.path().to_str().unwrap(), "Pool"]).seconds, 30);
}

#[test]
fn rust_with_the_time_stamp_counter_follows_the_seed() {
    require!(available());
    let folder = tempfile::tempdir().unwrap();
    let binary = folder.path().join("instructions");
    require!(tool(Command::new("rustc").arg("-o").arg(&binary).arg(source("instructions.rs"))));
    assert_eq!(follows_the_seed(&[binary.to_str().unwrap()]).seconds, 100);
    assert_eq!(repeats(&["sh", "-c", "\"$0\"; true", binary.to_str().unwrap()]).seconds, 100);
}
