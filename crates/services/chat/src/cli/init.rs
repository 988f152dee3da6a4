//! `ovid chat init`: writes a nodes file for three servers on this machine.

use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::Args;
use data_encoding::HEXLOWER;
use ovid_grid::grid::{random_bytes, shell_quote, show};

use super::NODES_FILE;
use crate::service::AccountSettings;

#[derive(Debug, Args)]
pub struct InitArgs {
    /// The file to write; an existing file is never replaced
    #[arg(value_name = "FILE", default_value = NODES_FILE)]
    path: PathBuf,
}

pub(super) fn run(args: &InitArgs) -> anyhow::Result<ExitCode> {
    let path = args.path.display();
    // Clients know the first secret, so it must not be the one that lets other clusters fetch messages.
    let secret = HEXLOWER.encode(&random_bytes()?[..16]);
    let cluster_secret = HEXLOWER.encode(&random_bytes()?[..16]);
    let AccountSettings { registration, password_length_min, group_invitations } = AccountSettings::default();
    let registration = serde_json::to_string(&registration)?;
    let text = format!(
        r#"{{
  "groupTag": "chat",
  "secret": "{secret}",
  "clusterSecret": "{cluster_secret}",
  "accounts": {{"registration": {registration}, "passwordLengthMin": {password_length_min}, "groupInvitations": {group_invitations}}},
  "nodes": [
    {{"id": 1, "host": "127.0.0.1", "internalPort": 4101, "clientPort": 4201}},
    {{"id": 2, "host": "127.0.0.1", "internalPort": 4102, "clientPort": 4202}},
    {{"id": 3, "host": "127.0.0.1", "internalPort": 4103, "clientPort": 4203}}
  ]
}}
"#
    );
    // The file contains the secrets, so only its owner may read it.
    match ovid_agent::private::file().create_new(true).open(&args.path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            bail!("{path} already exists and was not changed; give another file name")
        }
        opened => opened
            .and_then(|mut file| file.write_all(text.as_bytes()))
            .with_context(|| format!("cannot write {path}"))?,
    }
    let is_default = args.path.as_os_str() == NODES_FILE;
    let nodes = if is_default { String::new() } else { format!(" --nodes {}", shell_quote(&args.path)) };
    let mut lines = vec![format!("wrote {path}. Start each server in its own terminal:")];
    lines.extend((1..=3).map(|id| format!("  ovid chat serve{nodes} --id {id}")));
    lines.push("Once all three are running, print an invitation code for each new user:".to_owned());
    lines.push(format!("  ovid chat admin invite{nodes}"));
    show(&lines)?;
    Ok(ExitCode::SUCCESS)
}
