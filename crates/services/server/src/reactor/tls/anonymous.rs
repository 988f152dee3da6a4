//! TLS 1.3 between peers that have no certificate authority in common. It provides encryption without
//! authentication.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};

use super::{AnyCertificate, Session};

/// A self-signed certificate whose key exists only in this process, and a client that accepts any
/// certificate.
#[derive(Debug)]
pub(in crate::reactor) struct Anonymous {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl Anonymous {
    pub(in crate::reactor) fn generate() -> anyhow::Result<Self> {
        let (certificate, key) = self_signed()?;
        let provider = super::provider();
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)?;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyCertificate::default()))
            .with_no_client_auth();
        // Session tickets would let a peer recognize a client that has moved to another address.
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        Ok(Self { server: Arc::new(server), client: Arc::new(client) })
    }

    pub(in crate::reactor) fn accept(&self) -> io::Result<Session> {
        Session::accept(Arc::clone(&self.server))
    }

    pub(in crate::reactor) fn dial(&self, peer: IpAddr) -> io::Result<Session> {
        Session::dial(Arc::clone(&self.client), peer)
    }
}

#[cfg(feature = "full")]
fn self_signed() -> anyhow::Result<(CertificateDer<'static>, PrivateKeyDer<'static>)> {
    let rcgen::CertifiedKey { cert, signing_key } = rcgen::generate_simple_self_signed([])?;
    Ok((cert.into(), signing_key.into()))
}

#[cfg(not(feature = "full"))]
fn self_signed() -> anyhow::Result<(CertificateDer<'static>, PrivateKeyDer<'static>)> {
    anyhow::bail!(ovid_agent::text::needs_feature("TLS without a certificate", "full"))
}
