//! Golden tests. Each file in `scripts/` holds commands and their expected output. `OVID_REWRITE=1` rewrites
//! the files; review the diff afterwards.
//!
//! The commands are:
//! - `servers a b c`: creates servers with empty disks.
//! - `servers-1 a b c`: the same, but with only one entry per message.
//! - `log a 1 1 4`: fills the disk of a stopped server with entries of these terms.
//! - `term a 4`, `term a 4 b`: sets the stored term and vote.
//! - `start`: starts all stopped servers.
//! - `elect a`: starts an election at `a`, and runs until the cluster is idle.
//! - `campaign a`: starts an election at `a` and syncs its vote, without delivering messages.
//! - `propose a x`: proposes the record `x` at `a`.
//! - `deliver`: delivers messages until the cluster is idle, without advancing the clock.
//! - `deliver a b`: delivers the messages currently in flight from `a` to `b`.
//! - `drop`: drops all messages in flight.
//! - `crash a`, `restart a`: crashes or restarts a server.
//! - `part a b`, `isolate a`, `heal`: cuts one link, cuts all links of a server, or restores all links.
//! - `advance 300`: runs the cluster for that many milliseconds.
//! - `wait 50`: advances the clock without running anything.
//! - `timeout a`: passes a `Timeout` input to a server.
//! - `show`: prints each server's role, term, log, commit index and records.

use std::fmt::Write as _;
use std::path::Path;

use crate::raft::Options;
use crate::raft::testing::{Cluster, id, ms};
use crate::replicated::LogInput;

fn run(script: &str) -> String {
    let mut cluster = Cluster::unstarted(&[], Options::default());
    let mut out = String::new();
    for line in script.lines() {
        if line.starts_with('#') || line.is_empty() {
            writeln!(out, "{line}").unwrap();
        } else if let Some(command) = line.strip_prefix("> ") {
            writeln!(out, "{line}").unwrap();
            let words: Vec<&str> = command.split(' ').collect();
            execute(&mut cluster, &words, &mut out);
        }
    }
    out
}

fn execute(cluster: &mut Cluster, words: &[&str], out: &mut String) {
    let numbers = |words: &[&str]| words.iter().map(|word| word.parse().unwrap()).collect::<Vec<u64>>();
    match words {
        ["servers", names @ ..] => *cluster = Cluster::unstarted(names, Options::default()),
        ["servers-1", names @ ..] => {
            *cluster = Cluster::unstarted(names, Options { batch_bytes_max: 1, ..Options::default() });
        }
        ["log", name, terms @ ..] => {
            let terms = numbers(terms);
            cluster.fill(name, &terms, terms.last().copied().unwrap_or(0));
        }
        ["term", name, term] => cluster.fill_state(name, term.parse().unwrap(), None),
        ["term", name, term, voted] => cluster.fill_state(name, term.parse().unwrap(), Some(voted)),
        ["start"] => cluster.start_all(),
        ["elect", name] => {
            cluster.campaign(name);
            cluster.settle();
        }
        ["campaign", name] => {
            cluster.campaign(name);
            cluster.sync(name);
        }
        ["propose", name, record] => cluster.propose(name, record),
        ["deliver"] => cluster.settle(),
        ["deliver", from, to] => deliver(cluster, from, to, out),
        ["drop"] => cluster.in_flight.clear(),
        ["crash", name] => cluster.crash(name),
        ["restart", name] => cluster.restart(name),
        ["part", one, other] => cluster.partition(one, other),
        ["isolate", name] => cluster.isolate(name),
        ["heal"] => cluster.heal(),
        ["advance", milliseconds] => cluster.advance(ms(milliseconds.parse().unwrap())),
        ["wait", milliseconds] => cluster.now = cluster.now + ms(milliseconds.parse().unwrap()),
        ["timeout", name] => cluster.input(id(name), LogInput::Timeout),
        ["show"] => show(cluster, out),
        _ => panic!("no such command: {words:?}"),
    }
}

/// Delivers the messages in flight from one server to another. The receiver then syncs its disk.
fn deliver(cluster: &mut Cluster, from: &str, to: &str, out: &mut String) {
    let all = std::mem::take(&mut cluster.in_flight);
    let (now, later) =
        all.into_iter().partition(|(sender, receiver, _)| (*sender, *receiver) == (id(from), id(to)));
    cluster.in_flight = later;
    for (_, _, message) in now {
        writeln!(out, "  {from} to {to}: {message:?}").unwrap();
        cluster.input(id(to), LogInput::Message { from: id(from), message });
        cluster.input(id(to), LogInput::Timeout);
        cluster.sync(to);
        cluster.serve(to);
    }
}

fn show(cluster: &Cluster, out: &mut String) {
    let mut names: Vec<&str> = cluster.nodes.values().map(|node| node.name.as_str()).collect();
    names.sort_unstable();
    for name in names {
        let status = cluster.status(name);
        let terms = cluster.log(name).iter().map(u64::to_string).collect::<Vec<_>>().join(" ");
        let is_alive = if cluster.node(name).is_alive { status.role.to_string() } else { "down".to_owned() };
        let records = cluster.records(name).join(" ");
        writeln!(
            out,
            "  {name}: {is_alive}, term {}, committed {}, log [{terms}], records [{records}]",
            status.term, status.committed
        )
        .unwrap();
    }
}

#[test]
fn scripts_give_the_recorded_output() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/raft/tests/scripts");
    let mut count = 0;
    for file in std::fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "txt") {
            continue;
        }
        count += 1;
        let script = std::fs::read_to_string(&path).unwrap();
        let result = run(&script);
        if std::env::var_os("OVID_REWRITE").is_some() {
            std::fs::write(&path, result).unwrap();
        } else {
            assert_eq!(result, script, "{}", path.display());
        }
    }
    assert!(count >= 6, "{count} scripts");
}
