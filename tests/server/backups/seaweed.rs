//! A real store like S3 on loopback: the program `weed`.

use std::fs::{self, File};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;

use crate::grid::{free_ports, wait_until};

/// A server with the bucket `backups`.
pub(crate) struct Seaweed {
    server: Child,
    port: u16,
    _folder: TempDir,
}

impl Seaweed {
    /// `None` if the program is missing, except in CI.
    pub(crate) fn start() -> Option<Self> {
        let folder = tempfile::tempdir().expect("a folder");
        let keys = json!([{"accessKey": "ovid", "secretKey": "open-sesame"}]);
        let users = json!({"identities": [{"name": "ovid", "credentials": keys, "actions": ["Admin"]}]});
        fs::write(folder.path().join("users.json"), users.to_string()).expect("written");
        let (http, grpc) = free_ports(4);
        let mut command = Command::new("weed");
        command.args(FLAGS.split_whitespace()).current_dir(folder.path());
        for (number, part) in (0..).zip(["s3", "filer", "master", "volume"]) {
            command.arg(format!("-{part}.port={}", http + number));
            command.arg(format!("-{part}.port.grpc={}", grpc + number));
        }
        command.stderr(File::create(folder.path().join("log.txt")).expect("a file"));
        let server = match command.stdin(Stdio::null()).stdout(Stdio::null()).spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                assert!(std::env::var("CI").as_deref() != Ok("true"), "`weed` of SeaweedFS is not on PATH");
                println!("NOT RUN: `weed` of SeaweedFS is not on PATH");
                return None;
            }
            server => server.expect("it runs"),
        };
        let store = Self { server, port: http, _folder: folder };
        // A bucket is a folder of the filer, which needs no signature.
        wait_until("the bucket is made", || {
            let response = ask(http + 1, "POST /buckets/backups/");
            response.contains(" 201 ") || response.contains(" 409 ")
        });
        wait_until("the store answers", || !ask(http, "GET /status").is_empty());
        Some(store)
    }

    /// The environment of its clients. These names override all others that the caller's may have.
    pub(crate) fn variables(&self) -> Vec<(&'static str, String)> {
        vec![
            ("AWS_ENDPOINT_URL_S3", format!("http://127.0.0.1:{}", self.port)),
            ("AWS_ACCESS_KEY_ID", "ovid".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "open-sesame".to_owned()),
            ("AWS_SESSION_TOKEN", String::new()),
        ]
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.server), signal).expect("it runs");
    }
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// The response to a request without a body; empty if there is none.
fn ask(port: u16, request: &str) -> String {
    let mut response = String::new();
    if let Ok(mut stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)) {
        stream.set_read_timeout(Some(Duration::from_secs(2))).expect("a limit");
        let _ = write!(stream, "{request} HTTP/1.0\r\nContent-Length: 0\r\n\r\n");
        let _ = stream.read_to_string(&mut response);
    }
    response
}

const FLAGS: &str = "-logtostderr server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
    -master.volumeSizeLimitMB=64 -volume.max=32 -volume.minFreeSpace=0 -filer.localSocket=filer.sock \
    -s3 -s3.config=users.json -s3.port.iceberg=0 -s3.localSocket=s3.sock";
