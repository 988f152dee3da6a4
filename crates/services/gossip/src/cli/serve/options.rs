//! Combines flags, the settings in configuration files and defaults, in this order of precedence.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};

use super::super::{HTTP, HTTP_CONSUL};
use super::ServeArgs;
use super::overlays::{OverlayOptions, Wire};
use crate::daemon::Key;
use crate::daemon::files::Configured;
use crate::daemon::files::agent::AgentSettings;

/// The options that configuration files can set.
#[derive(Debug)]
pub(super) struct Options {
    pub(super) name: Option<String>,
    /// All clusters: first the one configured by the top-level flags, then those from `--also`.
    pub(super) overlays: Vec<OverlayOptions>,
    pub(super) bind: IpAddr,
    pub(super) advertise: Option<Advertised>,
    pub(super) data: PathBuf,
    pub(super) verbose: u8,
    pub(super) http: Vec<SocketAddr>,
    pub(super) https: Vec<SocketAddr>,
    pub(super) tls: Option<TlsFiles>,
    pub(super) dns: Option<SocketAddr>,
    pub(super) domain: String,
    pub(super) remote_scripts: bool,
    pub(super) voters: Option<u8>,
    pub(super) leave_on_terminate: Option<bool>,
}

/// The value of `--advertise`. The port applies to the first cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Advertised {
    pub(super) ip: IpAddr,
    pub(super) port: Option<u16>,
}

#[derive(Debug)]
pub(super) struct TlsFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) authority: Option<PathBuf>,
}

const LOOPBACK: &[IpAddr] = &[IpAddr::V4(Ipv4Addr::LOCALHOST)];

pub(super) fn advertised(text: &str) -> Result<Advertised, String> {
    match (text.parse::<SocketAddr>(), text.parse()) {
        (Ok(at), _) if at.port() > 0 => Ok(Advertised { ip: at.ip(), port: Some(at.port()) }),
        (_, Ok(ip)) => Ok(Advertised { ip, port: None }),
        _ => {
            Err("expected an IP address with an optional port, such as 10.0.0.7 or 10.0.0.7:7946".to_owned())
        }
    }
}

impl Options {
    /// Resolves the options. Adds a warning for each setting in the files that is not applied as written.
    pub(super) fn of(args: &ServeArgs, configured: &mut Configured) -> anyhow::Result<Self> {
        let Configured { settings: files, restrictions, warnings, .. } = configured;
        let is_guarded = args.token.is_some() || args.admit_all || restrictions.denies_by_default();
        let (overlay, port, domain) =
            if args.config_dir.is_empty() { ("default", 7946, "ovid") } else { ("dc1", 8301, "consul") };
        let port = args.port.or(files.port("ports.serf_lan", Some(port)));
        let first = OverlayOptions {
            name: args.overlay.as_deref().or(files.datacenter.as_deref()).unwrap_or(overlay).to_owned(),
            port: port.context("ports.serf_lan: the gossip port cannot be disabled")?,
            join: [&args.join[..], &files.join].concat(),
            key: args.key.clone().or_else(|| files.key.map(Key::to_text)),
            wire: args.wire,
            secret: args.secret.clone(),
            lan: args.lan,
        };
        let advertise = files.addresses(&["advertise_addr"], "--advertise")?;
        let advertise = args.advertise.or(advertise.map(|ips| Advertised { ip: ips[0], port: None }));
        if first.wire == Wire::Gossiperl
            && advertise.and_then(|at| at.port).is_some_and(|at| at != first.port)
        {
            bail!("gossiperl's protocol cannot advertise a port other than --port");
        }
        // Use a subfolder, because Consul keeps its own files in `data_dir`.
        let data = args.data.clone().or_else(|| Some(files.data_dir.as_ref()?.join("ovid")));
        let mut options = Self {
            name: args.name.clone().or_else(|| files.node_name.clone()),
            overlays: [first].into_iter().chain(args.also.iter().cloned()).collect(),
            bind: args.bind.map_or_else(|| bind(files), Ok)?,
            advertise,
            data: data.unwrap_or_else(|| "ovid-data".into()),
            verbose: if args.verbose > 0 { args.verbose } else { files.verbose.unwrap_or(0) },
            http: args.http.clone(),
            https: args.https.clone(),
            tls: None,
            dns: args.dns.map_or_else(|| dns(files, warnings), |at| Ok(Some(at)))?,
            domain: args.domain.as_deref().or(files.domain.as_deref()).unwrap_or(domain).to_owned(),
            remote_scripts: args.remote_scripts || files.remote_scripts == Some(true),
            voters: args.voters.or_else(|| voters(files, warnings)),
            leave_on_terminate: args.leave_on_terminate.or(files.leave_on_terminate),
        };
        options.set_https(args, (files, is_guarded), warnings)?;
        options.set_http(args, (files, is_guarded), warnings)?;
        Ok(options)
    }

    fn set_https(
        &mut self,
        args: &ServeArgs,
        (files, is_guarded): (&AgentSettings, bool),
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<()> {
        if self.https.is_empty() {
            let missing = (!is_guarded).then_some("--token");
            self.https = on_loopback_unless_safe(listeners(files, "https", None)?, missing, warnings);
        }
        let given = args.tls_certificate.clone().zip(args.tls_key.clone());
        let configured = files.tls_file("cert_file").zip(files.tls_file("key_file"));
        self.tls = match (given, configured.filter(|_| !self.https.is_empty())) {
            (Some((certificate, key)), _) => {
                Some(TlsFiles { certificate, key, authority: args.tls_authority.clone() })
            }
            (None, Some((certificate, key))) => {
                Some(TlsFiles { certificate, key, authority: files.tls_file("ca_file") })
            }
            (None, None) => None,
        };
        ensure!(self.https.is_empty() || self.tls.is_some(), "ports.https needs cert_file and key_file");
        if self.https.is_empty() {
            let unused = files.names().filter(|name| name.ends_with("_file"));
            warnings.extend(unused.map(|name| format!("{name}: ignored, because ports.https is not set")));
        }
        Ok(())
    }

    fn set_http(
        &mut self,
        args: &ServeArgs,
        (files, is_guarded): (&AgentSettings, bool),
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<()> {
        if !self.http.is_empty() {
            return Ok(());
        }
        let is_configured =
            files.names().any(|name| matches!(name, "client_addr" | "addresses.http" | "ports.http"));
        if !is_configured && args.config_dir.is_empty() {
            self.http.extend(TcpListener::bind(HTTP).is_ok().then_some(HTTP));
        }
        let missing = match (is_guarded, args.plain || self.tls.is_some()) {
            (true, true) => None,
            (true, false) => Some("--plain or --tls-certificate"),
            (false, true) => Some("--token"),
            (false, false) => Some("--token, and --plain or --tls-certificate"),
        };
        let configured = listeners(files, "http", Some(HTTP_CONSUL.port()))?;
        self.http.extend(on_loopback_unless_safe(configured, missing, warnings));
        self.http.retain(|at| self.https.iter().all(|https| https.port() != at.port()));
        Ok(())
    }
}

/// The listen addresses that the files configure for the client port `kind`.
fn listeners(
    files: &AgentSettings,
    kind: &str,
    default_port: Option<u16>,
) -> anyhow::Result<Vec<SocketAddr>> {
    let Some(port) = files.port(&format!("ports.{kind}"), default_port) else { return Ok(Vec::new()) };
    let ips = files.addresses(&[&format!("addresses.{kind}"), "client_addr"], &format!("--{kind}"))?;
    Ok(ips.unwrap_or(LOOPBACK).iter().map(|ip| SocketAddr::new(*ip, port)).collect())
}

fn bind(files: &AgentSettings) -> anyhow::Result<IpAddr> {
    let ips = files.addresses(&["serf_lan", "bind_addr"], "--bind")?;
    Ok(ips.map_or(Ipv4Addr::UNSPECIFIED.into(), |ips| ips[0]))
}

fn voters(files: &AgentSettings, warnings: &mut Vec<String>) -> Option<u8> {
    match (files.is_server, files.voters) {
        (true, None) => {
            warnings.push("server: ignored, because neither bootstrap_expect nor --voters is set".to_owned());
        }
        (false, Some(_)) => warnings.push("bootstrap_expect: ignored, because server is not true".to_owned()),
        _ => {}
    }
    files.voters.filter(|_| files.is_server)
}

fn dns(files: &AgentSettings, warnings: &mut Vec<String>) -> anyhow::Result<Option<SocketAddr>> {
    let all = listeners(files, "dns", Some(8600))?;
    let Some((first, others)) = all.split_first() else { return Ok(None) };
    warnings.extend(others.iter().map(|at| format!("DNS listens only on {first}, not on {at}")));
    Ok(Some(*first))
}

/// Replaces non-loopback addresses with loopback if `missing` is set. `missing` names the flags that are
/// still needed to serve other hosts. Unlike Consul, this daemon does not expose an unprotected API by
/// default.
fn on_loopback_unless_safe(
    addresses: Vec<SocketAddr>,
    missing: Option<&str>,
    warnings: &mut Vec<String>,
) -> Vec<SocketAddr> {
    let mut safe = Vec::new();
    for mut at in addresses {
        if let Some(missing) = missing.filter(|_| !at.ip().is_loopback()) {
            let wanted = at;
            at.set_ip(LOOPBACK[0]);
            warnings.push(format!(
                "client_addr or addresses: the API listens on {at} instead of {wanted}; to accept \
                 connections from other hosts, pass {missing}"
            ));
        }
        if !safe.contains(&at) {
            safe.push(at);
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::daemon::files::ServiceFiles;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: ServeArgs,
    }

    /// Resolves these flags and this HCL file. Returns the options and the warnings.
    fn options(flags: &str, hcl: &str) -> (Options, String) {
        let args = Command::parse_from(format!("serve --config-dir unused {flags}").split_whitespace()).args;
        let mut files = ServiceFiles::default();
        files.add_hcl("a.hcl", hcl).expect("valid");
        let mut read = files.finish().expect("complete");
        (Options::of(&args, &mut read).expect("valid"), read.warnings.join("\n"))
    }

    fn shown(addresses: impl IntoIterator<Item = SocketAddr>) -> Vec<String> {
        addresses.into_iter().map(|at| at.to_string()).collect()
    }

    #[test]
    fn flags_override_files_which_override_consuls_defaults() {
        let (default, _) = options("", "");
        let first = &default.overlays[0];
        assert_eq!((&*first.name, first.port, &*default.domain), ("dc1", 8301, "consul"));
        assert_eq!(shown(default.http.into_iter().chain(default.dns)), ["127.0.0.1:8500", "127.0.0.1:8600"]);
        let hcl = r#"datacenter = "East" node_name = "anna" data_dir = "/var/c"
            retry_join = ["a"] log_level = "INFO"
            bind_addr = "10.0.0.1" advertise_addr = "10.0.0.2" ports { serf_lan = 1, http = 2, dns = -1 }"#;
        let (read, warnings) = options("", hcl);
        let first = &read.overlays[0];
        assert_eq!((&*first.name, first.port, read.verbose, read.dns), ("east", 1, 1, None));
        assert_eq!((read.data, read.bind), ("/var/c/ovid".into(), [10, 0, 0, 1].into()));
        assert_eq!((shown(read.http), warnings), (vec!["127.0.0.1:2".to_owned()], String::new()));
        let (read, _) = options("--name ben --port 7 --join b --advertise 10.0.0.3:9", hcl);
        assert_eq!((read.name.as_deref(), read.overlays[0].port), (Some("ben"), 7));
        assert_eq!(read.overlays[0].join, ["b", "a"]);
        assert_eq!(read.advertise.map(|at| (at.ip, at.port)), Some(([10, 0, 0, 3].into(), Some(9))));
    }

    #[test]
    fn a_file_never_opens_an_unguarded_api_to_other_hosts() {
        let hcl = r#"client_addr = "0.0.0.0""#;
        let (read, warnings) = options("--plain", hcl);
        assert_eq!(shown(read.http.into_iter().chain(read.dns)), ["127.0.0.1:8500", "0.0.0.0:8600"]);
        assert!(
            warnings
                .contains("instead of 0.0.0.0:8500; to accept connections from other hosts, pass --token"),
            "{warnings}"
        );
        for flags in ["--plain --token t", "--plain --admit-all"] {
            assert_eq!(shown(options(flags, hcl).0.http), ["0.0.0.0:8500"]);
        }
        for (policy, expected) in [("allow", "127.0.0.1:8500"), ("deny", "0.0.0.0:8500")] {
            let hcl = format!(r#"{hcl} acl {{ enabled = true default_policy = "{policy}" }}"#);
            assert_eq!(shown(options("--plain", &hcl).0.http), [expected]);
        }
    }

    #[test]
    fn a_server_with_an_expected_size_is_a_voter_and_half_of_that_gets_a_warning() {
        for (hcl, voters, is_warned) in [
            ("server = true bootstrap_expect = 3", Some(3), false),
            ("server = true bootstrap = true", Some(1), false),
            ("server = false", None, false),
            ("server = true", None, true),
            ("bootstrap_expect = 3", None, true),
        ] {
            let (read, warnings) = options("", hcl);
            assert_eq!((read.voters, warnings.contains("ignored")), (voters, is_warned), "{hcl}");
        }
    }

    #[test]
    fn leaving_is_set_by_a_flag_or_a_file() {
        let (read, warnings) = options("", "leave_on_terminate = false");
        assert_eq!((read.leave_on_terminate, &*warnings), (Some(false), ""));
        let (read, _) = options("--leave-on-terminate true", "leave_on_terminate = false");
        assert_eq!((read.leave_on_terminate, options("", "").0.leave_on_terminate), (Some(true), None));
    }

    #[test]
    fn certificates_are_used_only_for_https() {
        let files = r#"tls { defaults { cert_file = "a" key_file = "k" } https { cert_file = "b" } }"#;
        let (read, warnings) = options("", files);
        assert!(read.tls.is_none() && warnings.contains("tls.https.cert_file: ignored"), "{warnings}");
        let (read, _) = options("", &format!("{files} ports {{ https = 8501 }}"));
        assert_eq!(read.tls.map(|tls| (tls.certificate, tls.key)), Some(("b".into(), "k".into())));
        assert_eq!(shown(read.https), ["127.0.0.1:8501"]);
    }
}
