//! Parses the URL of a Postgres database. Errors never quote the URL, which may contain a password.

use std::net::IpAddr;

use ovid_agent::Database;
use percent_encoding::percent_decode_str;
use postgres::Config;
use postgres::config::{Host, SslMode};

/// The certificate authority that must have signed the database's certificate.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verification {
    None,
    /// An authority that the system trusts.
    System,
    /// The authority in this file.
    Authority(String),
}

/// Parses a URL, and checks that the driver supports all of its settings.
pub fn check(url: &str) -> Result<Database, &'static str> {
    let database = url.parse()?;
    settings(&database).map(|_| database)
}

/// Extracts the driver's settings and the TLS verification mode. The `postgres` crate leaves certificate
/// verification to its caller and rejects the URL parameters for it, so they are removed first.
pub(crate) fn settings(database: &Database) -> Result<(Config, Verification), &'static str> {
    let url = database.url();
    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    let (mut mode, mut authority, mut others) = (None, None, Vec::new());
    for parameter in query.split('&') {
        match parameter.split_once('=') {
            Some(("sslmode", value)) => mode = Some(value),
            Some(("sslrootcert", value)) => authority = Some(percent_decode_str(value).decode_utf8_lossy()),
            _ => others.push(parameter),
        }
    }
    base.parse::<Config>().map_err(|_| FORM)?;
    let config = format!("{base}?{}", others.join("&")).parse::<Config>();
    let mut config = config.map_err(|_| "a query parameter is unsupported or has an invalid value")?;
    if config.get_hosts().is_empty() {
        return Err(FORM);
    }
    let default = if authority.is_none() && is_local(&config) { "prefer" } else { "verify-full" };
    let (mode, verification) = match (mode.unwrap_or(default), authority.as_deref()) {
        ("disable", None) => (SslMode::Disable, Verification::None),
        ("prefer", None) => (SslMode::Prefer, Verification::None),
        ("require", None) => (SslMode::Require, Verification::None),
        ("require" | "verify-full", None | Some("system")) => (SslMode::Require, Verification::System),
        ("require" | "verify-full", Some(file)) => (SslMode::Require, Verification::Authority(file.into())),
        ("disable" | "prefer", Some(_)) => return Err("sslrootcert needs sslmode=verify-full"),
        _ => return Err("sslmode: expected disable, prefer, require or verify-full"),
    };
    config.ssl_mode(mode);
    Ok((config, verification))
}

fn is_local(config: &Config) -> bool {
    let is_local = |host: &Host| match host {
        Host::Tcp(name) => name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()),
        Host::Unix(_) => true,
    };
    config.get_hosts().iter().all(is_local) && config.get_hostaddrs().iter().all(IpAddr::is_loopback)
}

const FORM: &str = Database::FORM;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_machines_are_verified_unless_the_url_says_otherwise() {
        for (url, mode, verification) in [
            ("postgres://u@localhost/d", SslMode::Prefer, Verification::None),
            ("postgresql:///d?host=/run/postgresql", SslMode::Prefer, Verification::None),
            ("postgres://u@[::1],db.example/d", SslMode::Require, Verification::System),
            ("postgres://db.example?sslmode=require&user=u", SslMode::Require, Verification::None),
            ("postgres://db.example?sslmode=disable", SslMode::Disable, Verification::None),
            ("postgres://[::1]?sslrootcert=a%20b", SslMode::Require, Verification::Authority("a b".into())),
        ] {
            let (config, found) = settings(&check(url).expect(url)).expect(url);
            assert_eq!((config.get_ssl_mode(), found), (mode, verification), "{url}");
        }
    }

    #[test]
    fn a_url_whose_password_could_be_taken_for_a_name_is_refused() {
        for url in ["postgres://u:se@same@h/d", "postgres://h/d?password=se@same", "postgres://u:sesame/d"] {
            assert!(check(url).is_err(), "{url}");
        }
        assert_eq!(format!("{:?}", "postgres://u:se%40same@h/d".parse::<Database>()), "Ok(Database(...))");
    }
}
