//! Opens a connection to Postgres: chooses the host, the password and the encryption, as libpq does.

use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, panic};

use anyhow::{Context, anyhow, bail, ensure};
use ovid_agent::{Database, ServerCertificate};
use postgres::config::{Host, LoadBalanceHosts, SslMode};
use postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::connection::without_details;
use super::passfile;
use crate::config::database::{self, Settings, Target, Verification};
use crate::reactor::Trust;
use crate::reactor::http::client_tls;

/// Connects to the first suitable host. An error gives the reason for each host, but not the host's name.
pub(super) fn connect(database: &Database) -> anyhow::Result<Client> {
    let settings = database::settings(database).map_err(anyhow::Error::msg)?;
    let tls = MakeRustlsConnect::new(match &settings.verification {
        Verification::None => client_tls(&ServerCertificate::Any)?,
        Verification::System => client_tls(&ServerCertificate::OfHost)?,
        Verification::Authority(file) => Arc::unwrap_or_clone(Trust::load(Path::new(file))?.config()),
        Verification::AuthorityOnly(file) => {
            let default = || Some(env::home_dir()?.join(".postgresql/root.crt"));
            let file = file.as_ref().map(PathBuf::from).or_else(default).filter(|file| file.exists());
            let file =
                file.context("sslmode=verify-ca needs sslrootcert with the path of the CA's certificate")?;
            Arc::unwrap_or_clone(Trust::load_for_any_host(&file)?.config())
        }
    });
    let mut hosts: Vec<_> = (1..).zip(&settings.hosts).collect();
    if settings.hosts.iter().any(|host| host.get_load_balance_hosts() == LoadBalanceHosts::Random) {
        let random = RandomState::new();
        hosts.sort_by_key(|(number, _): &(u32, _)| random.hash_one(number));
    }
    let mut errors = Vec::new();
    for target in settings.targets {
        errors.clear();
        for (number, host) in &hosts {
            match connect_to(host, &settings, &tls).and_then(|client| check_target(client, *target)) {
                Ok(client) => return Ok(client),
                Err(error) if hosts.len() == 1 => errors.push(format!("{:#}", without_details(error))),
                Err(error) => errors.push(format!("host {number}: {:#}", without_details(error))),
            }
        }
    }
    bail!("{}", errors.join("; "))
}

fn connect_to(host: &Config, settings: &Settings, tls: &MakeRustlsConnect) -> anyhow::Result<Client> {
    let mut config = host.clone();
    config.notice_callback(drop);
    if config.get_password().is_none() {
        let passfile = settings.passfile.clone().or_else(|| env::var("PGPASSFILE").ok());
        if let Ok(password) = env::var("PGPASSWORD") {
            config.password(password);
        } else if let Some(file) = passfile
            && let Some(password) = passfile::password(Path::new(&file), host)?
        {
            config.password(password);
        }
    }
    // Postgres never encrypts a Unix socket, so libpq ignores `sslmode` there.
    let is_socket = matches!(host.get_hosts(), [Host::Unix(_)]) && host.get_hostaddrs().is_empty();
    let mut modes = if is_socket { &[SslMode::Disable] } else { settings.modes };
    loop {
        config.ssl_mode(modes[0]);
        // The `postgres` crate panics if it cannot get file descriptors for its runtime.
        let connected = panic::catch_unwind(panic::AssertUnwindSafe(|| config.connect(tls.clone())));
        match connected.map_err(|_| anyhow!("not enough system resources to connect to the database"))? {
            Err(error) if error.as_db_error().is_some() && modes.len() > 1 => modes = &modes[1..],
            result => return Ok(result?),
        }
    }
}

fn check_target(mut client: Client, target: Target) -> anyhow::Result<Client> {
    let (query, otherwise) = match target {
        Target::Any => return Ok(client),
        Target::ReadWrite => ("SELECT current_setting('transaction_read_only') = 'off'", "is read-only"),
        Target::ReadOnly => ("SELECT current_setting('transaction_read_only') = 'on'", "accepts writes"),
        Target::Primary => ("SELECT NOT pg_is_in_recovery()", "is a standby"),
        Target::Standby => ("SELECT pg_is_in_recovery()", "is not a standby"),
    };
    let fits: bool = client.query_one(query, &[])?.try_get(0)?;
    ensure!(fits, "the server {otherwise}, so it does not match target_session_attrs");
    Ok(client)
}
