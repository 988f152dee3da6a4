//! Runs each workload, with the defaults of `ovid test`, against a correct store and against wrong ones.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_checkers::history::Validity;
use ovid_maelstrom::results::report;
use ovid_maelstrom::run::{Input, Output, Phase, Run, Settings};
use ovid_search::{Entry, Report, Selection};
use serde_json::{Map, Value, json};

use crate::file::System;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    None,
    /// A request sees the state at its arrival, but writes a millisecond later.
    Races,
    /// The restart drops the keys that have not been written in the last five seconds.
    LosesColdKeys,
    /// The same, but only the committed offsets.
    LosesColdCommits,
    /// The restart drops the last write, with any that overlap it and so may have followed it.
    LosesLastWrite,
    /// The first addition after the restart is applied twice.
    AddsTwice,
    /// Until this second, n2 sees only what was written before the crash.
    LagsUntil(u64),
    /// Only n2 sees the additions that were sent during the crash.
    Diverges,
    /// After the restart, reads of key 0 fail.
    CannotRead,
}

/// Every workload's data is lists of numbers.
type Lists = SortedMap<String, Vec<i64>>;

struct Store {
    bug: Bug,
    lists: Lists,
    before_crash: Lists,
    writes: Vec<(String, Time)>,
    additions_while_down: i64,
}

impl Store {
    fn restart(&mut self, now: Time) {
        self.before_crash = self.lists.clone();
        let writes = &self.writes;
        let is_hot = |key: &String| writes.iter().any(|(it, at)| it == key && now.since(*at).as_secs() < 5);
        match self.bug {
            Bug::LosesColdKeys => self.lists.retain(|key, _| is_hot(key)),
            Bug::LosesColdCommits => self.lists.retain(|key, _| is_hot(key) || !key.starts_with("commit")),
            Bug::LosesLastWrite => {
                let last = writes.last().unwrap().1;
                for (key, _) in writes.iter().filter(|(_, at)| last.since(*at).as_millis() <= 1) {
                    self.lists.get_mut(key).unwrap().pop();
                }
            }
            _ => {}
        }
    }

    /// Executes a request, reading from `view`.
    fn execute(&mut self, now: Time, node: u32, request: &Value, mut view: Lists) -> Value {
        let number = |name: &str| request[name].as_i64().unwrap_or_default();
        let key = request.get("key").map_or(String::new(), |key| key.to_string().replace('"', ""));
        let kind = request["type"].as_str().unwrap();
        let is_read = matches!(kind, "read" | "poll") || kind == "txn" && now >= at(FINAL_S);
        if (at(CRASH_S)..at(RESTART_S)).contains(&now) {
            self.additions_while_down += number("delta");
            return json!({"type": "error", "code": 13});
        } else if self.bug == Bug::CannotRead && now >= at(RESTART_S) && is_read && key == "0" {
            return json!({"type": "error", "code": 11});
        } else if matches!(self.bug, Bug::LagsUntil(end) if (at(RESTART_S)..at(end)).contains(&now))
            && node == 2
            && is_read
        {
            view = self.before_crash.clone();
        }
        let list = view.get(&key).cloned().unwrap_or_default();
        let mut append = |view: &mut Lists, key: &str, value: i64| {
            view.entry(key.to_owned()).or_default().push(value);
            self.lists.insert(key.to_owned(), view[key].clone());
            self.writes.push((key.to_owned(), now));
            json!({"offset": view[key].len() - 1, "id": view[key].len()})
        };
        match kind {
            "init" | "topology" => json!({}),
            "cas" if list.last() != Some(&number("from")) => json!({"type": "error", "code": 22}),
            "read" if !key.is_empty() => json!({"value": list.last()}),
            "read" => {
                let extra =
                    if self.bug == Bug::Diverges && node == 2 { self.additions_while_down } else { 0 };
                json!({"messages": list, "value": list.iter().sum::<i64>() + extra})
            }
            "add" if self.bug == Bug::AddsTwice && now >= at(RESTART_S) => {
                self.bug = Bug::None;
                append(&mut view, &key, 2 * number("delta"))
            }
            "txn" => {
                let step = |step: &Value| {
                    let key = step[1].to_string();
                    match step[2].as_i64() {
                        Some(value) => drop(append(&mut view, &key, value)),
                        None => return json!(["r", step[1], view.get(&key)]),
                    }
                    step.clone()
                };
                json!({"txn": request["txn"].as_array().unwrap().iter().map(step).collect::<Vec<_>>()})
            }
            "poll" | "commit_offsets" | "list_committed_offsets" => {
                let offsets = request["offsets"].as_object().cloned().unwrap_or_default();
                for (key, offset) in offsets.iter().filter(|_| kind == "commit_offsets") {
                    append(&mut view, &format!("commit {key}"), offset.as_i64().unwrap());
                }
                logs(&view, offsets)
            }
            _ => append(&mut view, &key, ["value", "to", "message", "delta", "msg"].map(number).iter().sum()),
        }
    }
}

fn logs(view: &Lists, offsets: Map<String, Value>) -> Value {
    let polled = |(key, from): (String, Value)| {
        let log = (0_u64..).zip(view.get(&key).into_iter().flatten());
        let messages: Vec<_> = log.filter(|(offset, _)| Some(*offset) >= from.as_u64()).collect();
        (key, json!(messages))
    };
    let committed = view.iter().filter_map(|(key, list)| Some((key.strip_prefix("commit ")?, list.last()?)));
    json!({"msgs": offsets.into_iter().map(polled).collect::<Map<_, _>>(), "offsets": committed.collect::<SortedMap<_, _>>()})
}

fn at(second: u64) -> Time {
    Time::ZERO + Duration::from_secs(second)
}

/// Returns the report, and the number of rounds of final reads.
fn test(settings: &str, bug: Bug, seed: u64) -> (Report, u32) {
    let system =
        System::parse(&format!("client = 'c'\n{settings}\n[servers]\nrun = 's'\ncount = 2"), "".as_ref())
            .unwrap();
    let has_registers = settings.contains("rw-register");
    let options = system.workload.as_ref().unwrap();
    let settings =
        Settings { time_limit: Duration::from_secs(system.time_limit_s), ..options.settings(seed) };
    let mut run = Run::new(settings.clone(), options.workload.load(&settings));
    run.select(Selection::default());
    run.make_thorough(system.progress_timeout, None);
    let (lists, writes) = (Lists::new(), Vec::new());
    let mut store = Store { bug, before_crash: lists.clone(), lists, writes, additions_while_down: 0 };
    let mut faults = VecDeque::from([(at(CRASH_S), false), (at(RESTART_S), true)]);
    let (mut now, mut requests) = (Time::ZERO, VecDeque::<(Time, u32, Value, Option<Lists>)>::new());
    while run.phase() != Phase::Over {
        if let Some((_, has_ended)) = faults.front().copied().filter(|&(due, _)| due <= now) {
            faults.pop_front();
            run.apply(now, &Entry::Fault { has_ended });
            if has_ended {
                store.restart(now);
            }
        }
        let outputs = if requests.front().is_some_and(|request| request.0 <= now) {
            let (_, node, message, view) = requests.pop_front().unwrap();
            let (request, view) = (&message["body"], view.unwrap_or_else(|| store.lists.clone()));
            let mut reply = store.execute(now, node, request, view);
            for step in reply["txn"].as_array_mut().into_iter().flatten().filter(|_| has_registers) {
                step[2] = step[2].as_array().and_then(|list| list.last()).unwrap_or(&step[2]).clone();
            }
            if reply.get("type").is_none() {
                reply["type"] = format!("{}_ok", request["type"].as_str().unwrap()).into();
            }
            reply["in_reply_to"] = request["msg_id"].clone();
            let line = json!({"src": message["dest"], "dest": message["src"], "body": reply}).to_string();
            run.handle(now, Input::Line { node, line: line.as_bytes() })
        } else {
            run.handle(now, Input::Timeout)
        };
        for output in outputs {
            if let Output::Write { node, line } = output {
                let view = (bug == Bug::Races).then(|| store.lists.clone());
                let due = now + Duration::from_millis(1);
                requests.push_back((due, node, serde_json::from_slice(&line).unwrap(), view));
            }
        }
        let due = [run.deadline(), requests.front().map(|it| it.0), faults.front().map(|it| it.0)];
        now = due.into_iter().flatten().fold(now + Duration::from_secs(1), Time::min).max(now);
    }
    (report::of(&run, options, Duration::ZERO), run.final_reads().map_or(0, |reads| reads.rounds))
}

/// Checks that at least `count` of five seeds give this result.
#[track_caller]
fn expect(settings: &str, bug: Bug, validity: Validity, count: usize) {
    let reports = [1, 2, 3, 4, 5].map(|seed| test(settings, bug, seed).0);
    let others: Vec<_> = reports.iter().filter(|report| report.validity != validity).collect();
    let findings: Vec<_> = others.iter().map(|report| (report.validity, &report.findings)).collect();
    assert!(5 - others.len() >= count, "{settings} with {bug:?}: {findings:?}");
}

const LIN_KV: &str = "workload = 'lin-kv'";
const SET: &str = "workload = 'broadcast'";
const COUNTER: &str = "workload = 'pn-counter'";
const IDS: &str = "workload = 'unique-ids'";
const KAFKA: &str = "workload = 'kafka'\nkey-count = 3\nmax-writes-per-key = 4";
const LISTS: &str = "workload = 'txn-list-append'";
const WEAK_LISTS: &str = "workload = 'txn-list-append'\nconsistency-models = 'read-committed'";
const WEAK_REGISTERS: &str = "workload = 'txn-rw-register'\nconsistency-models = 'read-committed'";
const CRASH_S: u64 = 12;
const RESTART_S: u64 = 15;
const FINAL_S: u64 = 21;

#[test]
fn a_correct_store_passes_in_one_round() {
    for settings in [LIN_KV, SET, COUNTER, IDS, KAFKA, LISTS, WEAK_LISTS, WEAK_REGISTERS] {
        for seed in 1..=5 {
            let (report, rounds) = test(settings, Bug::None, seed);
            assert!(report.validity == Validity::Valid && rounds <= 1, "{settings}: {:?}", report.findings);
        }
    }
}

#[test]
fn bursts_expose_races() {
    for settings in [LIN_KV, SET, COUNTER, IDS, KAFKA, LISTS, WEAK_LISTS] {
        expect(settings, Bug::Races, Validity::Invalid, 4);
    }
}

#[test]
fn keys_that_are_no_longer_in_use_are_read_again() {
    for settings in [KAFKA, LISTS, WEAK_LISTS, WEAK_REGISTERS] {
        expect(settings, Bug::LosesColdKeys, Validity::Invalid, 5);
    }
    expect(KAFKA, Bug::LosesColdCommits, Validity::Invalid, 5);
    // A seed with long-lived keys may have no cold one.
    expect(LIN_KV, Bug::LosesColdKeys, Validity::Invalid, 3);
}

#[test]
fn no_later_write_hides_a_loss() {
    for settings in [LIN_KV, SET, IDS, WEAK_LISTS] {
        expect(settings, Bug::LosesLastWrite, Validity::Invalid, 5);
    }
}

#[test]
fn indeterminate_additions_do_not_excuse_a_counter() {
    expect("workload = 'g-counter'", Bug::AddsTwice, Validity::Invalid, 3);
    expect("workload = 'g-counter'", Bug::Diverges, Validity::Invalid, 5);
}

#[test]
fn final_reads_repeat_until_they_pass_or_the_limit_ends() {
    for settings in [SET, COUNTER, KAFKA, WEAK_LISTS] {
        let (report, rounds) = test(settings, Bug::LagsUntil(60), 1);
        assert!(report.validity == Validity::Valid && rounds > 1, "{settings}: {:?}", report.findings);
        assert_eq!(test(settings, Bug::LagsUntil(100), 1).0.validity, Validity::Invalid, "{settings}");
        let patient = format!("{settings}\nprogress-timeout = 90");
        assert_eq!(test(&patient, Bug::LagsUntil(100), 1).0.validity, Validity::Valid, "{settings}");
    }
}

#[test]
fn a_key_that_cannot_be_read_is_no_pass() {
    let (report, _) = test(LIN_KV, Bug::CannotRead, 1);
    assert_eq!(report.validity, Validity::Unknown);
    assert!(report.findings[0].what.contains("never answered the final reads of 1 of"));
}
