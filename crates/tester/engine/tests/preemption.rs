//! Holding threads between their system calls finds races and deadlocks in each language, and nothing else.

#![cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
#![allow(clippy::unwrap_used, reason = "this is a test")]

#[path = "../../../../tests/support/size.rs"]
mod tiers;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_engine::{Coverage, Engine, Event, Hold, Preemption, Program, Settings, Strategy, Stream};
use tempfile::TempDir;

struct Subject {
    source: PathBuf,
    command: Vec<String>,
    folder: TempDir,
    /// Instead of that of each seed.
    strategy: Option<Strategy>,
}

impl Subject {
    /// In the commands, `SOURCE` is the file, and `OUT` a folder.
    fn build(file: &str, build: &str, run: &str) -> Option<Self> {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/programs/races").join(file);
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("node")).unwrap();
        let words = |command: &str| -> Vec<String> {
            let out = folder.path().to_str().unwrap();
            command
                .split(' ')
                .map(|it| it.replace("OUT", out).replace("SOURCE", source.to_str().unwrap()))
                .collect()
        };
        let (build, command) = (words(build), words(run));
        let Ok(status) = Command::new(&build[0]).args(&build[1..]).status() else {
            assert!(std::env::var_os("CI").is_none(), "{} is missing", build[0]);
            return None;
        };
        assert!(status.success());
        Some(Self { source, command, folder, strategy: None })
    }

    fn start(&self, way: &str, seed: u64, holds: u64, patches_calls: bool) -> Engine {
        let mut engine = Engine::new(Settings { seed, shares_cpu: false, steps_max: u64::MAX });
        let mut preemption = Preemption::new(seed, Duration::from_millis(20), holds);
        preemption.strategy = self.strategy.unwrap_or(preemption.strategy);
        engine.set_preemption(0..1, Some(preemption));
        let mut program = Program::new(&self.command[0], self.folder.path().join("node"), 0);
        program.arguments = self.command[1..].iter().map(Into::into).chain([way.into()]).collect();
        program.patches_calls = patches_calls;
        engine.start(0, program).unwrap();
        engine
    }

    fn run(&self, way: &str, seed: u64, holds: u64) -> (String, Vec<(u32, Hold)>) {
        finish(&mut self.start(way, seed, holds, true))
    }

    fn line_with(&self, mark: &str) -> String {
        let line = std::fs::read_to_string(&self.source).unwrap().lines().position(|it| it.ends_with(mark));
        format!("{}:{}", self.source.file_name().unwrap().display(), line.unwrap() + 1)
    }

    fn check_unlock(&self) {
        let mut runs = SEEDS.map(|seed| (seed, self.run("correct", seed, u64::MAX)));
        let found = runs.find(|(_, (_, holds))| holds.iter().any(|it| it.1.text.contains("at an unlock")));
        let (seed, run) = found.expect("a thread is followed to its unlock");
        assert_eq!(run.0, CORRECT);
        assert_eq!(finish(&mut self.start("correct", seed, u64::MAX, false)), run);
    }

    fn check_awaited_hold(&self) {
        let (mut engine, end) =
            (self.start("correct", 1, u64::MAX, true), Time::ZERO + Duration::from_secs(3));
        assert!(!engine.await_hold(0, true), "the program has no threads yet");
        while !engine.await_hold(0, true) {
            assert!(engine.advance(end));
        }
        while engine.take_awaited_hold().is_none() {
            assert!(engine.advance(end));
        }
        let later_ns = engine.now().as_nanos() + 2_000_000;
        let (count, holds) = finish(&mut engine);
        assert_eq!(count, CORRECT);
        assert!(holds.iter().any(|it| it.1.during_ns.contains(&later_ns)), "{holds:?}");
    }

    fn check_coverage(&self, seed: u64, racy_run: &(String, Vec<(u32, Hold)>)) {
        let coverage = Coverage::new(true);
        assert_eq!(&coverage.measure(0, || self.run("racy", seed, u64::MAX)), racy_run);
        let is_reached = |mark| {
            let name = self.line_with(mark);
            let mut lines = coverage.lines(0).into_iter();
            lines
                .find(|it| format!("{}:{}", it.file, it.number).ends_with(&name))
                .map(|it| it.first_run.is_some())
        };
        // An older Python says that it is not measured.
        if coverage.omissions().is_empty() || self.source.extension().unwrap() != "py" {
            assert_eq!([is_reached("RACE"), is_reached("DEADLOCK")], [Some(true), Some(false)]);
        }
    }

    /// The seeds in which a race of schedules.c happens.
    fn failures(&mut self, strategy: Strategy, way: &str) -> Vec<u64> {
        self.strategy = Some(strategy);
        (1..=80).filter(|&seed| self.run(way, seed, u64::MAX).0 != CORRECT).collect()
    }

    /// The strategy finds a race that another seldom does, keeps a correct program correct, and repeats.
    /// Returns the first failing run's holds.
    fn check_strategy(&mut self, strategy: Strategy, way: &str, other: Strategy) -> Vec<(u32, Hold)> {
        let (by_other, found) = (self.failures(other, way), self.failures(strategy, way));
        assert!(found.len() > 2 * by_other.len().max(1), "{found:?} {by_other:?}");
        let failure = self.run(way, found[0], u64::MAX);
        assert_eq!(failure.0, "0\n");
        assert_eq!(finish(&mut self.start(way, found[0], u64::MAX, false)), failure);
        assert_eq!(Coverage::new(false).measure(0, || self.run(way, found[0], u64::MAX)), failure);
        assert_eq!(self.run(way, found[0], failure.1.len() as u64), failure);
        for seed in 1..=tiers::size(4, 40) {
            let correct = self.run("correct", seed, u64::MAX);
            assert_eq!(correct.0, CORRECT);
            assert_eq!(self.run("correct", seed, u64::MAX), correct);
        }
        failure.1
    }

    fn check(&self) {
        for seed in 1..=tiers::size(1, 3) {
            let (count, holds) = self.run("correct", seed, u64::MAX);
            assert_eq!(count, CORRECT);
            assert!(holds.len() > 3, "{holds:?}");
            assert_eq!(self.run("racy", seed, 0), (CORRECT.to_owned(), Vec::new()));
        }
        self.check_unlock();
        self.check_awaited_hold();
        let line = self.line_with("RACE");
        let runs = SEEDS.map(|seed| (seed, self.run("racy", seed, u64::MAX)));
        let names_line =
            |holds: &[(u32, Hold)]| holds.iter().any(|it| it.1.text.contains(&format!("at {line}")));
        // A torn slice can also crash Go.
        let mut failures =
            runs.filter(|(_, (count, holds))| !["", CORRECT].contains(&count.as_str()) && names_line(holds));
        let (seed, failure) = failures.next().expect("the race is found");
        assert!(failure.0.trim().parse::<u32>().unwrap() < 200);

        // Neither the guest, nor probes, nor a snapshot, nor a limit on later holds changes a run.
        assert_eq!(finish(&mut self.start("racy", seed, u64::MAX, false)), failure);
        self.check_coverage(seed, &failure);
        let mut engine = self.start("racy", seed, u64::MAX, true);
        let longest = failure.1.iter().map(|it| &it.1.during_ns).max_by_key(|it| it.end - it.start).unwrap();
        while engine.advance(Time::from_nanos(longest.start + 1)) {}
        let mut snapshot = engine.save().unwrap();
        assert_eq!(finish(&mut snapshot.restore().unwrap()), failure);
        let starts = |holds: &[(u32, Hold)]| holds.iter().map(|it| it.1.during_ns.start).collect::<Vec<_>>();
        assert_eq!(starts(&self.run("racy", seed, 3).1), starts(&failure.1[..3]));

        assert_eq!(engine.deadlocks().unwrap(), []);
        assert_eq!(finish(&mut engine), failure);
        let mut engines = SEEDS.map(|seed| self.start("deadlock", seed, u64::MAX, true));
        let stuck = engines.find_map(|mut engine| finish(&mut engine).0.is_empty().then_some(engine));
        let stacks = stuck.expect("the deadlock is found").deadlocks().unwrap();
        assert!(stacks[0].1.contains(&self.line_with("DEADLOCK")), "{stacks:?}");
    }
}

fn finish(engine: &mut Engine) -> (String, Vec<(u32, Hold)>) {
    while engine.advance(Time::ZERO + Duration::from_secs(3)) {}
    let mut output = String::new();
    while let Some((_, _, event)) = engine.take_event() {
        match event {
            Event::Output(Stream::Out, bytes) => output += &String::from_utf8_lossy(&bytes),
            Event::Failed(_) | Event::Notice(ovid_engine::Notice::Unpreempted(_)) => panic!("{event:?}"),
            _ => {}
        }
    }
    (output, engine.holds())
}

#[test]
fn in_c_even_within_one_instruction() {
    Subject::build("counter.c", "cc -g -O1 -pthread -o OUT/counter SOURCE", "OUT/counter")
        .inspect(Subject::check);
}

#[test]
fn in_go_without_symbols() {
    Subject::build("counter.go", "go build -ldflags=-s -o OUT/counter SOURCE", "OUT/counter")
        .inspect(Subject::check);
}

#[test]
fn in_java_inside_a_standard_collection() {
    let run = "java -Xmx64m -XX:+UseSerialGC -cp OUT Counter";
    Subject::build("Counter.java", "javac -d OUT SOURCE", run).inspect(Subject::check);
}

#[test]
fn in_python_only_where_it_can_switch_and_beside_a_busy_loop() {
    let Some(subject) = Subject::build("counter.py", "python3 -c pass", "python3 SOURCE") else { return };
    subject.check();
    let spinning = subject.run("spinning", 1, u64::MAX);
    assert_eq!(spinning.0, CORRECT);
    assert_eq!(subject.run("spinning", 1, u64::MAX), spinning);
}

#[test]
fn a_program_that_gets_messages_has_few_holds_while_none_arrive() {
    let Some(subject) = Subject::build("ticker.c", "cc -g -pthread -o OUT/ticker SOURCE", "OUT/ticker")
    else {
        return;
    };
    let late_holds = |messages_until_ms: u64| {
        let mut engine = subject.start("", 1, u64::MAX, true);
        for at_ms in (0..messages_until_ms).step_by(5) {
            while engine.advance(Time::ZERO + Duration::from_millis(at_ms)) {}
            engine.write(0, b"message\n");
        }
        finish(&mut engine).1.iter().filter(|it| it.1.during_ns.start > 1_000_000_000).count()
    };
    let [without_messages, idle, busy] = [0, 500, 3000].map(late_holds);
    assert!(3 * idle < without_messages.min(busy), "{without_messages} {idle} {busy}");
}

#[test]
fn an_awaited_hold_can_begin_while_a_strategy_watches_every_place() {
    let build = "cc -g -pthread -o OUT/counter SOURCE";
    let Some(mut subject) = Subject::build("counter.c", build, "OUT/counter") else { return };
    subject.strategy = Some(Strategy::Pos);
    let is_held_in_first_round = |seed| {
        let mut engine = subject.start("correct", seed, u64::MAX, true);
        while !engine.await_hold(0, true) {
            assert!(engine.advance(Time::ZERO + Duration::from_secs(3)));
        }
        let end = engine.now() + Duration::from_millis(8);
        while engine.advance(end) {}
        engine.take_awaited_hold().is_some()
    };
    assert!(SEEDS.into_iter().any(is_held_in_first_round));
}

fn schedules(flag: &str) -> Option<Subject> {
    Subject::build("schedules.c", &format!("cc -g -pthread {flag} -o OUT/schedules SOURCE"), "OUT/schedules")
}

#[test]
fn barriers_stop_a_whole_crowd_at_one_line() {
    let Some(mut subject) = schedules("-O0") else { return };
    let holds = subject.check_strategy(Strategy::Barriers, "crowd", Strategy::Delays);
    assert!(holds.iter().filter(|it| it.1.place.starts_with(&subject.line_with("CROWD"))).count() > 20);
}

#[test]
fn ranks_make_a_crowd_act_as_one_thread() {
    let Some(mut subject) = schedules("-O0") else { return };
    subject.check_strategy(Strategy::Ranks, "crowd", Strategy::Pos);
}

#[test]
fn pos_switches_threads_at_many_places_in_a_row() {
    let Some(mut subject) = schedules("-O0") else { return };
    subject.check_strategy(Strategy::Pos, "alternation", Strategy::Delays);
}

#[test]
fn pct_lets_one_thread_stand_still_with_few_switches() {
    let Some(mut subject) = schedules("-O0") else { return };
    let holds = subject.check_strategy(Strategy::Pct, "standstill", Strategy::Delays);
    subject.strategy = Some(Strategy::Pos);
    let by_pos = (1..=10).map(|seed| subject.run("standstill", seed, u64::MAX).1.len()).max().unwrap();
    assert!(2 * holds.len() < by_pos, "{by_pos} {holds:?}");
}

#[test]
fn neither_more_code_nor_a_library_hides_a_race() {
    let library = Subject::build("with_library.sh", "sh SOURCE OUT", "OUT/schedules");
    let subjects = ["-O0", "-DUNUSED", "-DUSED"].map(schedules).into_iter().chain([library]).flatten();
    let counts: Vec<_> = subjects.map(|mut it| it.failures(Strategy::Pos, "alternation").len()).collect();
    assert!(counts.iter().all(|&it| it > 0 && 2 * it >= counts[0]), "{counts:?}");
}

#[test]
fn the_busiest_thread_is_named_with_its_stack() {
    let Some(subject) = Subject::build("busy.c", "cc -g -pthread -o OUT/busy SOURCE", "OUT/busy") else {
        return;
    };
    let mut engine = subject.start("", 1, 0, true);
    // The poller must outweigh the start of the main thread, even if the machine is busy meanwhile.
    while engine.now() < Time::ZERO + Duration::from_secs(10) {
        engine.advance(Time::ZERO + Duration::from_secs(10));
        while engine.take_event().is_some() {}
    }
    let text = engine.describe_busiest(|host| format!("n{host}")).join("\n");
    assert!(text.starts_with("The busiest is thread 2 of `busy` (counted by age) on n0."), "{text}");
    assert!(text.contains("in poll_for_ever") && !text.contains("in main"), "{text}");
}

const CORRECT: &str = "200\n";
const SEEDS: std::ops::Range<u64> = 1..30;
