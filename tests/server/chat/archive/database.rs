//! A private Postgres server for one test, on loopback.

use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use postgres::{Client, NoTls, SimpleQueryMessage};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;

use crate::support::{Process, Run, find_program, free_ports, ovid, skip, wait_until};

pub(super) const PASSWORD: &str = "never-shown";

pub(super) struct Postgres {
    initdb: PathBuf,
    folder: TempDir,
    pub(super) port: u16,
    running: Option<(Process, Option<Client>)>,
}

impl Postgres {
    /// Starts an empty server. If Postgres is not installed, the test is skipped.
    pub(super) fn new() -> Option<Self> {
        // Debian keeps the programs of the server out of PATH.
        let debian = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let mut debian = debian.map(|version| version.path().join("bin/initdb"));
        let Some(initdb) = find_program(&["initdb"]).or_else(|| debian.find(|path| path.exists())) else {
            skip("Postgres (initdb) is not installed");
            return None;
        };
        // The account that runs the server may not have access to root's temporary folder.
        let folder = tempfile::tempdir_in("/tmp").expect("a folder");
        let mut postgres = Self { initdb, folder, port: free_ports(1).0, running: None };
        let folder = postgres.folder.path();
        fs::write(folder.join("password"), PASSWORD).expect("written");
        for name in ["tls", "other"] {
            ovid(&["cert", "--out"]).arg(folder.join(name)).run().ok();
        }
        for name in ["", "password", "tls", "tls/key.pem", "tls/certificate.pem"] {
            chown(folder.join(name), user(), user()).expect("the files are ours");
        }
        let options = "-D data -U chat -A scram-sha-256 --pwfile password -E UTF8 --no-locale --no-sync";
        postgres.command("initdb").args(options.split(' ')).run().ok();
        postgres.start();
        Some(postgres)
    }

    pub(super) fn url(&self) -> String {
        format!("postgres://chat:{PASSWORD}@127.0.0.1:{}/postgres", self.port)
    }

    /// A URL that trusts the given certificate authority: the server's own, `tls`, or the unrelated `other`.
    pub(super) fn url_trusting(&self, authority: &str) -> String {
        format!("{}?sslrootcert={}/{authority}/authority.pem", self.url(), self.folder.path().display())
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(super) fn start(&mut self) {
        let mut command = self.command("postgres");
        command.args(["-D", "data", "-F", "-l", "-h", "127.0.0.1", "-k", "", "-p", &self.port.to_string()]);
        command.args(["--ssl_cert_file=../tls/certificate.pem", "--ssl_key_file=../tls/key.pem"]);
        let url = self.url() + "?options=--search_path=ovid_chat";
        let (_, client) = self.running.insert((command.stderr(Stdio::null()).start(), None));
        wait_until("Postgres accepts connections", || {
            *client = Client::connect(&url, NoTls).ok();
            client.is_some()
        });
    }

    /// Stops the server without a checkpoint, as in a crash.
    pub(super) fn crash(&mut self) {
        if let Some((mut child, _)) = self.running.take() {
            let _ = kill_process(Pid::from_child(&child), Signal::QUIT);
            let _ = child.wait();
        }
    }

    /// The rows of a result as `psql -At` shows them.
    pub(super) fn query(&mut self, sql: &str) -> Result<Vec<String>, postgres::Error> {
        let client = self.running.as_mut().and_then(|(_, client)| client.as_mut()).expect("it runs");
        let rows = client.simple_query(sql)?.into_iter().filter_map(|message| {
            let SimpleQueryMessage::Row(row) = message else { return None };
            Some((0..row.len()).map(|index| row.get(index).unwrap_or_default()).collect::<Vec<_>>().join("|"))
        });
        Ok(rows.collect())
    }

    pub(super) fn rows(&mut self, sql: &str) -> Vec<String> {
        self.query(sql).expect(sql)
    }

    pub(super) fn wait_for(&mut self, sql: &str, row: &str) {
        wait_until(&format!("{sql} gives {row}"), || self.query(sql).is_ok_and(|rows| rows == [row]));
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.initdb.with_file_name(program));
        command.current_dir(self.folder.path()).env("LC_ALL", "C").stdin(Stdio::null());
        if let Some(user) = user() {
            command.uid(user).gid(user);
        }
        command
    }
}

impl Drop for Postgres {
    /// SIGKILL would leave the server's child processes and its shared memory behind.
    fn drop(&mut self) {
        self.crash();
    }
}

/// Postgres refuses to run as root, so use `nobody` in that case.
fn user() -> Option<u32> {
    geteuid().is_root().then_some(65_534)
}
