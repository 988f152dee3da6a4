//! A server's certificate and the authority that it trusts, as the files were at one moment.

use std::fs::File;
use std::io::{self, Read as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use ovid_agent::text::Utf8Reader;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore, ServerConfig};

use super::names::{Hosts, NameVerifier};
use super::{Credentials, Session, expiry};
use crate::config::TlsSettings;

/// A server's certificate and key, and the authority that must have signed other servers' certificates.
#[derive(Debug)]
pub(in crate::reactor) struct Loaded {
    /// For the agents' ports. Clients need no certificate.
    ports: Arc<ServerConfig>,
    /// The same for HTTP ports, with ALPN for HTTP/2 and HTTP/1.1.
    http: Arc<ServerConfig>,
    /// For incoming links from other servers. The peer must present a certificate signed by the authority.
    links_in: Arc<ServerConfig>,
    /// For all outgoing connections.
    out: Arc<ClientConfig>,
    links: bool,
    own: OwnCertificate,
    /// The files of the certificate and of its authority, each with the Unix time at which it expires.
    pub(in crate::reactor) expiries: Vec<(String, i64)>,
}

/// This server's certificate, and the verifiers that other servers would apply to it.
#[derive(Debug)]
struct OwnCertificate {
    path: PathBuf,
    chain: Vec<CertificateDer<'static>>,
    server_verifier: Arc<NameVerifier>,
    client_verifier: Arc<dyn ClientCertVerifier>,
}

impl Loaded {
    /// Reads the files named in `settings`, relative to `folder`. An error names the invalid file.
    pub(super) fn read(settings: &TlsSettings, folder: &Path, hosts: &Hosts) -> anyhow::Result<Self> {
        let path = folder.join(&settings.certificate);
        let chain = certificates(&path).context("tls.certificate")?;
        let key = private_key(&folder.join(&settings.key)).context("tls.key")?;
        let mut authority = RootCertStore::empty();
        let authorities = certificates(&folder.join(&settings.authority)).context("tls.authority")?;
        let files = [settings.certificate.clone(), settings.authority.clone()];
        let expiries = files.into_iter().zip(expiry::of(&chain, &authorities));
        let mut expiries: Vec<_> = expiries.filter_map(|(file, at)| Some((file, at?))).collect();
        expiries.dedup_by(|authority, own| authority.0 == own.0);
        for certificate in authorities {
            authority.add(certificate).context("tls.authority")?;
        }
        let (authority, provider) = (Arc::new(authority), super::provider());
        let server = || {
            ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()
        };
        let boxes =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&authority), Arc::clone(&provider))
                .build()
                .context("tls.authority")?;
        let servers =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&authority), Arc::clone(&provider))
                .build()
                .context("tls.authority")?;
        let servers = Arc::new(NameVerifier::new(servers, &settings.names, hosts.clone())?);
        let client_verifier = Arc::clone(&boxes);
        let own_chain = chain.clone();
        let own = "tls.certificate and tls.key";
        let ports = server()?.with_no_client_auth().with_single_cert(chain.clone(), key.clone_key());
        let links_in =
            server()?.with_client_cert_verifier(boxes).with_single_cert(chain.clone(), key.clone_key());
        let out = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::<NameVerifier>::clone(&servers))
            .with_client_auth_cert(chain, key);
        let ports = ports.context(own)?;
        let mut http = ports.clone();
        http.alpn_protocols = crate::reactor::http::ALPN.map(<[u8]>::to_vec).into();
        Ok(Self {
            ports: Arc::new(ports),
            http: Arc::new(http),
            links_in: Arc::new(links_in.context(own)?),
            out: Arc::new(out.context(own)?),
            links: settings.links,
            expiries,
            own: OwnCertificate { path, chain: own_chain, server_verifier: servers, client_verifier },
        })
    }

    /// See [`Credentials::check`].
    pub(super) fn check(&self, at: IpAddr) -> anyhow::Result<()> {
        let OwnCertificate { path, chain, server_verifier, client_verifier } = &self.own;
        let Some((end_entity, intermediates)) = chain.split_first() else { return Ok(()) };
        let (name, now) = (ServerName::IpAddress(at.to_canonical().into()), UnixTime::now());
        let verified =
            server_verifier.verify_server_cert(end_entity, intermediates, &name, &[], now).map(|_| ());
        let verified = verified
            .and_then(|()| client_verifier.verify_client_cert(end_entity, intermediates, now).map(|_| ()));
        let Err(Error::InvalidCertificate(why)) = verified else { return Ok(()) };
        let remedy = match &why {
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. } => "renew it, or correct the clock".to_owned(),
            _ if !self.links => return Ok(()),
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                format!(
                    "other servers reach this one at {at}; `ovid cert --name {at}` creates a certificate for that address, \
                     or list the certificate's host name under \"names\""
                )
            }
            CertificateError::UnknownIssuer => {
                "tls.authority must be the authority that signed it".to_owned()
            }
            _ => "it must be valid for both client and server authentication".to_owned(),
        };
        bail!("tls.certificate: peers would reject {}: {why}; {remedy}", path.display())
    }
}

impl Credentials {
    /// Whether links between servers are encrypted.
    pub(in crate::reactor) fn for_links(&self) -> bool {
        self.current().links
    }

    /// Creates a session for an incoming connection to an agent's port.
    pub(in crate::reactor) fn accept(&self) -> io::Result<Session> {
        Session::accept(Arc::clone(&self.current().ports))
    }

    /// The TLS configuration for an incoming connection to an HTTP port.
    pub(in crate::reactor) fn for_http(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current().http)
    }

    /// Creates a session for an incoming link.
    pub(in crate::reactor) fn accept_link(&self) -> io::Result<Session> {
        Session::accept(Arc::clone(&self.current().links_in))
    }

    /// This server's certificate and key, for connections that trust another authority.
    pub(super) fn client_certificate(&self) -> Arc<dyn ResolvesClientCert> {
        Arc::clone(&self.current().out.client_auth_cert_resolver)
    }

    /// Creates a session for an outgoing connection.
    pub(in crate::reactor) fn dial(&self, peer: IpAddr) -> io::Result<Session> {
        Session::dial(Arc::clone(&self.current().out), peer)
    }
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut text = Vec::new();
    File::open(path).and_then(|file| Utf8Reader::new(file).read_to_end(&mut text)).with_context(|| {
        format!("cannot read {}; `ovid cert` creates certificates for tests", path.display())
    })?;
    Ok(text)
}

/// The certificates in a file.
pub(super) fn certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let text = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let found = found.with_context(|| format!("{} is not in PEM format", path.display()))?;
    if found.is_empty() {
        bail!("{} contains no certificate in PEM format", path.display());
    }
    Ok(found)
}

fn private_key(path: &Path) -> anyhow::Result<PrivateKeyDer<'static>> {
    let text = read(path)?;
    PrivateKeyDer::from_pem_slice(&text)
        .with_context(|| format!("{} contains no private key in PEM format", path.display()))
}
