//! Certificate verification by host name. A server that is dialled by IP address may present a certificate
//! for any name that the configuration maps to that address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, PoisonError, RwLock};

use anyhow::Context;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

/// A certificate verifier that accepts a host name in place of the address.
#[derive(Debug)]
pub(super) struct NameVerifier {
    inner: Arc<WebPkiServerVerifier>,
    names: BTreeMap<IpAddr, Vec<ServerName<'static>>>,
    hosts: Hosts,
}

/// Resolved host names and their current addresses. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Hosts(Arc<RwLock<Vec<Host>>>);

type Host = (ServerName<'static>, Vec<IpAddr>);

impl NameVerifier {
    /// Fails if one of the host names is invalid.
    pub(super) fn new(
        inner: Arc<WebPkiServerVerifier>,
        names: &BTreeMap<IpAddr, BTreeSet<String>>,
        hosts: Hosts,
    ) -> anyhow::Result<Self> {
        let read = |name: &String| {
            ServerName::try_from(name.clone())
                .with_context(|| format!("tls.names: {name:?} is not a valid host name"))
        };
        let names = names.iter().map(|(ip, names)| {
            let names: anyhow::Result<Vec<_>> = names.iter().map(read).collect();
            anyhow::Ok((ip.to_canonical(), names?))
        });
        Ok(Self { inner, names: names.collect::<Result<_, _>>()?, hosts })
    }
}

impl Hosts {
    /// Notes that the host `name` now resolves to `at`. Servers at those addresses may then present a
    /// certificate for `name`.
    pub(super) fn learn(&self, name: &str, at: &[IpAddr]) {
        if let Ok(name) = ServerName::try_from(name.to_owned()) {
            let mut looked_up = self.0.write().unwrap_or_else(PoisonError::into_inner);
            looked_up.retain(|(known, _)| *known != name);
            looked_up.push((name, at.to_vec()));
        }
    }
}

impl ServerCertVerifier for NameVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.inner.verify_server_cert(end_entity, intermediates, name, ocsp, now);
        let (
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )),
            ServerName::IpAddress(ip),
        ) = (&verified, name)
        else {
            return verified;
        };
        let ip = IpAddr::from(*ip).to_canonical();
        let looked_up = self.hosts.0.read().unwrap_or_else(PoisonError::into_inner);
        let there = looked_up.iter().filter(|(_, at)| at.contains(&ip)).map(|(name, _)| name);
        let mut others = self.names.get(&ip).into_iter().flatten().chain(there);
        let verify = |name| self.inner.verify_server_cert(end_entity, intermediates, name, ocsp, now).ok();
        others.find_map(verify).map_or(verified, Ok)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;
    use crate::config::TlsSettings;
    use crate::reactor::Credentials;

    /// Verifies the self-signed certificate in `folder` for the address `at`.
    fn verified(folder: &Path, names: &[(&str, &str)], at: [u8; 4]) -> Result<(), String> {
        let file = |name: &str| folder.join(name).to_str().expect("UTF-8").to_owned();
        let mut by_address = BTreeMap::<IpAddr, BTreeSet<String>>::new();
        for (ip, name) in names {
            by_address.entry(ip.parse().expect("an address")).or_default().insert((*name).to_owned());
        }
        let (certificate, key) = (file("certificate.pem"), file("key.pem"));
        let settings =
            TlsSettings { authority: certificate.clone(), certificate, key, links: true, names: by_address };
        let credentials =
            Credentials::load(&settings, Path::new("")).map_err(|error| format!("{error:#}"))?;
        credentials.check(at.into()).map_err(|error| error.to_string())
    }

    fn certificate(until: i32) -> tempfile::TempDir {
        let folder = tempfile::tempdir().expect("a folder");
        let mut params = CertificateParams::new(vec!["chat1.example.org".to_owned()]).expect("a name");
        params.not_after = date_time_ymd(until, 1, 1);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate").pem();
        std::fs::write(folder.path().join("certificate.pem"), certificate).expect("written");
        std::fs::write(folder.path().join("key.pem"), key.serialize_pem()).expect("written");
        folder
    }

    #[test]
    fn a_certificate_is_accepted_only_for_names_mapped_to_the_address() {
        let (good, old) = (certificate(4000), certificate(2001));
        let names =
            [("10.0.0.1", "chat.example.org"), ("10.0.0.1", "chat1.example.org"), ("10.0.0.2", "chat2")];
        assert_eq!(verified(good.path(), &names, [10, 0, 0, 1]), Ok(()));
        for at in [[10, 0, 0, 2], [10, 0, 0, 3]] {
            let why = verified(good.path(), &names, at).expect_err("the certificate is for another host");
            assert!(why.contains("not valid for name"), "{why}");
        }
        let why = verified(old.path(), &names, [10, 0, 0, 1]).expect_err("the certificate has expired");
        assert!(why.contains("expired"), "{why}");
        let why = verified(good.path(), &[("10.0.0.1", "no name")], [10, 0, 0, 1]).expect_err("no name");
        assert!(why.contains("tls.names: \"no name\" is not a valid host name"), "{why}");
    }
}
