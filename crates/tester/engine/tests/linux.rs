//! Runs the same programs on Linux and on a host of the engine, and compares what they print.
#![cfg(all(target_os = "linux", target_env = "gnu"))]
#![allow(clippy::unwrap_used, reason = "the helpers of tests may panic too")]

#[path = "../../../../tests/support/skip.rs"]
mod skip;
#[path = "../../../../tests/support/size.rs"]
mod tiers;

#[path = "linux/containers.rs"]
mod containers;

use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::{LazyLock, Mutex, PoisonError};

use ovid_agent::time::Time;
use ovid_engine::{Engine, Error, Event, Host, Mount, Notice, PowerLoss, Program, Settings};

use self::skip::skip;

/// A process that one test starts while another steps a program could hold that program's pipes open.
static ALONE: Mutex<()> = Mutex::new(());
/// It avoids wrappers around the interpreter, which are slow.
static PYTHON: LazyLock<String> = LazyLock::new(|| {
    output(Command::new("python3").args(["-c", "import sys; print(sys.executable, end='')"]))
});

fn new_folder() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for number in 1..=3 {
        std::fs::write(folder.path().join(format!("given-{number}")), "abcd").unwrap();
    }
    folder
}

fn output(command: &mut Command) -> String {
    let (folder, _alone) = (new_folder(), ALONE.lock().unwrap_or_else(PoisonError::into_inner));
    let output = command.current_dir(&folder).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn arguments(words: &[&str]) -> Vec<String> {
    let script = format!("{}/tests/programs/{}", env!("CARGO_MANIFEST_DIR"), words[0]);
    ["-S".to_owned(), script].into_iter().chain(words[1..].iter().map(|&word| word.to_owned())).collect()
}

/// `None` if this machine has no virtual time, which is an error in CI.
fn in_engine(words: &[&str], seed: u64) -> Option<String> {
    with_notices(words, seed, |notice| panic!("the program {notice}"))
}

fn with_notices(words: &[&str], seed: u64, note: impl FnMut(Notice)) -> Option<String> {
    with_settings(words, seed, |_| {}, note)
}

fn with_settings(
    words: &[&str],
    seed: u64,
    change: impl FnOnce(&mut Program),
    mut note: impl FnMut(Notice),
) -> Option<String> {
    let (folder, address) = (new_folder(), Some(Ipv4Addr::new(10, 0, 10, 1)));
    let (mut program, mut host) = (Program::new(&*PYTHON, folder.path(), 0), Host::default());
    host.address = address;
    host.mounts = vec![Mount::new("/", "/", true), Mount::new("/node", folder.path(), true)];
    program.power_loss = PowerLoss::Ext4;
    (program.arguments, program.host) = (arguments(words).into_iter().map(Into::into).collect(), Some(host));
    change(&mut program);
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    ovid_engine::pin_thread(0);
    let mut engine = Engine::new(Settings { seed, shares_cpu: true, steps_max: u64::MAX });
    engine.network().add_host(1, address);
    match engine.start(1, program) {
        Err(error @ Error::Unavailable(_)) => {
            skip(&error.to_string());
            return None;
        }
        result => result.unwrap(),
    }
    let mut printed = Vec::new();
    while engine.advance(Time::from_nanos(1_000_000_000_000)) {
        while let Some((_, _, event)) = engine.take_event() {
            match event {
                Event::Output(_, bytes) => printed.extend(bytes),
                Event::Exited(status) if status.success() => {
                    return Some(String::from_utf8(printed).unwrap());
                }
                Event::Notice(notice) => note(notice),
                Event::ReplacingFile => {}
                other => panic!("{other:?} after:\n{}", String::from_utf8_lossy(&printed)),
            }
        }
    }
    panic!(
        "it hangs after:\n{}\n{:?}",
        String::from_utf8_lossy(&printed),
        engine.stepper(1).unwrap().waits()
    );
}

fn assert_agrees(words: &[&str], seed: u64) {
    let Some(emulated) = in_engine(words, seed) else { return };
    assert_same_lines(&output(Command::new(&*PYTHON).args(arguments(words))), &emulated);
}

/// Shows the lines before each seed's or case's first difference.
fn assert_same_lines(real: &str, emulated: &str) {
    let pairs: Vec<_> = real.lines().zip(emulated.lines()).collect();
    let differences =
        pairs.chunk_by(|one, next| one.0.split(':').next() == next.0.split(':').next()).filter_map(|group| {
            let place = group.iter().position(|(real, emulated)| real != emulated)?;
            let lines: Vec<_> = group[..=place].iter().map(|pair| pair.0).collect();
            Some(format!("On Linux:\n{}\nThe engine's last line:\n{}", lines.join("\n"), group[place].1))
        });
    let differences: Vec<_> = differences.collect();
    assert!(
        differences.is_empty(),
        "{} differ\n{}",
        differences.len(),
        differences[..differences.len().min(5)].join("\n")
    );
    assert!(real.lines().count() > 30 && real == emulated);
}

#[test]
fn random_calls_on_sockets_give_the_results_of_linux() {
    let count = tiers::size("100", "2000");
    // The other seeds make rare calls: `listen` after `shutdown`, and `bind` after a connection has ended.
    assert_agrees(&["calls.py", "0", count, "453", "577", "1209", "1336", "5845"], 1);
}

#[test]
fn random_calls_with_urgent_data_give_the_results_of_linux() {
    assert_agrees(&["calls.py", "10000", tiers::size("40", "1000")], 1);
}

#[test]
fn random_calls_on_channels_give_the_results_of_linux() {
    let count = tiers::size("105", "1400");
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    assert_agrees(&["channel_calls.py", "0", count, &release], 1);
}

#[test]
fn channels_block_as_on_linux() {
    for seed in 1..=2 {
        assert_agrees(&["channel_waits.py"], seed);
    }
}

#[test]
fn channels_of_the_machine_are_reported() {
    let outside = tempfile::tempdir().unwrap();
    let _listener = std::os::unix::net::UnixListener::bind(outside.path().join("socket")).unwrap();
    output(Command::new("mkfifo").arg(outside.path().join("pipe")));
    let words = ["channel_limits.py", outside.path().to_str().unwrap()];
    let mut notices = String::new();
    if with_notices(&words, 1, |notice| notices.push_str(&notice.to_string())).is_some() {
        for expected in ["attaches a filter", "the machine's socket", "the machine's named pipe"] {
            assert!(notices.contains(expected), "{notices}");
        }
    }
}

#[test]
fn socket_options_are_checked_as_on_linux() {
    assert_agrees(&["options.py"], 1);
}

#[test]
fn datagrams_have_the_control_messages_of_linux() {
    let count = tiers::size("60", "1000");
    assert_agrees(&["datagrams.py", count], 1);
}

#[test]
fn random_calls_on_files_give_the_results_of_linux() {
    let count = tiers::size("40", "500");
    assert_agrees(&["files.py", "0", count, "65534"], 1);
    assert_agrees(&["files.py", "0", count], 1);
}

#[test]
fn bad_arguments_give_the_errors_of_linux() {
    assert_agrees(&["bad_arguments.py"], 1);
}

#[test]
fn only_a_change_that_linux_allows_fails_because_the_machine_is_read_only() {
    let (outside, pairs) = (tempfile::tempdir().unwrap(), tiers::size("150", "3000"));
    let words = ["read_only.py", outside.path().to_str().unwrap(), pairs, "65534"];
    // This run leaves the files behind for the next.
    let real = output(Command::new(&*PYTHON).args(arguments(&words)));
    let protect = |program: &mut Program| {
        let mounts = &mut program.host.as_mut().unwrap().mounts;
        mounts[0].is_writable = false;
        mounts.push(Mount::new("/dev", "/dev", true));
    };
    let emulated = with_settings(&words, 1, protect, |notice| panic!("the program {notice}"));
    output(Command::new("chmod").args(["-R", "u+rwX"]).arg(outside.path()));
    if let Some(emulated) = emulated {
        assert_same_lines(&real, &emulated);
    }
}

#[test]
fn figures_move_as_on_linux() {
    assert_agrees(&["figures.py"], 1);
}

#[test]
fn a_command_runs_beside_a_program_without_a_root() {
    if in_engine(&["files.py", "0", "0"], 1).is_none() {
        return;
    }
    let (folder, _alone) = (new_folder(), ALONE.lock().unwrap_or_else(PoisonError::into_inner));
    let (mut program, mut host) = (Program::new("sleep", folder.path(), 0), Host::default());
    host.mounts = vec![Mount::new("/", "/", false), Mount::new("/node", folder.path(), true)];
    (program.arguments, program.host) = (vec!["9".into()], Some(host));
    let mut engine = Engine::new(Settings { seed: 1, shares_cpu: true, steps_max: u64::MAX });
    engine.network().add_host(1, None);
    engine.start(1, program).unwrap();
    let words = ["sh", "-c", "echo $PWD $(cat given-1)"].map(Into::into);
    engine.execute(1, &ovid_engine::Command::new(words.into())).unwrap();
    while engine.advance(Time::from_nanos(1_000_000_000)) {}
    let events: Vec<_> = std::iter::from_fn(|| engine.take_event()).map(|it| it.2).collect();
    let [Event::CommandOutput(_, _, bytes), Event::CommandExited(_, status)] = &events[..] else {
        panic!("{events:?}")
    };
    assert_eq!((&bytes[..], status.code()), (&b"/node abcd\n"[..], Some(0)));
}

#[test]
fn files_look_as_on_linux() {
    assert_agrees(&["disk.py"], 1);
}

#[test]
fn events_and_the_description_of_the_cpu_are_those_of_linux() {
    assert_agrees(&["events.py"], 1);
}

#[test]
fn a_missing_call_is_reported_and_counts_as_refused_only_if_the_program_needs_it() {
    let on_linux = output(Command::new(&*PYTHON).args(arguments(&["missing.py", "io_uring"])));
    let has_io_uring = on_linux.starts_with(&format!("{} ", rustix::io::Errno::FAULT.raw_os_error()));
    for (steps, expected) in [
        ("openat2 alarm fail", "missing"),
        ("profile", "refused"),
        ("io_uring", "missing"),
        ("io_uring fail", "missing refused"),
        ("epoll io_uring fail", "missing"),
        ("io_uring thread fail", "missing"),
        ("io_uring poll fail", "missing"),
    ] {
        let words: Vec<_> = ["missing.py"].into_iter().chain(steps.split(' ')).collect();
        let Some(unreported) = in_engine(&words, 1) else { return };
        let mut kinds = Vec::new();
        let printed = with_settings(
            &words,
            1,
            |it| it.reports_missing_calls = true,
            |notice| match notice {
                Notice::Missing(_) => kinds.push("missing"),
                Notice::Refused(_) => kinds.push("refused"),
                _ => panic!("the program {notice}"),
            },
        );
        assert_eq!(printed, Some(unreported), "reporting changes no run");
        kinds.sort_unstable();
        let expected = if steps.contains("io_uring") && !has_io_uring { "" } else { expected };
        assert_eq!(kinds.join(" "), expected, "{steps}");
    }
}

#[test]
fn a_host_has_what_servers_need() {
    for seed in 1..=2 {
        assert_agrees(&["host.py"], seed);
    }
}

#[test]
fn a_host_has_an_init_and_an_interface() {
    let Some(printed) = in_engine(&["host.py", "virtual"], 1) else { return };
    let results: Vec<_> = printed.lines().filter_map(|line| Some(line.split_once(": ")?.1)).collect();
    assert_eq!(results[3..5], ["(True, {'0'})", "(0, [1, 1])"]);
    assert_eq!(results[5..], ["(128, 'EMFILE', '128')", "True", "(0, 'EAGAIN')"]);
    assert_eq!(
        results[..3],
        ["init", "([(1, 'lo'), (2, 'eth0')], [b'10.0.10.1'])", "['127.0.0.1', '10.0.10.1']"]
    );
}

#[test]
fn terminals_behave_as_on_linux() {
    let count = tiers::size("30", "1000");
    assert_agrees(&["terminals.py", count], 1);
}

#[test]
fn processes_have_the_priorities_and_names_of_linux() {
    assert_agrees(&["processes.py"], 1);
}
