//! A real S3-compatible object store on loopback, provided by the program `weed`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use serde_json::json;
use tempfile::TempDir;

use crate::support::{Process, Run, find_program, free_ports, http, localhost, skip, temp_dir, wait_until};

/// A server with the bucket `backups`.
pub(crate) struct Seaweed {
    pub(crate) server: Process,
    port: u16,
    _folder: TempDir,
}

impl Seaweed {
    /// Starts the server. If it is not installed, the test is skipped.
    pub(crate) fn start() -> Option<Self> {
        let Some(program) = find_program(&["weed"]) else {
            skip("`weed` of SeaweedFS is not on PATH");
            return None;
        };
        let folder = temp_dir();
        let keys = json!([{"accessKey": "ovid", "secretKey": "open-sesame"}]);
        let users = json!({"identities": [{"name": "ovid", "credentials": keys, "actions": ["Admin"]}]});
        fs::write(folder.path().join("users.json"), users.to_string()).expect("written");
        let (port, grpc) = free_ports(4);
        let mut command = Command::new(program);
        command.args(FLAGS.split_whitespace()).current_dir(folder.path());
        for (number, part) in (0..).zip(["s3", "filer", "master", "volume"]) {
            command.arg(format!("-{part}.port={}", port + number));
            command.arg(format!("-{part}.port.grpc={}", grpc + number));
        }
        let server = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).start();
        // Create the bucket as a folder through the filer API, which needs no signature.
        wait_until("the bucket is created", || {
            let status = status_line(port + 1, "POST /buckets/backups/");
            status.contains(" 201 ") || status.contains(" 409 ")
        });
        wait_until("the store answers", || !status_line(port, "GET /status").is_empty());
        Some(Self { server, port, _folder: folder })
    }

    /// The environment variables for clients. They take precedence over any others in the caller's
    /// environment.
    pub(crate) fn variables(&self) -> Vec<(&'static str, String)> {
        vec![
            ("AWS_ENDPOINT_URL_S3", format!("http://127.0.0.1:{}", self.port)),
            ("AWS_ACCESS_KEY_ID", "ovid".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "open-sesame".to_owned()),
            ("AWS_SESSION_TOKEN", String::new()),
        ]
    }
}

/// The first line of the response; empty if there is none. The server may keep the connection open after it.
fn status_line(port: u16, request: &str) -> String {
    let response = BufReader::new(http(localhost(port), request, "content-length: 0\r\n\r\n"));
    response.lines().next().and_then(Result::ok).unwrap_or_default()
}

const FLAGS: &str = "-logtostderr server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
    -master.volumeSizeLimitMB=64 -volume.max=32 -volume.minFreeSpace=0 -filer.localSocket=filer.sock \
    -s3 -s3.config=users.json -s3.port.iceberg=0 -s3.localSocket=s3.sock";
