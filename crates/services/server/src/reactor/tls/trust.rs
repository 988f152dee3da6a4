//! The authority that a client trusts. Clients have no certificate of their own.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use ovid_agent::grid::hosts;
use rustls::client::WebPkiServerVerifier;
use rustls::{ClientConfig, RootCertStore};

use super::AnyCertificate;
use super::credentials::certificates;
use super::names::{Hosts, NameVerifier};
use crate::config::TlsSettings;

/// The authority that must have signed the servers' certificates.
#[derive(Clone, Debug)]
pub struct Trust(Arc<ClientConfig>);

impl Trust {
    /// Reads the authority's certificate from a PEM file.
    pub fn load(authority: &Path) -> anyhow::Result<Self> {
        let config = ClientConfig::builder_with_provider(super::provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(authorities(authority)?)
            .with_no_client_auth();
        Ok(Self(Arc::new(config)))
    }

    /// Trusts the box on `host` that has these `settings`, when it is dialled at the address `at`. Its
    /// certificate may name that address, or anything that other boxes would accept for `host`.
    #[doc(hidden)]
    pub fn of_box(settings: &TlsSettings, folder: &Path, host: IpAddr, at: IpAddr) -> anyhow::Result<Self> {
        let authority = folder.join(&settings.authority);
        let mut names = settings.names.clone();
        let mut of_host = names.get(&host).cloned().unwrap_or_default();
        of_host.insert(hosts::name_of(host).map_or_else(|| host.to_string(), |name| name.to_string()));
        names.entry(at.to_canonical()).or_default().extend(of_host);
        let roots = Arc::new(authorities(&authority)?);
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, super::provider()).build()?;
        let verifier = NameVerifier::new(verifier, &names, Hosts::default())?;
        let mut config = Arc::unwrap_or_clone(Self::load(&authority)?.0);
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        Ok(Self(Arc::new(config)))
    }

    /// Like [`Trust::load`], but does not check the host name in a server's certificate.
    #[cfg_attr(not(feature = "full"), expect(dead_code, reason = "only Postgres needs it"))]
    pub(in crate::reactor) fn load_for_any_host(authority: &Path) -> anyhow::Result<Self> {
        let mut config = Arc::unwrap_or_clone(Self::load(authority)?.0);
        config
            .dangerous()
            .set_certificate_verifier(Arc::new(AnyCertificate::signed_by(authorities(authority)?)));
        Ok(Self(Arc::new(config)))
    }

    /// The TLS configuration for clients that trust this authority.
    pub fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0)
    }
}

fn authorities(file: &Path) -> anyhow::Result<RootCertStore> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(file)? {
        store
            .add(certificate)
            .with_context(|| format!("{} contains no valid authority certificate", file.display()))?;
    }
    Ok(store)
}
