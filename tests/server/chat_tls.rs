//! Tests `ovid chat` with TLS: connections are encrypted as the nodes file requires, and both sides report
//! what is wrong with a connection.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use ovid_chat::blocking::{Line, user_route};
use ovid_chat::proto::ErrorCode;
use ovid_chat::proto::route::Payload;
use ovid_chat::proto::user::Action;
use ovid_server::reactor::Trust;
use tempfile::TempDir;

use crate::server::chat::{chat, demonstrate};
use crate::server::tls::{certificates, self_signed};
use crate::support::{LIMIT, Process, Run, free_ports, localhost, temp_dir, wait_until};

/// A chat with one server, in a temporary folder.
struct Solo {
    server: Option<Process>,
    folder: TempDir,
    base: u16,
}

impl Solo {
    /// `more` is added to the nodes file.
    fn new(host: &str, more: &str) -> Self {
        let (folder, (base, _)) = (temp_dir(), free_ports(2));
        let text = format!(
            r#"{{"groupTag": "solo", "accounts": {{"registration": "open"}}, {more}
                "nodes": [{{"id": 1, "host": "{host}", "internalPort": {base}, "clientPort": {}}}]}}"#,
            base + 1
        );
        fs::write(folder.path().join("nodes.json"), text).expect("written");
        Self { folder, base, server: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn serve(&self, more: &[&str]) -> Command {
        let (nodes, data) = (self.path("nodes.json"), self.path("data"));
        let [nodes, data] = [&nodes, &data].map(|path| path.to_str().expect("UTF-8"));
        chat(&[&["serve", "--nodes", nodes, "--id", "1", "--data", data], more].concat())
    }

    fn start(&mut self) {
        let log = File::create(self.path("log")).expect("written");
        self.server = Some(self.serve(&[]).stderr(log).start());
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).expect("it was begun")
    }

    /// Checks that the server does not start, with an error that contains `parts`.
    #[track_caller]
    fn refuses(&self, more: &[&str], parts: &[&str]) {
        self.serve(more).run().fails(2, parts);
    }

    fn connect(&self, trust: Option<&Trust>) -> anyhow::Result<Line> {
        Line::connect(localhost(self.base + 1), LIMIT, trust)
    }

    /// Registers a user, as soon as there is a leader.
    fn register(&self, trust: Option<&Trust>) {
        wait_until("a user is registered", || {
            let asked = self
                .connect(trust)
                .and_then(|mut line| line.ask(&user_route("ann", "open sesame", Action::Register), LIMIT));
            let Ok(Some(Payload::Response(response))) = asked.map(|route| route.payload) else {
                return false;
            };
            // An error such as a taken name is fine: the user is already registered.
            ![ErrorCode::Busy, ErrorCode::Unknown].map(i32::from).contains(&response.error_code())
        });
    }
}

fn trust(folder: &Path) -> Trust {
    Trust::load(&folder.join("authority.pem")).expect("it was made")
}

#[test]
fn everything_is_encrypted_within_and_between_two_clusters() {
    let folder = temp_dir();
    demonstrate(&["--tls", "--dir", folder.path().to_str().expect("UTF-8")]);
}

#[test]
fn both_sides_report_missing_encryption_and_untrusted_certificates() {
    let mut solo = Solo::new("127.0.0.1", r#""tls": "tls","#);
    let (tls, others) = (certificates(), certificates());
    fs::rename(tls.path(), solo.path("tls")).expect("moved");
    solo.start();
    let trusting = trust(&solo.path("tls"));
    solo.register(Some(&trusting));

    let ask = |mut line: Line| line.ask(&user_route("ann", "open sesame", Action::Access), LIMIT);
    let error = solo.connect(None).and_then(ask).expect_err("the client does not encrypt");
    assert!(format!("{error:#}").contains("the peer uses TLS"), "{error:#}");
    wait_until("the server says so, too", || {
        solo.log().contains("the received data is not TLS") && solo.log().contains("using plaintext?")
    });
    let error = solo.connect(Some(&trust(others.path()))).expect_err("the client trusts another authority");
    assert!(format!("{error:#}").contains("UnknownIssuer"), "{error:#}");
    wait_until("the server says so, too", || solo.log().contains("the peer rejected the TLS connection"));
    solo.register(Some(&trusting));

    let mut plain = Solo::new("127.0.0.1", "");
    plain.start();
    plain.register(None);
    let error = plain.connect(Some(&trusting)).expect_err("the server does not encrypt");
    assert!(format!("{error:#}").contains("TLS handshake failed"), "{error:#}");
    wait_until("the server says so, too", || {
        plain.log().contains("the peer uses TLS, but this connection is not encrypted")
    });
}

#[test]
fn servers_with_an_invalid_certificate_do_not_start() {
    let solo = Solo::new("127.0.0.1", r#""tls": "tls","#);
    solo.refuses(&[], &["tls.certificate: cannot read", "`ovid cert`"]);
    for (name, until, expected) in [
        ("127.0.0.1", 2001, "certificate expired"),
        ("127.0.0.9", 4000, "other servers reach this one at 127.0.0.1; `ovid cert --name 127.0.0.1`"),
    ] {
        fs::create_dir_all(solo.path("tls")).expect("made");
        self_signed(&solo.path("tls"), name, until);
        solo.refuses(&[], &["tls.certificate: peers would reject", expected]);
    }
    let others = certificates();
    self_signed(&solo.path("tls"), "127.0.0.1", 4000);
    fs::copy(others.path().join("authority.pem"), solo.path("tls/authority.pem")).expect("copied");
    solo.refuses(&[], &["tls.authority must be the authority that signed it"]);
    fs::copy(others.path().join("key.pem"), solo.path("tls/key.pem")).expect("copied");
    solo.refuses(&[], &["tls.certificate and tls.key"]);
}

#[test]
fn a_server_on_the_network_needs_tls_or_plain() {
    Solo::new("10.1.2.3", "")
        .refuses(&[], &["10.1.2.3 is not a loopback address", "set \"tls\" in that file", "--plain"]);
    Solo::new("10.1.2.3", r#""tls": "tls", "clusterSecret": "sesame", "discoveryPort": 8888,"#)
        .refuses(&[], &["enables discovery", "--plain"]);
}
