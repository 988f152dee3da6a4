//! `ovid backup restore` and `ovid backup verify`: choose a restore point for each log, and read its backup
//! up to that point. A backup consists of histories, each a gapless sequence of log entries. A log starts a
//! new history when it cannot continue the previous one, for example after a restore.

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use clap::Args;
use jiff::tz::TimeZone;
use jiff::{Timestamp, civil};
use ovid_agent::grid::BoxAddress;
use ovid_agent::{Entry, Index, Registry, Write};
use ovid_log::raft;
use ovid_server::backup::{History, LogType, Moment, Restore, Restored, choose};
use ovid_server::cli::names::is_local_host;
use ovid_server::config::{AgentId, Backup, Configuration, LogChoice};
use ovid_server::reactor::open_backup;
use ovid_store::LogStore;
use sha2::{Digest as _, Sha256};

use super::consistency::{self, ShardFacts};
use super::folders::LogFolder;
use super::{Log, LogsArgs, spinner};
use crate::grid::show;

#[derive(Debug, Args)]
pub struct MomentArgs {
    #[command(flatten)]
    pub(super) logs: LogsArgs,
    /// The restore point: 2026-03-01T14:30:00Z, "2026-03-01 15:30" in local time, or `end` for the end of
    /// each log's backup [default: the latest time that all shards of a service cover]
    #[arg(long, value_name = "TIME", value_parser = moment)]
    at: Option<Moment>,
    /// Restore a log from this history, as shown by `ovid backup list`; can be repeated [default: the history
    /// that was current at the restore point]
    #[arg(long, value_name = "NAME")]
    history: Vec<String>,
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    pub(super) moment: MomentArgs,
    /// Restore this box; can be repeated [default: all boxes with an address of this machine]
    #[arg(long = "box", value_name = "BOX", value_parser = BoxAddress::read)]
    boxes: Vec<BoxAddress>,
    /// The folder for persistent data, instead of the configured one
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// The history and restore point chosen for one log.
struct Plan<'a> {
    log: &'a Log<'a>,
    history: &'a History,
    at: Moment,
}

pub(super) fn verify(args: &MomentArgs, logs: &[Log<'_>]) -> anyhow::Result<()> {
    for shards in args.plans(logs)?.chunk_by(|one, next| one.log.is_followed_by(next.log)) {
        let facts = shards.iter().map(|plan| Ok(plan.run(&mut [])?.1));
        check_consistency(shards, facts.collect::<anyhow::Result<_>>()?)?;
    }
    show(&["all logs listed above can be restored".to_owned()])
}

pub(super) fn restore(
    args: &RestoreArgs,
    configuration: &Configuration,
    logs: &[Log<'_>],
    registry: &Registry,
) -> anyhow::Result<()> {
    let boxes = args.boxes(configuration)?;
    let folders_of = |log: &Log<'_>| -> Vec<LogFolder> {
        let voters = log.voters();
        let is_voter = |id: &AgentId| voters.as_ref().is_none_or(|voters| voters.contains(&id.as_str()));
        let here = log.members.iter().filter(|(id, entry)| boxes.contains(&entry.on) && is_voter(id));
        here.filter_map(|(id, entry)| LogFolder::of(args.data.as_deref(), configuration, id, entry)).collect()
    };
    let folders: Vec<Vec<LogFolder>> = logs.iter().map(folders_of).collect();
    // Reject the leftover log of a shard that is not in the configuration. If the service later gained that
    // shard, it would adopt the stale log.
    let last_shards = logs.chunk_by(Log::is_followed_by).filter_map(<[Log<'_>]>::last);
    for (id, entry) in last_shards.flat_map(|log| &log.members).filter(|(_, entry)| boxes.contains(&entry.on))
    {
        let folder = LogFolder::of(args.data.as_deref(), configuration, id, entry);
        if let Some(other) = folder.and_then(|folder| folder.later_shard(entry)) {
            bail!("{} belongs to a shard that is not in the configuration: move it away", other.display());
        }
    }
    let missing: Vec<&LogFolder> =
        folders.iter().flatten().filter(|folder| folder.existing().is_none()).collect();
    if let Some(existing) = folders.iter().flatten().find_map(LogFolder::existing) {
        ensure!(
            !missing.is_empty() && missing.iter().all(|folder| folder.is_written()),
            "{} exists, and a restore never overwrites data: stop the servers and move their data away, or \
             choose another folder with --data",
            existing.display()
        );
        show(&["finishing the interrupted restore, using its original restore point".to_owned()])?;
    } else {
        ensure!(
            !missing.is_empty(),
            "no box on this machine hosts one of the selected logs; choose a box with --box"
        );
        let plans = args.moment.plans(logs)?;
        args.moment.check_choice(&plans)?;
        write(&plans, &folders, registry)?;
    }
    missing.iter().try_for_each(|folder| folder.finish())?;
    let mut lines: Vec<String> =
        missing.iter().map(|folder| format!("restored {}", folder.path.display())).collect();
    if logs.iter().flat_map(|log| &log.members).any(|(_, entry)| !boxes.contains(&entry.on)) {
        lines.push("restore the other boxes to the same point in time before you start any box".to_owned());
    }
    show(&lines)
}

/// Writes each log to temporary `.restoring` folders, one for each of the log's members on this machine.
fn write(plans: &[Plan<'_>], mut folders: &[Vec<LogFolder>], registry: &Registry) -> anyhow::Result<()> {
    folders.iter().flatten().try_for_each(LogFolder::clear)?;
    let mut receipts = Vec::new();
    for shards in plans.chunk_by(|one, next| one.log.is_followed_by(next.log)) {
        let own;
        (own, folders) = folders.split_at(shards.len());
        if own.iter().all(Vec::is_empty) {
            continue;
        }
        // Shards on other machines are read too, because all shards must be consistent with each other.
        let mut facts = Vec::new();
        // A restored log starts a new history, so this number is higher in each restore. All shards use the
        // first one's, because keys move between them.
        let first = shards[0].log;
        let generation = first.histories.last().map_or(1, |history| history.id.number);
        let record = registry.restore_record(&first.members[0].1.kind, generation);
        for (plan, folders) in shards.iter().zip(own) {
            let (last, of_shard) = plan.write(folders, record.clone())?;
            facts.push(of_shard);
            receipts.extend(folders.iter().map(|folder| (folder, plan.describe(last))));
        }
        check_consistency(shards, facts)?;
    }
    receipts.iter().try_for_each(|(folder, text)| folder.write_receipt(text))
}

fn check_consistency(shards: &[Plan<'_>], facts: Vec<Option<ShardFacts>>) -> anyhow::Result<()> {
    consistency::check(&shards[0].log.backup.name, shards[0].at, facts.into_iter().flatten().collect())
}

impl RestoreArgs {
    fn boxes(&self, configuration: &Configuration) -> anyhow::Result<Vec<BoxAddress>> {
        let all = configuration.boxes();
        if let Some(unknown) = self.boxes.iter().find(|on| !all.contains(on)) {
            bail!("--box: {} has no box {unknown}", self.moment.logs.file.display());
        }
        let is_local = |on: &BoxAddress| is_local_host(on.ip());
        Ok(if self.boxes.is_empty() {
            all.into_iter().filter(is_local).collect()
        } else {
            self.boxes.clone()
        })
    }
}

impl MomentArgs {
    /// Returns one plan per log, and prints notes about anything the user may not expect.
    fn plans<'a>(&self, logs: &'a [Log<'a>]) -> anyhow::Result<Vec<Plan<'a>>> {
        for name in &self.history {
            let is_known =
                logs.iter().flat_map(|log| &log.histories).any(|history| history.id.to_string() == *name);
            ensure!(is_known, "--history: there is no history {name:?}; `ovid backup list` shows all");
        }
        let mut plans = Vec::new();
        for shards in logs.chunk_by(Log::is_followed_by) {
            let mut chosen = self.plan_service(shards, self.at.unwrap_or(Moment::END))?;
            let common = chosen.iter().map(|plan| plan.history.until()).min().unwrap_or_default();
            if shards.len() > 1 && self.at.is_none() {
                chosen = self.plan_service(shards, common)?;
            }
            for note in self.notes(&chosen)? {
                show(&[format!("note: {note}")])?;
            }
            plans.extend(chosen);
        }
        Ok(plans)
    }

    /// Plans the restore of all shards of a service. Fails if a shard has no backup for the time `at`. The
    /// first shard's log is then read, so that the error can say if the missing shard did not exist at that
    /// time.
    fn plan_service<'a>(&self, shards: &'a [Log<'a>], at: Moment) -> anyhow::Result<Vec<Plan<'a>>> {
        let mut plans: Vec<Plan<'a>> = Vec::new();
        for log in shards {
            let error = match self.plan(log, at) {
                Ok(plan) => {
                    plans.push(plan);
                    continue;
                }
                Err(error) => error,
            };
            let facts =
                plans.first().map(|first| first.run(&mut [])).transpose()?.and_then(|(_, facts)| facts);
            return Err(match facts.map(ShardFacts::shard_count) {
                Some(count) if count <= plans.len() => {
                    consistency::shard_count_error(&log.backup.name, count, shards.len())
                }
                _ => error,
            });
        }
        Ok(plans)
    }

    fn plan<'a>(&self, log: &'a Log<'a>, at: Moment) -> anyhow::Result<Plan<'a>> {
        let named = log.histories.iter().find(|history| self.history.contains(&history.id.to_string()));
        let history = choose(named.map_or(&log.histories[..], std::slice::from_ref), at);
        Ok(Plan { log, history: history.with_context(|| log.title())?, at })
    }

    /// Fails if the user has not chosen between the latest history and a longer one. The backup does not show
    /// whether its servers went back on purpose or started with empty disks.
    fn check_choice(&self, plans: &[Plan<'_>]) -> anyhow::Result<()> {
        for Plan { log, history, at } in plans.iter().filter(|_| self.at.is_none() && self.history.is_empty())
        {
            if let Some(other) = log.longer_history(history) {
                bail!(
                    "the latest backup of {} has fewer entries than an earlier one: if its servers have \
                     started with empty disks, add --at {}; for the latest state, add --at {}",
                    log.backup.log(),
                    other.until(),
                    history.until().min(*at)
                );
            }
        }
        Ok(())
    }

    /// Returns warnings for the user about the plans for one service's shards.
    fn notes(&self, shards: &[Plan<'_>]) -> anyhow::Result<Vec<String>> {
        let mut notes = Vec::new();
        for Plan { log, history, at } in shards {
            let (name, until) = (log.backup.log(), history.until());
            if until < *at && *at != Moment::END {
                notes.push(format!("the backup of {name} has no data between {until} and {at}"));
            }
            if let Some(other) = log.longer_history(history).filter(|_| self.at.is_none()) {
                let (id, until) = (other.id, other.until());
                notes.push(format!("history {id} of {name} has more entries; --at {until} restores it"));
            }
        }
        let Some(Plan { log: Log { backup, .. }, at, .. }) = shards.last() else { return Ok(notes) };
        if shards.len() > 1 && shards.iter().any(|plan| plan.history.until() < *at) {
            notes.push(format!("the backups of the shards of {} end at different times", backup.name));
        } else if shards.len() > 1 && self.at.is_none() {
            notes.push(format!(
                "{at} is the latest time that the backups of all shards of {} cover",
                backup.name
            ));
        }
        let next = Backup { shard: backup.shard + 1, ..backup.clone() };
        if let Ok(history) = choose(&History::all(&open_backup(&next)?)?, *at) {
            let (name, until) = (next.log(), history.until());
            notes.push(format!(
                "{name} has a backup up to {until} but is skipped, because the configuration has fewer shards"
            ));
        }
        Ok(notes)
    }
}

impl Log<'_> {
    /// Whether `next` is a higher-numbered shard of the same service.
    fn is_followed_by(&self, next: &Self) -> bool {
        self.backup.name == next.backup.name && self.backup.shard < next.backup.shard
    }

    fn longer_history(&self, than: &History) -> Option<&History> {
        self.histories.iter().rfind(|other| other.from().is_some() && other.last() > than.last())
    }

    /// The voters of a replicated log.
    fn voters(&self) -> Option<Vec<&str>> {
        let LogChoice::Replicated(log) = &self.members[0].1.log else { return None };
        Some(log.voters.iter().map(AgentId::as_str).collect())
    }
}

impl Plan<'_> {
    /// Restores the log to each folder, and appends the service's `record`.
    fn write(
        &self,
        folders: &[LogFolder],
        record: Option<Vec<u8>>,
    ) -> anyhow::Result<(Restored, Option<ShardFacts>)> {
        let mut disks: Vec<LogStore> = folders.iter().map(LogFolder::open).collect::<anyhow::Result<_>>()?;
        let (last, facts) = self.run(&mut disks)?;
        let voters = self.log.voters();
        let entries = match record {
            Some(record) if voters.is_some() => {
                raft::entries_for(record.into(), last.index, last.term).into()
            }
            Some(record) => {
                vec![Entry { index: Index(last.index.0 + 1), term: last.term, record: record.into() }]
            }
            None => Vec::new(),
        };
        let (index, term) = entries.last().map_or((last.index, last.term), |entry| (entry.index, entry.term));
        let mut writes: Vec<Write> = entries.into_iter().map(|entry| Write::Append { entry }).collect();
        writes.extend(
            voters.iter().flat_map(|voters| raft::found_restored(index, term, voters, self.log_id(last))),
        );
        for disk in &mut disks {
            writes.iter().try_for_each(|write| disk.write(write))?;
            disk.sync()?;
        }
        Ok((last, facts))
    }

    fn run(&self, disks: &mut [LogStore]) -> anyhow::Result<(Restored, Option<ShardFacts>)> {
        let (Self { log, history, at }, entry) = (self, self.log.members[0].1);
        let log_type = &LogType { agent: entry.kind.clone(), is_replicated: entry.is_replicated() };
        let spinner = spinner("reading {msg}: {bytes} in {elapsed}", &log.backup);
        let (bucket, progress) = (&open_backup(&log.backup)?, &|bytes| spinner.inc(bytes));
        let mut facts = ShardFacts::of(entry, log.own_fronts);
        let observer = &mut |write: &Write| facts.iter_mut().for_each(|facts| facts.observe(write));
        let last = Restore { bucket, history, at: *at, log_type, disks, progress, observer }
            .run()
            .with_context(|| log.title())?;
        spinner.finish_and_clear();
        show(&[self.describe(last)])?;
        Ok((last, facts))
    }

    fn describe(&self, last: Restored) -> String {
        let (name, id, all) = (self.log.backup.log(), self.history.id, self.history.last());
        format!("{name}: history {id} up to entry {} of {all}, committed at {}", last.index, last.at)
    }

    /// Derives the id of the restored log. Machines that restore the same data derive the same id without
    /// coordination. The id also depends on the backup's newest history, and a restored log starts a new
    /// history when it runs. A later restore therefore derives a different id, so the servers of the two
    /// restores cannot mistake each other for members of the same log.
    fn log_id(&self, last: Restored) -> u64 {
        let newest = self.log.histories.last().unwrap_or(self.history).id;
        let voters = self.log.voters().unwrap_or_default().join(" ");
        let digest = Sha256::digest(format!("{} {} {newest} {voters}", self.history.id, last.index));
        u64::from_le_bytes(*digest.first_chunk().expect("a SHA-256 digest has 32 bytes"))
    }
}

fn moment(text: &str) -> Result<Moment, String> {
    if text == "end" {
        return Ok(Moment::END);
    }
    let local = |_| TimeZone::system().to_ambiguous_timestamp(text.parse::<civil::DateTime>()?).unambiguous();
    let time = text.parse::<Timestamp>().or_else(local).ok();
    let unix_ms = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    unix_ms.map(Moment).ok_or_else(|| "expected a time such as 2026-03-01T14:30:00Z, or `end`".to_owned())
}
