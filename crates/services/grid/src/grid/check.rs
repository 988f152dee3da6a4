//! `ovid grid check`: prints all errors in a configuration or, if it is valid, describes the grid as text or
//! as a picture.

mod tls;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use ovid_agent::Registry;
use ovid_agent::grid::BoxAddress;
use ovid_log::replicated::LOG_ROUTE;
use ovid_server::config::{AgentId, BoxSettings, Configuration, Entry, LOG_ATTR, LogChoice, PART_ATTR};

use super::file::{self, FileError};
use super::{picture, show, table};

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// The configuration, in JSON or TOML
    #[arg(default_value = super::FILE)]
    file: PathBuf,
    /// Draw the grid as an SVG picture to this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Write the grid as a Graphviz graph to this file
    #[arg(long, value_name = "FILE")]
    dot: Option<PathBuf>,
}

pub(super) fn run(args: &CheckArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let configuration = match file::read(&args.file, registry) {
        Ok(configuration) => configuration,
        Err(FileError::Mistakes { path, findings }) => {
            show(&file::lines(&path, &findings))?;
            return Ok(ExitCode::FAILURE);
        }
        Err(error) => return Err(error.into()),
    };
    let pictures = [(&args.svg, picture::svg as fn(&_) -> _), (&args.dot, picture::dot)];
    for (path, draw) in pictures {
        if let Some(path) = path {
            write(path, &draw(&configuration))?;
        }
    }
    let tls = tls::check(&configuration, &args.file, registry);
    let notes = tls.notes.iter().map(|note| format!("note: {note}"));
    let errors = tls.errors.iter().map(|error| format!("problem: {error}"));
    show(&describe(&configuration).into_iter().chain(notes).chain(errors).collect::<Vec<_>>())?;
    Ok(if tls.errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write the picture {}", path.display()))
}

/// Describes the grid as text, with one section for each box.
fn describe(configuration: &Configuration) -> Vec<String> {
    let boxes = configuration.agents_by_box();
    let mut lines = vec![format!(
        "{}, {}",
        count(boxes.len(), "box", "boxes"),
        count(configuration.agents.len(), "agent", "agents")
    )];
    lines.extend(services(configuration));
    for (on, agents) in boxes {
        lines.push(String::new());
        lines.push(format!("box {on}: {}", settings(&configuration.settings_of(on), on)));
        let rows: Vec<Vec<String>> = agents.iter().map(|(id, entry)| row(id, entry)).collect();
        lines.extend(table::lines(&rows).into_iter().map(|line| format!("  {line}")));
        for (id, entry) in agents {
            for (name, targets) in entry.routes.iter().filter(|(name, _)| !is_implied(entry, name)) {
                let targets: Vec<String> =
                    targets.0.iter().map(|(target, port)| format!("{target}:{port}")).collect();
                lines.push(format!("  {id} --{name}--> {}", targets.join(", ")));
            }
        }
    }
    for members in configuration.shared_logs() {
        if members.iter().all(|id| configuration.agents[id].part().is_some()) {
            continue;
        }
        let members: Vec<&str> = members.iter().map(AgentId::as_str).collect();
        lines.push(String::new());
        lines.push(format!("log of {}: {}", count(members.len(), "member", "members"), members.join(", ")));
    }
    lines
}

/// Describes the services that consist of several agents. Lists each shard's voters, with the preferred
/// leader first.
fn services(configuration: &Configuration) -> Vec<String> {
    let mut lines = Vec::new();
    for (service, shards) in configuration.services() {
        let kind = shards.values().flatten().next().map_or("", |(_, entry)| &entry.kind);
        lines.extend([
            String::new(),
            format!("{service}: {kind} in {}", count(shards.len(), "shard", "shards")),
        ]);
        for (shard, mut members) in shards {
            members.retain(|(id, entry)| !entry.is_standby(id));
            members.sort_by_key(|(_, entry)| !entry.part().is_some_and(|part| part.leads));
            let names: Vec<&str> = members.iter().map(|(id, _)| id.as_str()).collect();
            let log = match members.first().map(|(_, entry)| &entry.log) {
                Some(LogChoice::Replicated(log)) => {
                    format!("quorum {} of {}", log.voters.len() / 2 + 1, log.voters.len())
                }
                _ => "not replicated".to_owned(),
            };
            let stream = members.first().and_then(|(_, entry)| entry.jetstream());
            let log = stream.map_or(log, |choice| format!("on JetStream, stream {}", choice.settings.stream));
            lines.push(format!("  shard {shard}: {}; {log}", names.join(", ")));
        }
    }
    lines
}

/// Whether a route was generated for a replicated log or for a front (the proxy that forwards requests to a
/// service's shards). Such routes are summarized in one line instead of being listed.
fn is_implied(entry: &Entry, route: &str) -> bool {
    entry.is_replicated() && route == LOG_ROUTE || entry.part().is_some_and(|part| part.shard.is_none())
}

fn count(count: usize, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}

fn row(id: &AgentId, entry: &Entry) -> Vec<String> {
    let part = entry.part();
    let is_shown =
        |name: &str| part.is_none() || name != PART_ATTR && !(name == LOG_ATTR && entry.is_replicated());
    let attrs = entry.attrs.redacted();
    let attrs = attrs.0.iter().filter(|(name, _)| is_shown(name));
    let attrs = attrs.map(|(name, value)| format!("{name}={value}"));
    let part = part.as_ref().map(|part| match part.shard {
        Some(shard) if entry.is_standby(id) => format!("standby for shard {shard} of {}", part.service),
        Some(shard) => format!("shard {shard} of {}", part.service),
        None => format!("sends requests to the shards of {}", part.service),
    });
    let attrs = part.into_iter().chain(attrs);
    vec![id.to_string(), entry.kind.clone(), attrs.collect::<Vec<_>>().join(" ")]
}

/// Describes a box's settings, including any network faults that it is configured to inject.
fn settings(settings: &BoxSettings, on: BoxAddress) -> String {
    let control = settings.control.map_or("none".to_owned(), |control| control.to_string());
    let page = settings.page_of(on).map_or_else(String::new, |page| format!("status page {page}, "));
    let mut text = format!("control {control}, {page}data in {:?}", settings.data);
    let plain = BoxSettings::default_of(on);
    let faults = [
        (settings.loss != plain.loss).then(|| format!("loss {}", settings.loss)),
        (settings.duplicate != plain.duplicate).then(|| format!("duplicate {}", settings.duplicate)),
        (settings.delay != plain.delay).then(|| format!("delay up to {} ms", settings.delay.as_millis())),
        settings.seed.map(|seed| format!("seed {seed}")),
    ];
    for experiment in faults.into_iter().flatten() {
        text.push_str(", ");
        text.push_str(&experiment);
    }
    text
}

#[cfg(test)]
mod tests {
    use ovid_server::config::{Format, read};

    use super::*;

    #[test]
    fn a_replicated_log_is_shown_once() {
        let text = r#"{
            "a": {"type": "ledger", "box": "127.0.0.1:1", "attrs": {"log": {"members": ["a", "b"]}}},
            "b": {"type": "ledger", "box": "127.0.0.1:2", "attrs": {"log": {"members": ["a", "b"]}}}
        }"#;
        let configuration = read(text, Format::Json, &crate::stand_ins::registry()).expect("right");
        let lines = describe(&configuration);
        assert_eq!(lines[lines.len() - 2..], ["", "log of 2 members: a, b"]);
        assert!(!lines.iter().any(|line| line.contains("--log-->")), "{lines:?}");
    }

    #[test]
    fn a_service_is_shown_with_its_shards_and_quorums() {
        let text =
            r#"{"s": {"type": "kvs", "replicas": 2, "shards": 2, "boxes": ["127.0.0.1:1", "127.0.0.1:2"]}}"#;
        let configuration = read(text, Format::Json, &crate::stand_ins::registry()).expect("right");
        let lines = describe(&configuration);
        assert_eq!(
            lines[..9],
            [
                "2 boxes, 6 agents",
                "",
                "s: kvs in 2 shards",
                "  shard 1: s-1, s-2; quorum 2 of 2",
                "  shard 2: s-2.s2, s-1.s2; quorum 2 of 2",
                "",
                "box 127.0.0.1:1: control 127.0.0.1:10001, data in \"ovid-data\"",
                "  s-1     kvs        shard 1 of s",
                "  s-1.s2  kvs        shard 2 of s",
            ]
        );
        assert_eq!(lines[9], "  s@1     kvs/front  sends requests to the shards of s");
        assert_eq!(lines.len(), 10 + 5, "no routes and no logs: {lines:?}");
    }

    #[test]
    fn a_grid_is_shown_box_by_box() {
        let text = r#"{
            "a": {"type": "dummy", "box": "127.0.0.1:1", "routes": {"all": {"b": 1, "longer": 2}, "self": {"a": 0}}},
            "longer": {"type": "dummy", "box": "127.0.0.1:1", "attrs": {"log": "memory"}},
            "b": {"type": "dummy", "box": "10.0.0.1:1"},
            "s": {"type": "box", "box": "10.0.0.1:1", "attrs": {"http": "0.0.0.0:80", "loss": 0.5, "delay_ms": 3, "seed": 4}}
        }"#;
        let configuration = read(text, Format::Json, &crate::stand_ins::registry()).expect("right");
        assert_eq!(
            describe(&configuration),
            [
                "2 boxes, 3 agents",
                "",
                "box 10.0.0.1:1: control 127.0.0.1:10001, status page http://10.0.0.1:80/, data in \
                 \"ovid-data\", loss 0.5, delay up to 3 ms, seed 4",
                "  b  dummy",
                "",
                "box 127.0.0.1:1: control 127.0.0.1:10001, data in \"ovid-data\"",
                "  a       dummy",
                "  longer  dummy  log=\"memory\"",
                "  a --all--> b:1, longer:2",
                "  a --self--> a:0",
            ]
        );
    }
}
