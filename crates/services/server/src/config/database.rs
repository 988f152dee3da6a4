//! Parses the URL of a Postgres database. Its parameters have the meaning that libpq gives them. Errors never
//! quote a value from the URL, which may contain a password.

use std::net::IpAddr;
use std::time::Duration;

use ovid_agent::Database;
use percent_encoding::percent_decode_str;
use postgres::Config;
use postgres::config::{Host, SslMode};

/// How to connect to a database. The `postgres` crate lacks several of libpq's parameters, so they are kept
/// out of the driver's settings.
#[derive(Debug)]
pub(crate) struct Settings {
    /// The driver's settings for each host, in the order of the URL.
    pub(crate) hosts: Vec<Config>,
    /// The TLS modes to try on each host, in order. The next mode is tried if the database rejects the
    /// connection.
    pub(crate) modes: &'static [SslMode],
    pub(crate) verification: Verification,
    pub(crate) passfile: Option<String>,
    /// The kinds of server to look for among the hosts, in order of preference.
    pub(crate) targets: &'static [Target],
}

/// The certificate authority that must have signed the database's certificate.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verification {
    None,
    /// An authority that the system trusts.
    System,
    /// The authority in this file.
    Authority(String),
    /// The authority in this file, or in libpq's default file. The certificate may name any host.
    AuthorityOnly(Option<String>),
}

/// A value of `target_session_attrs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
}

/// The query of a URL, split into the parameters that ovid interprets and those for the driver.
#[derive(Default)]
struct Query {
    sslmode: Option<String>,
    sslrootcert: Option<String>,
    passfile: Option<String>,
    target_session_attrs: Option<String>,
    /// The driver's parameters: `addresses` has those that select a host, and `others` has the rest. Each
    /// parameter ends with `&`.
    addresses: String,
    others: String,
}

/// Parses a URL, and checks that all of its settings are supported.
pub fn check(url: &str) -> Result<Database, String> {
    let database = url.parse::<Database>()?;
    settings(&database).map(|_| database)
}

pub(crate) fn settings(database: &Database) -> Result<Settings, String> {
    let url = database.url();
    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    let query = Query::parse(query)?;
    let hosts = hosts(base, &query)?;
    let authority = query.sslrootcert;
    let default = if authority.is_none() && hosts.iter().all(is_local) { "prefer" } else { "verify-full" };
    let (modes, verification): (&[_], _) =
        match (query.sslmode.as_deref().unwrap_or(default), authority.as_deref()) {
            ("disable", None) => (&[SslMode::Disable], Verification::None),
            ("allow", None) => (&[SslMode::Disable, SslMode::Prefer], Verification::None),
            ("prefer", None) => (&[SslMode::Prefer], Verification::None),
            ("require", None) => (&[SslMode::Require], Verification::None),
            ("require" | "verify-full", None | Some("system")) => (&[SslMode::Require], Verification::System),
            ("require" | "verify-full", Some(file)) => {
                (&[SslMode::Require], Verification::Authority(file.into()))
            }
            // `verify-ca` does not check the host name, and anyone can get a certificate for a host of their
            // own from the system's authorities. This combination would therefore authenticate nobody.
            ("verify-ca", Some("system")) => {
                return Err("sslrootcert=system needs sslmode=verify-full".into());
            }
            ("verify-ca", file) => {
                (&[SslMode::Require], Verification::AuthorityOnly(file.map(str::to_owned)))
            }
            ("disable" | "allow" | "prefer", Some(_)) => {
                return Err("sslrootcert needs sslmode=verify-ca or verify-full".into());
            }
            _ => {
                return Err(
                    "sslmode: expected disable, allow, prefer, require, verify-ca or verify-full".into()
                );
            }
        };
    let targets: &[_] = match query.target_session_attrs.as_deref().unwrap_or("any") {
        "any" => &[Target::Any],
        "read-write" => &[Target::ReadWrite],
        "read-only" => &[Target::ReadOnly],
        "primary" => &[Target::Primary],
        "standby" => &[Target::Standby],
        "prefer-standby" => &[Target::Standby, Target::Any],
        _ => {
            let expected = "any, read-write, read-only, primary, standby or prefer-standby";
            return Err(format!("target_session_attrs: expected {expected}"));
        }
    };
    Ok(Settings { hosts, modes, verification, passfile: query.passfile, targets })
}

impl Query {
    fn parse(text: &str) -> Result<Self, String> {
        let (mut query, mut follows_password) = (Self::default(), false);
        for parameter in text.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let is_listed = |names: &str| names.split_whitespace().any(|known| known == name);
            let decoded = Some(percent_decode_str(value).decode_utf8_lossy().into_owned());
            match name {
                "sslmode" => query.sslmode = decoded,
                "sslrootcert" => query.sslrootcert = decoded,
                "passfile" => query.passfile = decoded,
                "target_session_attrs" => query.target_session_attrs = decoded,
                "host" => query.addresses.extend(value.split(',').flat_map(|host| ["host=", host, "&"])),
                _ if is_listed(DRIVER_PARAMETERS) => {
                    let parameter = parameter.replacen("keepalives_count=", "keepalives_retries=", 1);
                    if format!("postgres://?{parameter}").parse::<Config>().is_err() {
                        return Err(format!("the parameter {name} has an invalid value"));
                    }
                    let list =
                        if is_listed("hostaddr port") { &mut query.addresses } else { &mut query.others };
                    list.extend([parameter.as_str(), "&"]);
                }
                // Do not quote the parameter's name: it may be the rest of a password with an unescaped `&`.
                _ if follows_password && !is_listed(OTHER_LIBPQ_PARAMETERS) => {
                    return Err(
                        "unknown parameter after the password; if the password contains &, write it as %26"
                            .into(),
                    );
                }
                _ => return Err(format!("the parameter {name:?} is not supported: remove it")),
            }
            follows_password |= name == "password";
        }
        Ok(query)
    }
}

/// Builds separate driver settings for each host in the URL, because each host may have its own password and
/// is checked for suitability on its own.
fn hosts(base: &str, query: &Query) -> Result<Vec<Config>, &'static str> {
    let parse = |url: String| url.parse::<Config>().map_err(|_| Database::FORM);
    let all = parse(format!("{base}?{}{}", query.addresses, query.others))?;
    let mut shared = parse(format!("postgres://?{DEFAULTS}&{}", query.others))?;
    if let Some(user) = all.get_user() {
        shared.user(user);
    }
    if let Some(password) = all.get_password() {
        shared.password(password);
    }
    if let Some(name) = all.get_dbname() {
        shared.dbname(name);
    }
    if shared.get_tcp_user_timeout().is_none() {
        shared.tcp_user_timeout(TCP_USER_TIMEOUT);
    }
    let (hosts, addresses, of_query) =
        (all.get_hosts(), all.get_hostaddrs(), parse(format!("postgres://?{}", query.addresses))?);
    // The driver appends the parameter `port` to the default ports of the hosts, whereas libpq replaces them.
    let ports = if all.get_ports().len() > hosts.len() { of_query.get_ports() } else { all.get_ports() };
    if hosts.is_empty() {
        return Err(Database::FORM);
    }
    if ![0, 1, hosts.len()].contains(&ports.len()) || ![0, hosts.len()].contains(&addresses.len()) {
        return Err("the parameters port and hostaddr need one value for each host");
    }
    let one = |(number, host): (usize, &Host)| {
        let mut config = shared.clone();
        match host {
            Host::Tcp(name) => config.host(name),
            Host::Unix(folder) => config.host_path(folder),
        };
        config.port(ports.get(number).or(ports.first()).copied().unwrap_or(PORT_DEFAULT));
        if let Some(address) = addresses.get(number) {
            config.hostaddr(*address);
        }
        config
    };
    Ok(hosts.iter().enumerate().map(one).collect())
}

fn is_local(config: &Config) -> bool {
    let is_local = |host: &Host| match host {
        Host::Tcp(name) => name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()),
        Host::Unix(_) => true,
    };
    config.get_hosts().iter().all(is_local) && config.get_hostaddrs().iter().all(IpAddr::is_loopback)
}

const DRIVER_PARAMETERS: &str = "user password dbname options application_name hostaddr port connect_timeout \
    tcp_user_timeout keepalives keepalives_idle keepalives_interval keepalives_count keepalives_retries \
    channel_binding load_balance_hosts sslnegotiation";
const OTHER_LIBPQ_PARAMETERS: &str = "client_encoding fallback_application_name gssdelegation gssencmode \
    gsslib krbsrvname replication require_auth requirepeer requiressl service ssl ssl_max_protocol_version \
    ssl_min_protocol_version sslcert sslcertmode sslcompression sslcrl sslcrldir sslkey sslpassword sslsni";
/// Without keepalives and a TCP timeout, a thread would wait for hours on a dead machine.
const DEFAULTS: &str =
    "application_name=ovid&connect_timeout=5&keepalives_idle=5&keepalives_interval=5&keepalives_retries=3";
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(20);
const PORT_DEFAULT: u16 = 5432;

#[cfg(test)]
mod tests {
    use super::*;

    fn of(url: &str) -> Settings {
        settings(&check(url).expect(url)).expect(url)
    }

    #[test]
    fn other_machines_are_verified_unless_the_url_says_otherwise() {
        for (url, mode, verification) in [
            ("postgres://u@localhost/d", SslMode::Prefer, Verification::None),
            ("postgresql:///d?host=/run/postgresql", SslMode::Prefer, Verification::None),
            ("postgres://u@[::1],db.example/d", SslMode::Require, Verification::System),
            ("postgres://db.example?sslmode=require&user=u", SslMode::Require, Verification::None),
            ("postgres://db.example?sslmode=disable", SslMode::Disable, Verification::None),
            ("postgres://[::1]?sslrootcert=a%20b", SslMode::Require, Verification::Authority("a b".into())),
            ("postgres://[::1]?sslmode=verify-ca", SslMode::Require, Verification::AuthorityOnly(None)),
        ] {
            let found = of(url);
            assert_eq!((found.modes, found.verification), (&[mode][..], verification), "{url}");
        }
    }

    #[test]
    fn each_host_gets_its_port_and_all_other_settings() {
        for (url, ports) in [
            ("postgres://u:p@a:1,b/d?keepalives_count=9", [1, 5432]),
            ("postgres://u:p@a,b/d?port=2&keepalives_count=9", [2, 2]),
            ("postgres://u@/d?host=a,b&port=3,4&password=p&keepalives_count=9", [3, 4]),
        ] {
            let hosts = of(url).hosts;
            assert_eq!(hosts.iter().flat_map(Config::get_ports).copied().collect::<Vec<_>>(), ports, "{url}");
            let last = &hosts[1];
            assert_eq!(
                (last.get_hosts(), last.get_keepalives_retries()),
                (&[Host::Tcp("b".into())][..], Some(9))
            );
            assert_eq!(
                (last.get_user(), last.get_password(), last.get_dbname()),
                (Some("u"), Some(&b"p"[..]), Some("d"))
            );
        }
    }

    #[test]
    fn a_refused_parameter_is_named_without_its_value() {
        for (query, expected) in [
            ("sslcert=sesame", "\"sslcert\" is not supported"),
            ("sslmod=sesame", "\"sslmod\" is not supported"),
            ("password=a&sslkey=sesame", "\"sslkey\" is not supported"),
            ("password=a&sesame", "%26"),
            ("connect_timeout=sesame", "connect_timeout has an invalid value"),
            ("sslmode=sesame", "sslmode: expected"),
            ("target_session_attrs=sesame", "target_session_attrs: expected"),
            ("sslmode=verify-ca&sslrootcert=system", "needs sslmode=verify-full"),
            ("port=1,2", "one value for each host"),
        ] {
            let error = check(&format!("postgres://h/d?{query}")).unwrap_err();
            assert!(error.contains(expected) && !error.contains("sesame"), "{error}");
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
