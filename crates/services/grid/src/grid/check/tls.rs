//! Finds the TLS settings that would keep a port from opening or a box from starting.

use std::net::IpAddr;
use std::path::Path;

use ovid_agent::Registry;
use ovid_agent::grid::BoxAddress;
use ovid_server::cli::names;
use ovid_server::config::{Configuration, Entry};

use crate::grid::run::load_credentials;

#[derive(Debug)]
pub(super) struct TlsReport {
    pub(super) errors: Vec<String>,
    /// The boxes whose files could not be checked, because they are on other machines.
    pub(super) notes: Vec<String>,
}

/// `file` is the configuration's path, to which the paths of certificates are relative.
pub(super) fn check(configuration: &Configuration, file: &Path, registry: &Registry) -> TlsReport {
    let mut report = TlsReport { errors: plaintext_errors(configuration, registry), notes: Vec::new() };
    for (on, agents) in configuration.agents_by_box() {
        let own = configuration.settings_of(on);
        let Some(tls) = own.tls else {
            report.errors.extend(agents.iter().find(|(_, entry)| needs_certificate(entry)).map(|(id, _)| {
                format!(
                    "box {on}: {id} uses TLS, but the box has no certificate: add \"tls\" to its settings"
                )
            }));
            continue;
        };
        match local_address(on) {
            Some(place) => {
                let loaded = load_credentials(on, place, &tls, file);
                report.errors.extend(loaded.err().map(|error| format!("box {on}: {error:#}")));
            }
            None => report.notes.push(format!("box {on} is on another machine: check its certificate there")),
        }
    }
    report
}

/// The unencrypted ports and connections outside loopback, of all boxes that lack the setting `plain`.
fn plaintext_errors(configuration: &Configuration, registry: &Registry) -> Vec<String> {
    let of_box = |on: BoxAddress| {
        // A name that this machine cannot resolve is not on its loopback interface.
        let place = names::resolve_host(on.ip()).first().copied().unwrap_or(on.ip());
        configuration.plaintext_errors(on, place, &configuration.settings_of(on), registry)
    };
    configuration.boxes().into_iter().flat_map(of_box).collect()
}

fn needs_certificate(entry: &Entry) -> bool {
    let attr = |name| entry.attrs.0.get(name);
    attr("tls").is_some_and(|tls| *tls == true)
        || attr("https").and_then(|ports| ports.as_array()).is_some_and(|ports| !ports.is_empty())
        || attr("overlay").is_some_and(|overlay| overlay["tls"] == true)
}

fn local_address(on: BoxAddress) -> Option<IpAddr> {
    names::resolve_host(on.ip()).into_iter().find(|address| names::is_local_address(*address))
}
