//! A start from a snapshot of an earlier one equals a plain start, whatever the program does at import.
#![cfg(all(target_os = "linux", target_env = "gnu", target_arch = "x86_64"))]
#![allow(clippy::unwrap_used, reason = "the helpers of tests may panic too")]

#[path = "../../../../tests/support/skip.rs"]
mod skip;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ovid_engine::{Costs, Engine, Error, Event, Host, Mount, Program, Settings, StartupCache};

use self::skip::skip;

/// Each is evaluated between two imports, and has a value that a snapshot must not repeat. A commit checks
/// the first three, which have a mechanism of their own each, and a release all.
const EARLY_USES: [&str; 12] = [
    "int(sys.argv[2]) % 2",
    "random.random()",
    "time.monotonic_ns() % 1000003",
    "random._inst.getstate()[1][7]",
    "os.urandom(4)",
    "os.getpid()",
    "str(threading.main_thread().native_id)",
    "time.time_ns()",
    "time.sleep(0.01)",
    "os.path.exists('starts') and open('starts').read()",
    "int(os.path.getmtime('.') * 1000)",
    "os.path.exists('.pids/' + open('/proc/self/stat').read().split()[0])",
];

const MAIN: &str = "
import os, random, selectors, sys, threading, time
own = random.Random()
import early
import helper
import report
";

/// The addresses of new objects show any difference in what Python has allocated.
const REPORT: &str = "
import __main__, early, os, random, sys, threading, time
print(os.getpid(), random.random(), __main__.own.random(), os.urandom(4).hex(), time.time_ns(), end=' | ')
print(sys.argv[1:], getattr(sys, 'orig_argv', sys.argv)[-2:], hash('a'), time.monotonic_ns(), early.VALUE)
assert threading.main_thread().native_id == os.getpid() and os.path.exists(f'.pids/{os.getpid()}')
import heapq
print([id(kind()) for kind in (object, list, dict, float, set)], [os.stat(it)[:] for it in ('.', 'helper.py')])
print(os.stat('helper.py').st_atime_ns, os.listdir('.'))
with open('starts', 'a') as file:
    file.write('x')
os.replace('starts', 'moved')
os.replace('moved', 'starts')
thread = threading.Thread(target=time.sleep, args=[0.001])
thread.start()
thread.join()
";

struct Lab<'a> {
    python: &'a str,
    folder: &'a Path,
}

impl Lab<'_> {
    fn prepare(&self, early_use: &str) {
        // The loader holds a lock while it opens the last of these modules.
        let early = format!("import os, random, sys, threading, time, mmap\nVALUE = {early_use}\n");
        fs::create_dir_all(self.folder.join(".pids")).unwrap();
        for (name, text) in [("main", MAIN), ("early", &early), ("helper", ""), ("report", REPORT)] {
            fs::write(self.folder.join(format!("{name}.py")), text).unwrap();
        }
    }

    fn program(&self, start: u32) -> Program {
        let (mut program, mut host) = (Program::new("/bin/sh", self.folder, 0), Host::default());
        host.mounts = vec![Mount::new("/", "/", false), Mount::new("/node", self.folder, true)];
        host.temporary = self.folder.parent().map(Into::into);
        let script = r#": >".pids/$$"; exec "$0" -S /node/main.py "$@""#;
        let words = ["-c", script, self.python, &start.to_string(), &(10_000 + start / 2).to_string()];
        (program.arguments, program.host) = (words.map(Into::into).into(), Some(host));
        program
    }

    /// The output of each start, and how many starts were skipped. `None` without virtual time. With
    /// `copies`, the last start continues in a snapshot of the engine.
    fn run(&self, starts: u32, cache: &StartupCache, mut copies: bool) -> Option<(Vec<String>, u32)> {
        let before = Costs::so_far();
        let mut engine = Engine::new(Settings { seed: 1, shares_cpu: true, steps_max: u64::MAX });
        engine.share_startups(cache.clone());
        engine.network().add_host(1, None);
        let mut outputs = Vec::new();
        for start in 0..starts {
            match engine.start(1, self.program(start)) {
                Err(error @ Error::Unavailable(_)) => {
                    skip(&error.to_string());
                    return None;
                }
                result => result.unwrap(),
            }
            let (end, mut output) = (engine.now() + Duration::from_millis(1500), String::new());
            while engine.advance(end) {
                while let Some((at, _, event)) = engine.take_event() {
                    match event {
                        Event::Output(_, bytes) => output += &String::from_utf8_lossy(&bytes),
                        Event::Exited(status) => assert!(status.success(), "{output}"),
                        Event::Notice(_) => {}
                        other => write!(output, "{at:?} {other:?}").unwrap(),
                    }
                }
                if start + 1 == starts && !output.is_empty() && std::mem::take(&mut copies) {
                    engine = engine.save().unwrap().restore().unwrap();
                }
            }
            outputs.push(output);
        }
        let costs = Costs::so_far().since(&before).to_string();
        let skipped = costs.lines().find_map(|line| line.strip_suffix("starts of Python skipped"));
        Some((outputs, skipped.map_or(0, |count| count.trim().parse().unwrap())))
    }
}

// One test, because a process that another one starts could hold a program's pipes open.
#[test]
fn a_snapshot_of_a_start_changes_no_run() {
    let python = Command::new("python3").args(["-c", "import sys; print(sys.executable, end='')"]).output();
    let python = String::from_utf8(python.unwrap().stdout).unwrap();
    let temporary = tempfile::tempdir().unwrap();
    let lab = Lab { python: &python, folder: &temporary.path().canonicalize().unwrap().join("lab") };
    ovid_engine::pin_thread(0);
    lab.prepare("0");
    let Some((expected, 0)) = lab.run(5, &StartupCache::new(0), false) else { return };
    let fresh: BTreeSet<_> = expected.iter().flat_map(|it| it.split(' ').take(5)).collect();
    assert_eq!(fresh.len(), 5 * 5, "no id, random number or time repeats: {expected:#?}");

    let hashes: Vec<_> = expected.iter().map(|it| it.split("] ").nth(2).unwrap().split(' ').next()).collect();
    assert!(hashes.windows(2).all(|pair| pair[0] != pair[1]), "a restart has another hash seed: {hashes:?}");

    // The first start finds the cut, and there are two hash seeds.
    let cache = StartupCache::new(u64::MAX);
    let (outputs, skipped) = lab.run(5, &cache, true).unwrap();
    assert_eq!(outputs, expected);
    if cache.bytes() == 0 && !Path::new("/proc/self/pagemap").exists() {
        return skip("the kernel does not show which pages a process has written");
    }
    assert_eq!(skipped, 2);
    let small = StartupCache::new(cache.bytes() * 3 / 4);
    assert_eq!(lab.run(4, &small, false).unwrap(), (expected[..4].to_vec(), 0), "each evicts the other");
    assert!(small.bytes() < cache.bytes());

    // The same cache must notice that a source has changed.
    let count = if std::env::var_os("OVID_ALL_SEEDS").is_some() { EARLY_USES.len() } else { 3 };
    for (number, early_use) in EARLY_USES[..count].iter().enumerate() {
        lab.prepare(early_use);
        let cache = if number == 0 { cache.clone() } else { StartupCache::new(u64::MAX) };
        let (outputs, skipped) = lab.run(5, &cache, false).unwrap();
        assert_eq!(outputs, lab.run(5, &StartupCache::new(0), false).unwrap().0, "{early_use}");
        assert!(skipped > 0, "{early_use}");
    }
}
