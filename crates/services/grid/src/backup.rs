//! `ovid backup`: lists, verifies and restores the backups defined in a configuration.

mod consistency;
mod folders;
mod restore;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use ovid_agent::{OwnFronts, Registry, SHARD};
use ovid_server::backup::History;
use ovid_server::config::{AgentId, Backup, BackupDestination, Configuration, Entry};
use ovid_server::reactor::open_backup;

pub(crate) use self::folders::check_start;
use super::grid::{read_with_group_tag, show, table};
use super::progress::{self, ProgressBar};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum BackupCommand {
    /// Show the time range to which each log can be restored
    List(LogsArgs),
    /// Read and verify everything that a restore would read, without writing anything
    Verify(restore::MomentArgs),
    /// Restore the data folders of this machine's servers from the backup; never overwrites existing data
    Restore(restore::RestoreArgs),
}

#[derive(Debug, Args)]
pub struct LogsArgs {
    /// The configuration, or the nodes file of a chat, in JSON or TOML
    file: PathBuf,
    /// Select only the log with this name, including all its shards
    #[arg(long, value_name = "NAME")]
    log: Option<String>,
    /// Read from this bucket or folder instead of the configured one
    #[arg(long, value_name = "PLACE")]
    from: Option<String>,
}

/// A log in the configuration, and its backup.
struct Log<'a> {
    backup: Backup,
    /// The agents that share the log. Never empty.
    members: Vec<(&'a AgentId, &'a Entry)>,
    histories: Vec<History>,
    own_fronts: Option<OwnFronts>,
}

pub fn run(command: &BackupCommand, registry: &Registry) -> anyhow::Result<ExitCode> {
    ovid_server::cli::start_log(0);
    let args = match command {
        BackupCommand::List(args) => args,
        BackupCommand::Verify(args) => &args.logs,
        BackupCommand::Restore(args) => &args.moment.logs,
    };
    let (configuration, group_tag) = read_with_group_tag(&args.file, registry)?;
    let logs = args.logs(&configuration, group_tag.as_deref(), registry)?;
    match command {
        BackupCommand::List(_) => return list(&logs),
        BackupCommand::Verify(args) => restore::verify(args, &logs)?,
        BackupCommand::Restore(args) => restore::restore(args, &configuration, &logs, registry)?,
    }
    Ok(ExitCode::SUCCESS)
}

impl LogsArgs {
    /// Lists the backups of the selected logs. The shards of a service are adjacent in the result. If the
    /// configuration comes from a chat's nodes file, `group_tag` is that file's `groupTag`, which is also the
    /// name of the backup.
    fn logs<'a>(
        &self,
        configuration: &'a Configuration,
        group_tag: Option<&str>,
        registry: &Registry,
    ) -> anyhow::Result<Vec<Log<'a>>> {
        let from = self.from.as_deref().map(str::parse::<BackupDestination>).transpose();
        let from = from.map_err(anyhow::Error::msg).context("--from")?;
        let mut logs = BTreeMap::new();
        for (id, entry) in &configuration.agents {
            let unconfigured = || {
                let backup = entry.read_backup(id, &self.from.as_deref()?.into()).ok()?;
                Some(Backup { name: group_tag.map_or(backup.name, str::to_owned), ..backup })
            };
            let Some(backup) = entry.backup(id).or_else(unconfigured) else { continue };
            let key = (backup.name.clone(), backup.to.clone(), backup.shard);
            let backup = Backup { to: from.clone().unwrap_or(backup.to), ..backup };
            let own_fronts = registry.own_fronts(entry.kind.strip_suffix(SHARD).unwrap_or(&entry.kind));
            let log = logs.entry(key).or_insert(Log {
                backup,
                members: Vec::new(),
                histories: Vec::new(),
                own_fronts,
            });
            log.members.push((id, entry));
        }
        let file = self.file.display();
        ensure!(!logs.is_empty(), "{file} has no log with a \"backup\" attribute");
        let mut names: Vec<String> = logs.keys().map(|(name, ..)| name.clone()).collect();
        names.dedup();
        match &self.log {
            // The configuration names no backup, as when it describes a copy of another grid. `--log` then
            // supplies the name of the backup to read, instead of selecting a log.
            Some(name)
                if names.len() == 1
                    && configuration.agents.iter().all(|(id, it)| it.backup(id).is_none()) =>
            {
                for log in logs.values_mut() {
                    log.backup.name.clone_from(name);
                }
            }
            Some(wanted) => logs.retain(|(name, ..), _| wanted == name),
            None => {}
        }
        ensure!(!logs.is_empty(), "--log: {file} has no such log; its logs are {}", names.join(", "));
        for log in logs.values_mut() {
            let _spinner = spinner("listing {msg}: {elapsed}", &log.backup);
            log.histories = History::all(&open_backup(&log.backup)?).with_context(|| log.title())?;
        }
        Ok(logs.into_values().collect())
    }
}

impl Log<'_> {
    fn title(&self) -> String {
        format!("the log {} in {}", self.backup.log(), self.backup.to)
    }
}

/// Prints the backups. The exit status is a failure if a log has no backup or if objects are missing.
fn list(logs: &[Log<'_>]) -> anyhow::Result<ExitCode> {
    let mut rows =
        vec![["log", "history", "from", "until", "last entry", "size"].map(str::to_owned).to_vec()];
    let mut faults = Vec::new();
    for log in logs {
        let before = rows.len();
        for (history, from) in log.histories.iter().filter_map(|history| Some((history, history.from()?))) {
            rows.push(vec![
                log.backup.log(),
                history.id.to_string(),
                from.to_string(),
                history.until().to_string(),
                history.last().to_string(),
                size(history.bytes()),
            ]);
            if history.has_gaps() {
                faults.push(format!("{}: objects of history {} are missing", log.title(), history.id));
            }
        }
        if rows.len() == before {
            faults.push(format!("{} has no complete backup", log.title()));
        }
    }
    let status = if faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    show(&[table::lines(&rows), faults].concat())?;
    Ok(status)
}

/// Shows a progress spinner on the terminal until the returned value is dropped.
fn spinner(template: &str, backup: &Backup) -> ProgressBar {
    let spinner = progress::bar(template, None);
    spinner.set_message(backup.log());
    spinner
}

/// A size with a binary prefix, such as `1.50 KiB`.
#[expect(clippy::cast_precision_loss, reason = "the result is rounded")]
fn size(bytes: u64) -> String {
    match bytes.checked_ilog(1024).unwrap_or(0) {
        0 => format!("{bytes} B"),
        power => {
            let prefix = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"][power as usize - 1];
            format!("{:.2} {prefix}B", bytes as f64 / 1024_u64.pow(power) as f64)
        }
    }
}

#[cfg(all(test, feature = "full"))]
mod tests {
    #[test]
    fn sizes_look_as_in_progress_bars() {
        for bytes in [0, 1023, 1024, 1536, (1 << 20) - 1, 1 << 20, 5 << 40, u64::MAX] {
            assert_eq!(super::size(bytes), indicatif::HumanBytes(bytes).to_string());
        }
    }
}
