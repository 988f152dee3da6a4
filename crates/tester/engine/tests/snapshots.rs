//! A run that continues from a snapshot equals that run from its start.
#![cfg(all(target_os = "linux", target_env = "gnu"))]
#![allow(clippy::unwrap_used, reason = "the helpers of tests may panic too")]

#[path = "../../../../tests/support/skip.rs"]
mod skip;

use std::path::Path;
use std::process::Command;

use ovid_agent::time::Time;
use ovid_engine::{Engine, Error, Event, Host, Mount, Program, Settings};

use self::skip::skip;

fn program(words: &[&str], folder: &Path) -> Program {
    let (mut program, mut host) = (Program::new(words[0], folder, 0), Host::default());
    host.mounts = vec![Mount::new("/", "/", false), Mount::new("/node", folder, true)];
    host.temporary = folder.parent().map(Into::into);
    (program.arguments, program.host) = (words[1..].iter().map(Into::into).collect(), Some(host));
    program.power_loss = ovid_engine::PowerLoss::Ext4;
    program
}

/// `None` if this machine has no virtual time, which is an error in CI.
fn start(words: &[&str], folder: &Path) -> Option<Engine> {
    std::fs::create_dir(folder).unwrap();
    let mut engine = Engine::new(Settings { seed: 1, shares_cpu: true, steps_max: u64::MAX });
    engine.network().add_host(1, None);
    match engine.start(1, program(words, folder)) {
        Err(error @ Error::Unavailable(_)) => {
            skip(&error.to_string());
            None
        }
        result => result.map(|()| Some(engine)).unwrap(),
    }
}

/// What happens up to this time.
fn run(engine: &mut Engine, milliseconds: u64) -> Vec<String> {
    let mut lines = Vec::new();
    while engine.advance(Time::from_nanos(milliseconds * 1_000_000)) {
        while let Some((at, _, event)) = engine.take_event() {
            lines.push(match event {
                Event::Output(_, bytes) => format!("{at:?} {}", String::from_utf8_lossy(&bytes)),
                other => format!("{at:?} {other:?}"),
            });
        }
    }
    lines
}

fn finish(mut engine: Engine) -> (Vec<String>, String, Vec<String>) {
    (run(&mut engine, 20_000), engine.fingerprint(), engine.lose_power(1))
}

// One test, because a process that another one starts could hold a program's pipes open.
#[test]
fn a_snapshot_continues_exactly_or_is_refused() {
    let python = Command::new("python3").args(["-c", "import sys; print(sys.executable, end='')"]).output();
    let python = String::from_utf8(python.unwrap().stdout).unwrap();
    ovid_engine::pin_thread(0);
    for program in ["state.py", "channels.py"] {
        continues_exactly(&[
            &python,
            "-Su",
            &format!("{}/tests/programs/{program}", env!("CARGO_MANIFEST_DIR")),
        ]);
    }
    programs_stay_connected(&python);
    let temporary = tempfile::tempdir().unwrap();
    let leased = "from fcntl import *; import time; open('f', 'w').close(); file = open('f'); \
                  fcntl(file, F_SETLEASE, F_RDLCK); time.sleep(2); print(end='awake')";
    let folder = temporary.path().canonicalize().unwrap().join("refused");
    let Some(mut engine) = start(&[&python, "-Suc", leased], &folder) else { return };
    run(&mut engine, 1000);
    let refusal = engine.save().err().unwrap();
    assert!(refusal.to_string().contains("it holds a lease"), "{refusal}");
    assert!(run(&mut engine, 3000)[0].ends_with("awake"));
}

/// Two programs have the same files. The server has no timer, so only the client can wake it.
fn programs_stay_connected(python: &str) {
    let server = "from socket import *; import os; os.mkfifo('f'); s = create_server('s', family=AF_UNIX); \
                  link = s.accept()[0]; fifo = open('f'); file = recv_fds(link, 1, 1)[1][0]; \
                  print(end=f'{fifo.read()} {os.read(file, 9)} {link.recv(1)}')";
    let client = "from socket import *; import os, time; link = socket(AF_UNIX); link.connect('s'); \
                  open('g', 'w').write('file'); send_fds(link, [b'x'], [os.open('g', 0)]); time.sleep(2); \
                  open('f', 'w').write('fifo'); time.sleep(99)";
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path().canonicalize().unwrap().join("common");
    let Some(mut engine) = start(&[python, "-Suc", server], &folder) else { return };
    run(&mut engine, 1000);
    engine.network().add_host(2, None);
    engine.start(2, program(&[python, "-Suc", client], &folder)).unwrap();
    run(&mut engine, 2000);
    let restored = engine.save().unwrap().restore().unwrap();
    let [original, copy] = [engine, restored].map(|mut engine| {
        assert_eq!(run(&mut engine, 5000), [""; 0]);
        engine.kill(2);
        run(&mut engine, 6000)
    });
    assert!(original[0].ends_with("fifo b'file' b''"), "{original:?}");
    assert_eq!(original, copy);
}

fn continues_exactly(words: &[&str]) {
    let temporary = tempfile::tempdir().unwrap();
    let path = |name: &str| temporary.path().canonicalize().unwrap().join(name);
    let Some(mut plain) = start(words, &path("plain")) else { return };
    let expected = (run(&mut plain, 2500), finish(plain));
    assert!(
        expected.1.0.iter().any(|line| line.contains("Exited(ExitStatus(unix_wait_status(0)))")),
        "{expected:#?}"
    );
    assert!(!expected.1.2.is_empty(), "a power loss has something to undo");

    let mut engine = start(words, &path("saved")).unwrap();
    let before = run(&mut engine, 2500);
    let mut snapshot = engine.save().unwrap();
    assert_eq!((before, finish(engine)), expected, "saving does not disturb a run");
    let mut reseeded = snapshot.restore().unwrap();
    reseeded.reseed(2);
    assert_ne!(finish(reseeded).1, expected.1.1);
    let mut restored = snapshot.restore().unwrap();
    let mut lines = run(&mut restored, 5500);
    let mut later = restored.save().unwrap();
    drop((restored, snapshot));
    let rest = finish(later.restore().unwrap());
    lines.extend(rest.0);
    assert_eq!((lines, rest.1, rest.2), expected.1);
    drop(later);
    assert_eq!(std::fs::read_dir(&temporary).unwrap().count(), 2, "only the two folders are left");
}
