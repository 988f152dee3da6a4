//! The TOML of a saved failure. Reading it also checks that the system still allows its faults.
//!
//! The table `run` comes last, so that a file which has lost its end is refused.
//!
//! A step's `bytes` is its length, rounded down to a power of two. One in `one-in` steps of the run was such
//! a step.

use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use ovid_agent::text::printable;
use ovid_cluster::{Fault, Kind, SECONDS_MAX, micros};
use ovid_engine::links::Cut;
use ovid_search::{Cause, Machine, RunHash, Selection};
use ovid_shell::unknown;

use super::failure::{Failure, Owner, SavedFault, numbered};
use super::sequel;
use super::source::SavedHold;
use crate::args::saved::ATTEMPTS_MAX;
use crate::file::System;
use crate::file::document::{self, Item, Mistake, Table};
use crate::schedule::crash_point::CrashPoint;
use crate::schedule::exact::has_choices;
use crate::schedule::plan;
use crate::schedule::watchers::label::{Label, VERBS};
use crate::schedule::watchers::trail::{FAULTS_MAX, STEPS_MAX};
use crate::schedule::watchers::trigger::Trigger;
use crate::schedule::{Case, Schedule};

pub(super) fn write(
    system: &System,
    failure: &Failure,
    cause: Option<&Cause>,
    is_provisional: bool,
) -> String {
    // A file has the lowest version that has its keys, so that colleagues with an earlier ovid can read it.
    let is_swept = failure.case.schedule.has_gaps() || failure.faults.iter().any(|it| it.fault.withheld > 0);
    let has_machine = failure.case.machine != Machine::first();
    let versions = [
        (5, failure.case.late_line.is_some()),
        (4, has_machine || failure.case.hold_point.is_some()),
        (3, is_swept || failure.seeds > 0),
        (2, !failure.sequel.is_empty()),
    ];
    let version = versions.into_iter().find(|&(_, is_needed)| is_needed).map_or(1, |(version, _)| version);
    let mut lines = vec![HEADER.to_owned()];
    if let Some(cause) = cause {
        let text = printable(&system.redaction.text(&cause.to_string()), "\n").into_owned();
        lines.extend(text.lines().map(|line| format!("# {line}")));
    }
    lines.push(format!("version = {version}"));
    lines.push(match &failure.owner {
        Owner::System(name) => format!("system = {}", string(name)),
        Owner::Command(line) => format!("command = {}", string(line)),
    });
    lines.extend(failure.test.iter().map(|name| format!("test = {}", string(name))));
    lines.push(format!("finding = {}", string(&failure.finding)));
    lines.push(format!("symptom = {}", string(&failure.symptom)));
    lines.push(format!("attempts = {}", failure.attempts));
    lines.extend((failure.seeds > 0).then(|| format!("seeds = {}", failure.seeds)));
    lines.extend(is_provisional.then(|| "provisional = true".to_owned()));
    lines.extend(failure.faults.iter().flat_map(|saved| write_fault(system, saved)));
    if let Some(hold) = &failure.hold {
        let tables =
            [("[hold]", hold)].into_iter().chain(failure.sequel.iter().map(|it| ("[[hold.then]]", it)));
        for (header, saved) in tables {
            lines.push(format!("\n{header}\nplace = {}", string(&saved.place)));
            lines.push(format!("lines = {}", list(saved.lines.iter().map(|line| string(line)))));
        }
    }
    let Case { seed, time_limit_s, selection, late_line, holds, hold_point, schedule, .. } = &failure.case;
    // TOML's integers have 63 bits.
    let seed = if i64::try_from(*seed).is_ok() { seed.to_string() } else { format!("\"{seed}\"") };
    lines.push(format!("\n[run]\nseed = {seed}\ntime-limit = {time_limit_s}"));
    let points = list(schedule.gaps().map(|it| string(&CrashPoint::of(system, it).to_string())));
    lines.extend(schedule.has_gaps().then(|| format!("crash-point = {points}")));
    lines.extend(selection.faults.iter().map(|numbers| format!("only-faults = \"{numbers}\"")));
    lines.extend(selection.requests.iter().map(|numbers| format!("only-requests = \"{numbers}\"")));
    lines.extend(late_line.iter().map(|late| format!("late-line = {}", string(&late.to_string()))));
    lines.extend((late_line.is_some() && !selection.tests.is_empty()).then(|| "alone = true".to_owned()));
    lines.extend(holds.map(|count| format!("holds = {count}")));
    lines.extend(has_machine.then(|| format!("machine = \"{}\"", failure.case.machine)));
    lines.extend(hold_point.map(|point| format!("hold-point = \"{point}\"")));
    lines.push(format!("hash = \"{}\"\n", failure.hash));
    lines.join("\n")
}

/// Checks the version, and says which test a file belongs to.
pub(super) fn owner(source: &str) -> Result<Owner, Mistake> {
    let document = document::parse(source)?;
    let root = Item::root(source, &document);
    let version = root.entries()?.into_iter().find(|item| item.key == "version");
    let version = version.ok_or_else(|| root.mistake("`version` is missing, so this is no saved failure"))?;
    if version.integer(1..=u64::MAX)? > VERSION {
        return Err(version.mistake("a later version of ovid has written this file; upgrade ovid"));
    }
    let top = root.table(&KEYS, |_| None)?;
    match (top.get("system"), top.get("command")) {
        (Some(name), None) => Ok(Owner::System(name.text()?.to_owned())),
        (None, Some(line)) => Ok(Owner::Command(line.text()?.to_owned())),
        _ => Err(root.mistake("the file needs either `system` or `command`")),
    }
}

/// Whether ovid has saved the file without being asked to. A damaged file does not say so.
pub(super) fn is_provisional(source: &str) -> bool {
    document::parse(source).is_ok_and(|document| {
        let top = Item::root(source, &document).table(&KEYS, |_| None);
        top.and_then(|top| flag(&top, "provisional")).unwrap_or(false)
    })
}

pub(super) fn read(system: &System, owner: Owner, source: &str) -> Result<Failure, Mistake> {
    let document = document::parse(source)?;
    let top = Item::root(source, &document).table(&KEYS, |_| None)?;
    let run = required(&top, "run")?.table(&RUN_KEYS, |_| None)?;
    let points: Vec<CrashPoint> = items(&run, "crash-point").map(parsed).collect::<Result<_, _>>()?;
    // The system may have lost a fault that the saved ones do not include.
    let entries = points.iter().filter_map(|point| point.entry(system)).collect();
    let mut tests = Vec::new();
    if flag(&run, "alone")? {
        let item = required(&top, "test")?;
        tests.push(system.redaction.restore(item.text()?).map_err(|error| item.mistake(error.to_string()))?);
    }
    let case = Case {
        seed: parsed(required(&run, "seed")?)?,
        time_limit_s: required(&run, "time-limit")?.integer(0..=SECONDS_MAX)?,
        selection: Selection {
            requests: optional(&run, "only-requests")?,
            faults: optional(&run, "only-faults")?,
            tests,
        },
        late_line: optional(&run, "late-line")?,
        holds: optional(&run, "holds")?,
        hold_point: optional(&run, "hold-point")?,
        takes_stacks: false,
        machine: optional::<Machine>(&run, "machine")?.unwrap_or_default().or(Machine::first()),
        reseed: None,
        schedule: Schedule { entries, ..Schedule::default() },
    };
    let mut faults = Vec::<SavedFault>::new();
    for item in items(&top, "faults") {
        faults.push(read_fault(system, case.seed, &item.table(&FAULT_KEYS, |_| None)?)?);
        if faults.len() > FAULTS_MAX + 1
            || faults.iter().filter(|it| it.fault.kind.destroys_data()).count() > 1
        {
            let most = FAULTS_MAX + 1;
            return Err(item.mistake(format!("a file has at most {most} faults, and one that destroys data")));
        }
    }
    let hold = top.get("hold").map(|it| it.table(&["place", "lines", "then"], |_| None)).transpose()?;
    let then = hold.iter().flat_map(|it| items(it, "then")).take(sequel::LINES_MAX);
    Ok(Failure {
        path: PathBuf::new(),
        owner,
        test: optional::<String>(&top, "test")?.map(|it| system.redaction.name(&it).into_owned()),
        finding: optional(&top, "finding")?.unwrap_or_default(),
        symptom: parsed(required(&top, "symptom")?)?,
        case,
        hash: parsed::<RunHash>(required(&run, "hash")?)?.portable(),
        faults: numbered(faults),
        hold: hold.as_ref().map(|it| read_line(system, it)).transpose()?,
        sequel: then
            .map(|it| read_line(system, &it.table(&LINE_KEYS, |_| None)?))
            .collect::<Result<_, _>>()?,
        attempts: required(&top, "attempts")?.integer(1..=ATTEMPTS_MAX)?,
        seeds: match top.get("seeds") {
            Some(item) => item.integer(0..=ATTEMPTS_MAX)?,
            // Versions 1 and 2 only say that the attempts are not enough.
            None if flag(&top, "weak")? => SEEDS_OF_WEAK,
            None => 0,
        },
    })
}

fn read_line(system: &System, table: &Table<'_>) -> Result<SavedHold, Mistake> {
    let lines: Vec<_> = items(table, "lines").map(Item::word).collect::<Result<_, _>>()?;
    Ok(SavedHold::relocated(system, required(table, "place")?.text()?, &lines))
}

fn write_fault(system: &System, SavedFault { fault, at, trigger }: &SavedFault) -> Vec<String> {
    let (kind, name) = (fault.kind, |host| string(&system.name(host)));
    let seconds = |us: u64| format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
    let mut lines = vec![format!("\n[[faults]]\nkind = {}", string(&system.fault_name(kind)))];
    lines.push(if kind.cuts_links() {
        format!("links = {}", list(fault.links().map(|(from, to)| list([from, to].map(name)))))
    } else {
        format!("victims = {}", list(fault.victims.iter().copied().map(name)))
    });
    lines.extend(kind.has_amounts().then(|| format!("milliseconds = {}", list(&fault.amounts_ms))));
    lines.extend(kind.hits_datagrams().then(|| format!("percent = {}", fault.percent)));
    lines.extend(has_choices(kind).then(|| format!("seed = \"{}\"", fault.seed)));
    let flags =
        [("refuses", fault.cut == Cut::Reject), ("long", fault.is_long), ("staggered", fault.is_staggered)];
    lines.extend(flags.iter().filter(|(_, is_set)| *is_set).map(|(key, _)| format!("{key} = true")));
    lines.extend((fault.withheld > 0).then(|| format!("withheld = {}", fault.withheld)));
    lines.push(format!("at = {}\nduration = {}", seconds(micros(*at)), seconds(fault.duration_us)));
    if let Some(Trigger { host, steps, ordinal, delay }) = trigger {
        lines.push(format!("host = {}\nafter = [", name(*host)));
        for (Label { text, bytes }, rarity) in steps {
            let bytes = if *bytes == 0 { String::new() } else { format!(", bytes = {bytes}") };
            lines.push(format!("  {{ step = {}{bytes}, one-in = {rarity} }},", string(text)));
        }
        lines.push(format!("]\nordinal = {ordinal}\ndelay = {}", seconds(micros(*delay))));
    }
    lines
}

fn read_fault(system: &System, seed: u64, table: &Table<'_>) -> Result<SavedFault, Mistake> {
    let item = required(table, "kind")?;
    let name = item.text()?;
    let kind = system.faults().into_iter().find(|&kind| system.fault_name(kind) == name);
    let kind = kind.ok_or_else(|| item.mistake(format!("the system's `faults` do not include `{name}`")))?;
    let at = duration(required(table, "at")?)?;
    let mut fault = Fault {
        is_staggered: flag(table, "staggered")?,
        duration_us: micros(duration(required(table, "duration")?)?),
        is_long: flag(table, "long")?,
        cut: if flag(table, "refuses")? && kind == Kind::Partition { Cut::Reject } else { Cut::Drop },
        withheld: optional(table, "withheld")?.unwrap_or(0),
        seed: optional(table, "seed")?.unwrap_or(0),
        ..Fault::empty(kind)
    };
    let targets = plan::targets(system, seed, kind);
    if kind.cuts_links() {
        fault.cuts = read_links(system, kind, &targets, required(table, "links")?)?;
    } else {
        fault.victims = read_victims(system, kind, &targets, required(table, "victims")?)?;
    }
    fault.amounts_ms = vec![0; fault.victims.len()];
    if kind.has_amounts() {
        let item = required(table, "milliseconds")?;
        let amounts = item.list().into_iter().map(|it| it.spelling().parse::<i32>().ok().map(i64::from));
        let amounts = amounts.collect::<Option<Vec<_>>>().filter(|it| it.len() == fault.victims.len());
        fault.amounts_ms =
            amounts.ok_or_else(|| item.mistake("`milliseconds` needs a whole number for each victim"))?;
    }
    if kind.hits_datagrams() {
        fault.percent = required(table, "percent")?.integer(1..=100)?.try_into().expect("it is at most 100");
    }
    fault.text = fault.describe(system, "");
    if fault.is_staggered && !matches!(kind, Kind::Kill | Kind::PowerLoss) {
        return Err(item.mistake("only `kill` and `power-loss` can be `staggered`"));
    }
    let has_trigger = ["host", "after"].iter().any(|key| table.get(key).is_some());
    Ok(SavedFault { fault, at, trigger: has_trigger.then(|| read_trigger(system, table)).transpose()? })
}

fn read_victims(system: &System, kind: Kind, targets: &[u32], item: Item<'_>) -> Result<Vec<u32>, Mistake> {
    let victims = item.list().into_iter().map(|it| host(system, it)).collect::<Result<Vec<_>, _>>()?;
    plan::check_victims(system, kind, targets, &victims).map_err(|why| item.mistake(why))?;
    Ok(victims)
}

fn read_links(
    system: &System,
    kind: Kind,
    targets: &[u32],
    list: Item<'_>,
) -> Result<Vec<(u32, u32)>, Mistake> {
    let mut cuts = Vec::new();
    for item in list.list() {
        let [from, to] = item.list()[..] else { return Err(item.mistake("a link is a list of two hosts")) };
        let (from, to) = (host(system, from)?, host(system, to)?);
        if !plan::may_cut(targets, (from, to)) {
            return Err(item.mistake(format!("the system does not allow this fault on {}", item.spelling())));
        }
        cuts.extend(plan::cuts_of(kind, (from, to)));
    }
    Ok(cuts)
}

fn read_trigger(system: &System, table: &Table<'_>) -> Result<Trigger, Mistake> {
    let step = |item: Item<'_>| {
        let table = item.table(&["step", "bytes", "one-in"], |_| None)?;
        let words: Vec<_> = required(&table, "step")?.text()?.split_whitespace().collect();
        let step = Label::rounded(words.join(" "), optional(&table, "bytes")?.unwrap_or(0));
        if !VERBS.contains(&step.verb()) {
            return Err(item.mistake(unknown("step", step.verb(), &VERBS)));
        }
        Ok((step, required(&table, "one-in")?.integer(1..=u64::MAX)?))
    };
    let after = required(table, "after")?;
    if !(1..=STEPS_MAX).contains(&after.list().len()) {
        return Err(after.mistake(format!("`after` must have 1 to {STEPS_MAX} steps")));
    }
    Ok(Trigger {
        host: host(system, required(table, "host")?)?,
        steps: after.list().into_iter().map(step).collect::<Result<_, _>>()?,
        ordinal: optional(table, "ordinal")?.unwrap_or(0),
        delay: table.get("delay").map_or(Ok(Duration::ZERO), duration)?,
    })
}

fn host(system: &System, item: Item<'_>) -> Result<u32, Mistake> {
    plan::host_named(system, item.text()?).map_err(|why| item.mistake(why))
}

fn required<'a>(table: &Table<'a>, key: &str) -> Result<Item<'a>, Mistake> {
    table.get(key).ok_or_else(|| table.whole.mistake(format!("`{key}` is missing")))
}

fn items<'a>(table: &Table<'a>, key: &str) -> impl Iterator<Item = Item<'a>> {
    table.get(key).into_iter().flat_map(Item::list)
}

fn optional<T: FromStr<Err: Display>>(table: &Table<'_>, key: &str) -> Result<Option<T>, Mistake> {
    table.get(key).map(parsed).transpose()
}

fn parsed<T: FromStr<Err: Display>>(item: Item<'_>) -> Result<T, Mistake> {
    item.word()?.parse().map_err(|error| item.mistake(format!("`{}` is invalid: {error}", item.key)))
}

fn flag(table: &Table<'_>, key: &str) -> Result<bool, Mistake> {
    table.get(key).map_or(Ok(false), Item::boolean)
}

fn duration(item: Item<'_>) -> Result<Duration, Mistake> {
    let exact = Duration::from_secs_f64(item.number(0.0..=Duration::from_secs(SECONDS_MAX).as_secs_f64())?);
    Ok(Duration::from_micros(micros(exact)))
}

/// TOML has the escapes of JSON, and needs one more. A zero byte would be refused.
fn string(text: &str) -> String {
    serde_json::Value::from(text.replace('\0', "")).to_string().replace('\u{7f}', "\\u007f")
}

fn list(values: impl IntoIterator<Item: Display>) -> String {
    format!("[{}]", values.into_iter().map(|it| it.to_string()).collect::<Vec<_>>().join(", "))
}

const VERSION: u64 = 5;
const SEEDS_OF_WEAK: u64 = 100;
const HEADER: &str =
    "# A failure that `ovid test` has found, and runs before its seeds. Keep it in version control.";
const KEYS: [&str; 13] = [
    "version",
    "system",
    "command",
    "test",
    "finding",
    "symptom",
    "attempts",
    "seeds",
    "weak",
    "provisional",
    "faults",
    "hold",
    "run",
];
const LINE_KEYS: [&str; 2] = ["place", "lines"];
const RUN_KEYS: [&str; 11] = [
    "seed",
    "time-limit",
    "crash-point",
    "only-faults",
    "only-requests",
    "late-line",
    "alone",
    "holds",
    "hold-point",
    "machine",
    "hash",
];
const FAULT_KEYS: [&str; 16] = [
    "kind",
    "victims",
    "links",
    "milliseconds",
    "percent",
    "seed",
    "refuses",
    "long",
    "staggered",
    "withheld",
    "at",
    "duration",
    "host",
    "after",
    "ordinal",
    "delay",
];
