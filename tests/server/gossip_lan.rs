//! Tests the gossip daemon and Herd on a network without a default route. Each test has a network namespace
//! of its own, whose processes end with its script.

use std::process::Command;

use crate::support::{OVID, Run, find_program, skip, temp_dir};

/// Gives the namespace two networks, and defines `serve NUMBER [OPTION...]` and `retry COMMAND`.
const PRELUDE: &str = r#"
ip link set lo up
ip link add one index 11 type veth peer name two index 10
ip address add 10.1.0.5/24 dev one
ip address add 10.2.0.5/24 dev two
ip link set one up
ip link set two up
retry() { until eval "$1"; do sleep 0.05; done; }
retry '[ "$(ip -o link | grep -c "state UP")" = 2 ]'
serve() {
    n=$1; shift
    "$OVID" gossip serve --name m$n --port 790$n --data d$n \
        --http 127.0.0.1:850$n --dns 127.0.0.1:860$n "$@" &
}
"#;

/// Runs a shell script in new namespaces, and returns its output. Returns `None` if the test is skipped.
fn run(script: &str) -> Option<String> {
    let unshare = || {
        let mut command = Command::new("timeout");
        command.args(["--signal=KILL", "60", "unshare", "--user", "--map-root-user", "--net", "--pid"]);
        command.args(["--fork", "--kill-child", "sh", "-ec"]);
        command
    };
    if find_program(&["timeout"]).is_none() || !unshare().arg("ip link add one type veth").run().is_ok() {
        skip("this user cannot create a network namespace with `unshare` and `ip`");
        return None;
    }
    let folder = temp_dir();
    let finished =
        unshare().arg(format!("{PRELUDE}{script}")).env("OVID", OVID).current_dir(folder.path()).run();
    assert!(finished.is_ok(), "{finished}");
    Some(finished.to_string())
}

#[test]
fn daemons_find_their_address_and_each_other_without_a_default_route() {
    let script = r#"
        serve 1 --lan
        retry '[ -s d1/gossip.key ]'
        serve 2 --lan --key d1/gossip.key --advertise 10.2.0.5
        serve 3 --lan --key d1/gossip.key --advertise 10.2.0.5
        serve 4 --key d1/gossip.key --join 10.1.0.9
        retry '[ "$("$OVID" gossip members --http 127.0.0.1:8502 2>&1 | grep -c "^m[23] .*alive")" = 2 ]'
        retry '"$OVID" gossip members --http 127.0.0.1:8504 >/dev/null 2>&1'
    "#;
    let Some(output) = run(script) else { return };
    for part in [
        "several addresses (10.2.0.5 on two, 10.1.0.5 on one)",
        "--join 10.2.0.5:7901",
        "--join 10.1.0.5:7904",
    ] {
        assert!(output.contains(part), "{part:?} is missing in: {output}");
    }
}

#[test]
fn a_daemon_without_any_address_says_so() {
    let script = r#"
        ip link delete one
        serve 1
        retry '"$OVID" gossip members --http 127.0.0.1:8501 2>/dev/null'
    "#;
    let Some(output) = run(script) else { return };
    assert!(output.contains("no network address, so it advertises 127.0.0.1"), "{output}");
}

#[test]
fn herd_joins_the_multicast_group_without_a_default_route() {
    let script = r#"
        ip address flush dev two
        "$OVID" herd --lan --data herd &
        retry 'ip maddress show dev one | grep -q " 239\."'
    "#;
    let Some(output) = run(script) else { return };
    assert!(output.contains("ovid herd --join 10.1.0.5"), "{output}");
}
