//! Trust settings for outgoing TLS connections: either verify the server against the system's root
//! certificates, or accept any server.

use std::io;
use std::sync::{Arc, OnceLock};

use ovid_agent::ServerCertificate;
use rustls::{ClientConfig, RootCertStore};

use crate::reactor::tls::AnyCertificate;

/// The TLS client configuration. It is cached, because building it reads the system's root certificates.
pub(crate) fn client_tls(certificate: &ServerCertificate) -> io::Result<ClientConfig> {
    static TRUSTED: OnceLock<ClientConfig> = OnceLock::new();
    static ANY: OnceLock<ClientConfig> = OnceLock::new();
    let accepts_any = *certificate == ServerCertificate::Any;
    let made = if accepts_any { &ANY } else { &TRUSTED };
    if let Some(config) = made.get() {
        return Ok(config.clone());
    }
    let builder = ClientConfig::builder_with_provider(crate::reactor::tls::provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    let builder = if accepts_any {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate::default()))
    } else {
        builder.with_root_certificates(system_roots()?)
    };
    Ok(made.get_or_init(|| builder.with_no_client_auth()).clone())
}

fn system_roots() -> io::Result<RootCertStore> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let why = format!("no native root CA certificates found (errors: {:?})", found.errors);
        return Err(io::Error::new(io::ErrorKind::NotFound, why));
    }
    Ok(roots)
}
