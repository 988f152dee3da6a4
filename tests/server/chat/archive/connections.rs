//! Tests the parameters of a database URL against a real server.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use ovid::agent::{SqlStatement, SqlTransaction, SqlValue};
use ovid_server::reactor::SqlConnection;

use super::database::{PASSWORD, Postgres};
use crate::support::{LIMIT, free_ports, wait_until};

/// Connects, and returns `encrypted`, `plain` or the error.
fn outcome(url: &str) -> String {
    let sql = "SELECT CASE WHEN ssl THEN 'encrypted' ELSE 'plain' END \
               FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    let (database, statements) = (url.parse().expect("a URL"), vec![SqlStatement::new(sql, [])]);
    let transaction = SqlTransaction { database, statements, read_only: true, time_max: LIMIT };
    match SqlConnection::default().run(&transaction).map(|rows| rows[0][0].clone()) {
        Ok(SqlValue::Text(text)) => text,
        Ok(other) => panic!("{other:?}"),
        Err(error) => format!("{error:#}"),
    }
}

#[track_caller]
fn assert_outcome(url: &str, expected: &str) {
    let found = outcome(url);
    assert!(found.contains(expected) && !found.contains(PASSWORD), "{url}: {found}");
}

#[test]
fn the_parameters_of_a_url_work_as_in_libpq() {
    let Some(mut postgres) = Postgres::new() else { return };
    let (url, port) = (postgres.url(), postgres.port);
    assert_outcome(&url.replace('@', "2@"), "password authentication failed");
    assert_outcome(&postgres.url_trusting("other"), "certificate");

    // The certificate is not valid for the host name `db.test`.
    let renamed =
        |authority| postgres.url_trusting(authority).replace("127.0.0.1", "db.test") + "&hostaddr=127.0.0.1";
    assert_outcome(&renamed("tls"), "not valid for name");
    assert_outcome(&(renamed("tls") + "&sslmode=verify-ca"), "encrypted");
    assert_outcome(&(renamed("other") + "&sslmode=verify-ca"), "invalid peer certificate");

    let passfile = postgres.file("passfile");
    let closed = free_ports(1).0;
    fs::write(&passfile, format!("*:{closed}:*:*:wrong\n127.0.0.1:{port}:postgres:chat:{PASSWORD}\n"))
        .expect("written");
    let two = format!(
        "postgres://chat@127.0.0.1:{closed},127.0.0.1:{port}/postgres?passfile={}",
        passfile.display()
    );
    for (mode, expected) in [(0o640, "chmod 600"), (0o600, "encrypted")] {
        fs::set_permissions(&passfile, Permissions::from_mode(mode)).expect("ours");
        assert_outcome(&two, expected);
    }
    for (target, expected) in [
        ("primary", "encrypted"),
        ("read-write", "encrypted"),
        ("prefer-standby", "encrypted"),
        ("standby", "host 2: the server is not a standby"),
        ("read-only", "host 2: the server accepts writes"),
        ("read-write&options=--default_transaction_read_only=on", "host 2: the server is read-only"),
    ] {
        assert_outcome(&format!("{two}&target_session_attrs={target}"), expected);
    }

    assert_outcome(&format!("{url}?sslmode=allow"), "plain");
    fs::write(postgres.file("data/pg_hba.conf"), "hostssl all all 127.0.0.1/32 scram-sha-256\n")
        .expect("written");
    postgres.rows("SELECT pg_reload_conf()");
    wait_until("the server requires TLS", || {
        outcome(&format!("{url}?sslmode=disable")).contains("no encryption")
    });
    assert_outcome(&format!("{url}?sslmode=allow"), "encrypted");
}
