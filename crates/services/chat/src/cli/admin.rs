//! `ovid chat admin`: manages registration and accounts on a running chat.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand, ValueEnum};
use jiff::{Span, SpanRelativeTo};
use ovid_agent::{PasswordCost, Registry};
use ovid_grid::grid::show;

use super::export::remark;
use super::passwords;
use super::server::{Refusal, Server};
use crate::service::{
    AccessCommand, AdminStatus, CodeHash, Refused, Registration, UserId, UserStatus, is_name,
};

#[derive(Debug, Args)]
pub struct AdminArgs {
    #[command(subcommand)]
    command: AdminCommand,
    /// The nodes file or the configuration of the running chat. One of its servers has to be on this machine
    #[arg(long, global = true, value_name = "FILE", default_value = super::NODES_FILE)]
    nodes: PathBuf,
    /// The agent id of the server to use; needed if the configuration has several chats
    #[arg(long, global = true, value_name = "ID")]
    agent: Option<String>,
}

#[derive(Debug, Subcommand)]
enum AdminCommand {
    /// Show or set who may register
    Registration { mode: Option<Mode> },
    /// Print a new invitation code, with which people can register
    Invite {
        /// How many people can register with the code
        #[arg(long, value_name = "COUNT", default_value = "1")]
        uses: NonZeroU64,
        /// How long the code is valid, such as 30m, 12h or 7d
        #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = milliseconds)]
        expires: u64,
    },
    /// Make an invitation code invalid
    Revoke {
        #[arg(required_unless_present = "all")]
        code: Option<String>,
        /// Revoke all codes
        #[arg(long, conflicts_with = "code")]
        all: bool,
    },
    /// List the users, with their bans and the home clusters of guests
    Users,
    /// Give a user a random password, print it, and end the user's sessions
    ResetPassword { name: String },
    /// End a user's sessions and refuse their log-ins. The name stays taken
    Ban { name: String },
    /// Let a banned user log in again
    Unban { name: String },
    /// Delete a user permanently, and end their sessions. The name becomes free
    Delete { name: String },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Mode {
    /// Anyone
    Open,
    /// Only people who have an invitation code
    Invitation,
    /// Nobody
    Closed,
    /// Use the mode from the configuration, which the other choices override
    Configured,
}

pub(super) fn run(args: &AdminArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let server = &mut Server::connect(&args.nodes, args.agent.as_deref(), registry)?;
    server.ensure_one_chat()?;
    server.administer(&AccessCommand::Barrier).context("nothing was changed")?;
    let lines = match &args.command {
        AdminCommand::Registration { mode } => vec![registration(server, *mode)?],
        AdminCommand::Invite { uses, expires } => vec![invite(server, uses.get(), *expires)?],
        AdminCommand::Revoke { code, .. } => vec![revoke(server, code.as_deref())?],
        AdminCommand::Users => users(server)?,
        AdminCommand::ResetPassword { name } => vec![reset_password(server, name)?],
        AdminCommand::Ban { name } | AdminCommand::Unban { name } => {
            let is_banned = matches!(args.command, AdminCommand::Ban { .. });
            let user = UserId(find(server, name)?.id);
            change(server, &AccessCommand::Ban { user, is_banned })?;
            vec![format!("{name} is {}", if is_banned { "banned" } else { "not banned" })]
        }
        AdminCommand::Delete { name } => vec![delete(server, name)?],
    };
    show(&lines).map(|()| ExitCode::SUCCESS)
}

fn registration(server: &mut Server, mode: Option<Mode>) -> anyhow::Result<String> {
    let mode = mode.map(|mode| match mode {
        Mode::Open => Some(Registration::Open),
        Mode::Invitation => Some(Registration::Invitation),
        Mode::Closed => Some(Registration::Closed),
        Mode::Configured => None,
    });
    if let Some(mode) = mode {
        change(server, &AccessCommand::SetRegistration { mode })?;
    }
    let AdminStatus { configured, overridden, valid_codes, .. } = server.query("admin status")?;
    let state = match overridden.unwrap_or(configured) {
        Registration::Open => "is open",
        Registration::Invitation => "needs an invitation code",
        Registration::Closed => "is closed",
    };
    let source = if overridden.is_some() { "set by an admin" } else { "as configured" };
    Ok(format!("registration {state} ({source}); valid codes: {valid_codes}"))
}

fn invite(server: &mut Server, uses: u64, lifetime_ms: u64) -> anyhow::Result<String> {
    let AdminStatus { configured, overridden, .. } = server.query("admin status")?;
    let code = passwords::random()?;
    change(server, &AccessCommand::AddCode { code: CodeHash::of(code.as_bytes()), uses, lifetime_ms })?;
    let problem = match overridden.unwrap_or(configured) {
        Registration::Open => "registration is open, so nobody needs the code",
        Registration::Closed => "registration is closed, so the code does not work",
        Registration::Invitation => return Ok(code),
    };
    remark(&format!("note: {problem} until you run `ovid chat admin registration invitation`"));
    Ok(code)
}

fn revoke(server: &mut Server, code: Option<&str>) -> anyhow::Result<String> {
    let command = AccessCommand::RevokeCode { code: code.map(|code| CodeHash::of(code.as_bytes())) };
    match change(server, &command) {
        Err(error) if error.downcast_ref() == Some(&Refusal(Refused::Forbidden.to_string())) => {
            bail!("the chat has no such invitation code: check its spelling, or revoke all codes with --all")
        }
        done => done.map(|()| format!("revoked {}", code.map_or("all codes", |_| "the code"))),
    }
}

fn users(server: &mut Server) -> anyhow::Result<Vec<String>> {
    let (mut lines, mut first) = (Vec::new(), 0);
    loop {
        let users: Vec<UserStatus> = server.query(&format!("admin users {first}"))?;
        let Some(last) = users.last() else { return Ok(lines) };
        first = last.id + 1;
        lines.extend(users.into_iter().map(|UserStatus { name, is_banned, home, .. }| {
            let home = home.map_or_default(|home| format!("\tguest from {home}"));
            format!("{name}{}{home}", if is_banned { "\tbanned" } else { "" })
        }));
    }
}

fn reset_password(server: &mut Server, name: &str) -> anyhow::Result<String> {
    let UserStatus { id, is_banned, home, .. } = find(server, name)?;
    if let Some(home) = home {
        bail!("{name} is a guest from the cluster {home}: reset the password there");
    }
    let AdminStatus { password_memory_kib: memory_kib, password_passes: passes, .. } =
        server.query("admin status")?;
    let password = passwords::random()?;
    let hash = passwords::hash(&password, PasswordCost { memory_kib, passes })?;
    change(server, &AccessCommand::ResetPassword { user: UserId(id), hash })?;
    if is_banned {
        remark(&format!("note: {name} is banned, and cannot log in until you run `ovid chat admin unban`"));
    }
    Ok(password)
}

fn delete(server: &mut Server, name: &str) -> anyhow::Result<String> {
    let UserStatus { id, home, .. } = find(server, name)?;
    change(server, &AccessCommand::Delete { user: UserId(id) })?;
    if let Some(home) = home {
        remark(&format!(
            "note: {name} still has an account in the cluster {home}, and can return as a guest"
        ));
    }
    Ok(format!("{name} is deleted"))
}

fn find(server: &mut Server, name: &str) -> anyhow::Result<UserStatus> {
    ensure!(is_name(name), "{name:?}: {}", Refused::BadName);
    let user: Option<UserStatus> = server.query(&format!("admin user {name}"))?;
    user.with_context(|| format!("there is no user {name}; `ovid chat admin users` lists them"))
}

fn change(server: &mut Server, command: &AccessCommand) -> anyhow::Result<()> {
    server.administer(command).map_err(|error| {
        let unknown = "the change may or may not have taken effect: run the command again";
        if error.is::<Refusal>() { error } else { error.context(unknown) }
    })
}

fn milliseconds(text: &str) -> Result<u64, String> {
    let span = text.parse::<Span>().and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
    let milliseconds = span.ok().and_then(|span| u64::try_from(span.as_millis()).ok());
    milliseconds.filter(|ms| *ms > 0).ok_or_else(|| "expected a duration such as 30m, 12h or 7d".to_owned())
}
