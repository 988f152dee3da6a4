//! The guest's answers and a rewound journal save time, and must change nothing else.
#![cfg(all(target_os = "linux", target_env = "gnu"))]
#![allow(clippy::unwrap_used, reason = "the helpers of tests may panic too")]

#[path = "../../../../tests/support/skip.rs"]
mod skip;

use std::cell::Cell;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

use ovid_agent::time::Time;
use ovid_engine::{Costs, Engine, Error, Event, Host, Journal, Mount, Program, Settings};

use self::skip::skip;

fn milliseconds(count: u64) -> Time {
    Time::from_nanos(count * 1_000_000)
}

/// Two peers. `None` if this machine has no virtual time, which is an error in CI.
fn start(python: &str, folder: &Path, configure: fn(&mut Program)) -> Option<Journal> {
    let mut engine = Engine::new(Settings { seed: 1, shares_cpu: true, steps_max: u64::MAX });
    let folders: Vec<PathBuf> = ["1", "2"].map(|name| folder.join(name)).into();
    for (id, own) in (1..).zip(&folders) {
        std::fs::create_dir_all(own).unwrap();
        let (mut program, mut host) = (Program::new(python, own, 0), Host::default());
        host.mounts = vec![Mount::new("/", "/", false), Mount::new("/node", own, true)];
        (host.address, host.temporary) = (Some(Ipv4Addr::new(10, 0, 10, id)), Some(folder.into()));
        engine.network().add_host(id.into(), host.address);
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/programs/peer.py");
        program.arguments = ["-BSu", script, &id.to_string()].map(Into::into).into();
        program.host = Some(host);
        configure(&mut program);
        match engine.start(id.into(), program) {
            Err(error @ Error::Unavailable(_)) => {
                skip(&error.to_string());
                return None;
            }
            result => result.unwrap(),
        }
    }
    Some(Journal::new(engine, &folder.join("record"), Some(folder.join("saved"))).unwrap())
}

/// Runs with a pause of the first peer at this time. Returns the output, and the number of the 10 ms periods
/// in which the programs really ran.
fn run(journal: &Journal, pause_ms: u64, periods: &Rc<Cell<u32>>) -> (String, u32) {
    let mut text = Vec::new();
    periods.set(0);
    for at_ms in (1000..1900).step_by(10) {
        while let events @ [_, ..] = &journal.advance(milliseconds(at_ms), false).unwrap()[..] {
            for (_, _, event) in events {
                let Event::Output(_, bytes) = event else { panic!("{event:?}") };
                text.extend(bytes);
            }
        }
        if at_ms == 1000 {
            journal.save().unwrap();
        }
        let (is_paused, periods) = (at_ms == pause_ms, Rc::clone(periods));
        journal.call(is_paused, move |engine| {
            engine.set_paused(1, is_paused);
            periods.update(|count| count + 1);
        });
    }
    journal.leave().unwrap();
    text.extend(journal.call((), |engine| engine.fingerprint()).bytes());
    journal.call((), |engine| engine.network().record().unwrap().flush().unwrap());
    (String::from_utf8(text).unwrap(), periods.get())
}

fn stops_at(call: &str, costs: &Costs) -> u64 {
    let table = costs.to_string();
    let count = table.lines().find_map(|line| line.strip_suffix(call)?.trim().parse().ok());
    count.unwrap_or(0)
}

// One test, because a process that another one starts could hold a program's pipes open.
#[test]
fn shortcuts_give_the_same_run() {
    let python = Command::new("python3").args(["-c", "import sys; print(sys.executable, end='')"]).output();
    let python = String::from_utf8(python.unwrap().stdout).unwrap();
    let (temporary, periods) = (tempfile::tempdir().unwrap(), Rc::default());
    let path = |name: &str| temporary.path().canonicalize().unwrap().join(name);
    ovid_engine::pin_thread(0);
    let began = Costs::so_far();
    let Some(unpatched) = start(&python, &path("unpatched"), |it| it.patches_calls = false) else { return };
    let (expected, all) = run(&unpatched, 1510, &periods);
    drop(unpatched);
    let full_costs = Costs::so_far().since(&began);
    for part in OUTCOMES {
        assert!(expected.contains(part), "{part}");
    }

    let logged = start(&python, &path("logged"), |it| it.logs_calls = true).unwrap();
    assert!(run(&logged, 1510, &periods).0 == expected, "the log of calls changes nothing");
    drop(logged);

    let began = Costs::so_far();
    let journal = start(&python, &path("patched"), |_| {}).unwrap();
    assert!(run(&journal, 1510, &periods).0 == expected, "the guest answers as the stepper does");
    let costs = Costs::so_far().since(&began);
    for call in "recvmsg sendmsg readv socket setsockopt fcntl ioctl connect getsockopt shutdown".split(' ') {
        // Calls are patched only on x86-64.
        let is_taken = stops_at(call, &costs) < stops_at(call, &full_costs);
        assert_eq!(is_taken, cfg!(target_arch = "x86_64"), "whether the guest takes {call}");
    }
    journal.rewind(&path("second"));
    assert!(run(&journal, 1500, &periods).0 != expected);
    journal.rewind(&path("third"));
    // The second run has left a snapshot where it began to differ from the first.
    assert!(run(&journal, 1510, &periods).0 == expected);
    assert_eq!(periods.get(), all - 50);
    assert!(std::fs::read(path("third")).unwrap() == std::fs::read(path("unpatched/record")).unwrap());

    journal.rewind(&path("fourth"));
    assert_eq!(
        journal.advance(milliseconds(5), false).unwrap_err().to_string(),
        "the runs start differently"
    );
}

/// Parts of the output that show that the peers meet each kind of result.
const OUTCOMES: &[&str] = &[
    "send 5000",
    "send again",
    "read (4, ",
    "read again",
    "recv (9, ",
    "ready",
    "wait [(",
    "poll [(",
    "writev 72",
    "modify None",
    "signal 8",
    "drain (8, ",
    "drain again",
    "await (",
    "sendto 30",
    "sendmsg 31",
    "to peer 30",
    "to peer Connection refused",
    "recvfrom (5, ",
    "('::ffff:10.0.10.1', 7100, 0, 0)",
    "recvmsg ((8, [], 32, ",
    "recvmsg ((30, [(0, 1, ",
    "readv 30",
    "select [[], [], []]",
    "visit (",
    "dial 0 ",
    "dial 111 ",
    "dial 115 ",
    "dialled [1, 1, 0]",
    "served (0, 0)",
    "served again",
];
