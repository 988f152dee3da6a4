//! Converts a nodes file, which lists the servers of a chat cluster, to a grid configuration. Both
//! `ovid chat` and `ovid grid` read nodes files.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow};
use crossbeam_channel::{after, bounded, select};
use ovid_agent::Registry;
use ovid_agent::grid::{BoxAddress, hosts};
use ovid_server::cli::names::resolve_host;
use ovid_server::config::{BoxSettings, Configuration, Format, NodesFile, read};

/// Options of `ovid chat serve` that are not in the nodes file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServeOptions {
    /// Whether to be compatible with the chat client that was used in the 2017 course.
    pub quirks: bool,
    /// Whether unencrypted connections are allowed on addresses other than loopback.
    pub plain: bool,
}

/// Builds the configuration that a nodes file describes. Host names need not be resolvable yet, because
/// servers resolve them when they connect.
pub fn configuration_of(
    file: &Path,
    nodes: &NodesFile,
    options: ServeOptions,
    registry: &Registry,
) -> anyhow::Result<Configuration> {
    let json = nodes.configuration(options.quirks, options.plain, address_of)?;
    let mut configuration = read(&json.to_string(), Format::Json, registry).map_err(|findings| {
        // Omit line numbers, since they refer to generated text and not to the user's file.
        let what: Vec<String> =
            findings.iter().map(|finding| format!("{}: {}", finding.field.join("."), finding.what)).collect();
        anyhow!("{} cannot be used: {}", file.display(), what.join("; "))
    })?;
    // If a server's host name resolves to a loopback address, use the default control port of that address,
    // as if the file listed the address instead of the name.
    let needs_lookup = |(on, _): &(&BoxAddress, &BoxSettings)| {
        hosts::name_of(on.ip()).is_some_and(|name| !hosts::is_localhost(&name))
    };
    let named = configuration.settings.iter().filter(needs_lookup).map(|(on, _)| on.ip()).collect();
    for (host, at) in resolve_all(&named) {
        let Some(ip) = at.first().filter(|ip| ip.is_loopback()) else { continue };
        for (on, settings) in configuration.settings.iter_mut().filter(|(on, _)| on.ip() == host) {
            settings.control = BoxSettings::default_of(BoxAddress::new((*ip, on.port()).into())).control;
        }
    }
    Ok(configuration)
}

/// Parses an IP address. For a host name, returns the placeholder IP address that stands for the name until
/// it is resolved.
pub fn address_of(host: &str) -> anyhow::Result<IpAddr> {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    hosts::address_of(bare).with_context(|| format!("{host:?} is neither an IP address nor a host name"))
}

/// Resolves `hosts` in parallel. Hosts that do not resolve within [`RESOLVE_TIMEOUT`] are omitted.
pub fn resolve_all(hosts: &BTreeSet<IpAddr>) -> BTreeMap<IpAddr, Vec<IpAddr>> {
    let (answer, answers) = bounded(hosts.len().max(1));
    for host in hosts.iter().copied() {
        let answer = answer.clone();
        thread::spawn(move || answer.send((host, resolve_host(host))));
    }
    drop(answer);
    let (mut places, too_late) = (BTreeMap::new(), after(RESOLVE_TIMEOUT));
    loop {
        select! {
            recv(answers) -> found => match found {
                Ok((host, at)) => drop(places.insert(host, at)),
                Err(_) => return places,
            },
            recv(too_late) -> _ => return places,
        }
    }
}

/// How long `resolve_all` waits. Its callers still work if some hosts stay unresolved.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
