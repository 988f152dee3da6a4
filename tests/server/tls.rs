//! Tests encrypted connections between agents and clients, between agents, and between boxes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ovid_server::config::TlsSettings;
use ovid_server::reactor::Credentials;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::server::boxes::Boxes;
use crate::server::outside::{EchoBox, frame, read_frames};
use crate::support::{Finished, Run, connect, ovid, temp_dir, wait_until};

fn make(folder: &Path, more: &[&str]) -> Finished {
    ovid(&["cert", "--out"]).arg(folder).args(more).run()
}

/// A folder with a new authority and a certificate.
pub(crate) fn certificates() -> tempfile::TempDir {
    let folder = temp_dir();
    make(folder.path(), &[]).ok();
    folder
}

pub(crate) fn credentials(certificate: &Path, authority: &Path) -> Credentials {
    let text = |path: &Path, name: &str| path.join(name).to_str().expect("UTF-8").to_owned();
    let settings = TlsSettings {
        certificate: text(certificate, "certificate.pem"),
        key: text(certificate, "key.pem"),
        authority: text(authority, "authority.pem"),
        links: false,
        names: BTreeMap::new(),
    };
    Credentials::load(&settings, Path::new("")).expect("they fit")
}

fn own(folder: &Path) -> EchoBox {
    EchoBox::with(Some(credentials(folder, folder)))
}

fn client(echo: &EchoBox, folder: &Path) -> StreamOwned<ClientConnection, TcpStream> {
    client_of(echo.address(0), folder)
}

/// A client that trusts the authority in `folder`.
pub(crate) fn client_of(at: SocketAddr, folder: &Path) -> StreamOwned<ClientConnection, TcpStream> {
    let mut authority = RootCertStore::empty();
    let pem = fs::read(folder.join("authority.pem")).expect("it was made");
    authority.add(CertificateDer::from_pem_slice(&pem).expect("a certificate")).expect("it fits");
    #[expect(
        deprecated,
        reason = "it chooses ring, as the servers do; naming that provider is deprecated too"
    )]
    let config = ClientConfig::builder().with_root_certificates(authority).with_no_client_auth();
    let name = ServerName::IpAddress(at.ip().into());
    StreamOwned::new(ClientConnection::new(Arc::new(config), name).expect("it fits"), connect(at))
}

#[test]
fn certificates_are_never_overwritten_and_their_keys_are_private() {
    let folder = certificates();
    for (name, mode) in [
        ("authority.pem", 0o644),
        ("authority-key.pem", 0o600),
        ("certificate.pem", 0o644),
        ("key.pem", 0o600),
    ] {
        let found = fs::metadata(folder.path().join(name)).expect("it was made").permissions().mode();
        assert_eq!(found & 0o777, mode, "{name}");
    }
    let key = fs::read(folder.path().join("key.pem")).expect("it was made");
    make(folder.path(), &[]).fails(2, &["already exists"]);
    assert_eq!(fs::read(folder.path().join("key.pem")).expect("it is there"), key);
    let elsewhere = temp_dir();
    let wrong = make(elsewhere.path(), &["--name", "no name"]);
    assert!(wrong.stderr.contains("--name"), "{wrong:?}");
}

#[test]
fn encrypted_clients_are_served_like_others() {
    let folder = certificates();
    let echo = own(folder.path());
    let mut client = client(&echo, folder.path());
    let texts: Vec<String> = (0..2000).map(|number| format!("{number}")).collect();
    let stream: Vec<u8> = texts.iter().flat_map(|text| frame(text.as_bytes())).collect();
    client.write_all(&stream).expect("taken");
    let found = read_frames(&mut client, texts.len());
    assert!(found.iter().zip(&texts).all(|(found, text)| found == text.as_bytes()));
    // Larger than a TLS record, and larger than the amount that is encrypted at a time.
    let large: Vec<u8> = (0..1 << 20).map(|number: u32| number.to_le_bytes()[0]).collect();
    for _ in 0..4 {
        client.write_all(&frame(&large)).expect("taken");
        assert!(read_frames(&mut client, 1) == [&large[..]]);
    }
    client.write_all(&[frame(&large), frame(b"bye")].concat()).expect("taken");
    let rest = read_frames(&mut client, 2);
    assert!(rest[0] == large && rest[1] == b"bye");
    let mut end = Vec::new();
    client.read_to_end(&mut end).expect("the connection is closed properly");
    assert!(end.is_empty());
}

#[test]
fn an_unencrypted_client_on_an_encrypted_port_does_not_affect_others() {
    let folder = certificates();
    let echo = own(folder.path());
    let mut plain = connect(echo.address(0));
    plain.write_all(&frame(b"hello")).expect("taken");
    let mut answer = Vec::new();
    // The client gets a TLS alert, and the connection is closed.
    let _ = plain.read_to_end(&mut answer);
    assert!(answer.len() < 16, "{answer:?}");
    // The agent gets no event for the plaintext client, so the next connection it sees is the encrypted one.
    let mut client = client(&echo, folder.path());
    client.write_all(&frame(b"hello")).expect("taken");
    assert_eq!(read_frames(&mut client, 1), [b"hello"]);
}

#[test]
fn agents_connect_only_to_peers_with_a_valid_certificate() {
    let (folder, other) = (certificates(), certificates());
    let good = own(folder.path());
    let foreign = own(other.path());
    let mut session = good.session();
    let second = own(folder.path());
    session.send(&format!("dial {}", second.address(0)));
    assert_eq!(session.answer(), "dialled");
    session.send(&format!("dial {}", foreign.address(0)));
    let answer = session.answer();
    assert!(answer.starts_with("unreachable 5: invalid peer certificate"), "{answer}");

    // These certificates come from the right authority, but one has expired and the other is for another
    // address.
    for (name, year, expected) in [("127.0.0.1", 2001, "expired"), ("127.0.0.9", 4000, "not valid for name")]
    {
        let worse = temp_dir();
        self_signed(worse.path(), name, year);
        let dialler = EchoBox::with(Some(credentials(folder.path(), worse.path())));
        let called = own(worse.path());
        let mut session = dialler.session();
        session.send(&format!("dial {}", called.address(0)));
        let answer = session.answer();
        assert!(answer.starts_with("unreachable 5: ") && answer.contains(expected), "{answer}");
    }
}

/// Writes a self-signed certificate for `name` that expires at the start of `year`.
pub(crate) fn self_signed(folder: &Path, name: &str, year: i32) {
    let mut params = CertificateParams::new(vec![name.to_owned()]).expect("an address");
    params.not_before = date_time_ymd(2000, 1, 1);
    params.not_after = date_time_ymd(year, 1, 1);
    let key = KeyPair::generate().expect("a key");
    let certificate = params.self_signed(&key).expect("a certificate").pem();
    for (name, text) in [
        ("authority.pem", &certificate),
        ("certificate.pem", &certificate),
        ("key.pem", &key.serialize_pem()),
    ] {
        fs::write(folder.join(name), text).expect("written");
    }
}

#[test]
fn boxes_without_a_certificate_of_the_authority_get_no_encrypted_links() {
    let tls = r#", "tls": {"certificate": "tls/certificate.pem", "key": "tls/key.pem", "authority": "tls/authority.pem", "links": true}"#;
    let more = |id| match id {
        0 | 1 => tls.to_owned(),
        // A certificate of another authority.
        2 => tls.replace("tls/", "other/"),
        _ => String::new(),
    };
    let text = r#"
        "store": {"type": "kvs", "box": "{0}", "attrs": {"log": "memory"}},
        "client": {"type": "client", "box": "{1}", "routes": {"kvs": {"store": 1}}},
        "foreign": {"type": "client", "box": "{2}", "routes": {"kvs": {"store": 1}}},
        "plain": {"type": "client", "box": "{3}", "routes": {"kvs": {"store": 1}}}"#;
    let mut boxes = Boxes::with(4, text, more);
    for folder in ["tls", "other"] {
        make(&boxes.folder().join(folder), &[]).ok();
    }
    for id in 0..4 {
        boxes.start(id, &[]);
    }
    let mut session = boxes.attach(1, "client");
    wait_until("the store answers", || session.ask("put a 1") == "ok");
    let states = || {
        let status = boxes.control_session(0).status();
        let others = status["boxes"].as_array().expect("a list");
        others.iter().map(|other| other["state"].as_str().expect("a word").to_owned()).collect::<Vec<_>>()
    };
    // Keep checking long enough for the other boxes to make several connection attempts.
    for _ in 0..10 {
        assert_eq!(states(), ["alive", "absent", "absent"]);
        std::thread::park_timeout(Duration::from_millis(100));
    }
}
