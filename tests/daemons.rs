//! One run of each daemon as real processes. `server` in the system tests has the other cases.

use std::process::Stdio;

use crate::support::grid::TestGrid;
use crate::support::{
    Console, Master, Run, connect, free_ports, localhost, loopback_network, ovid, temp_dir, wait_until,
};

#[test]
fn a_grid_broadcasts_detects_a_kill_and_accepts_the_restarted_server() {
    let mut grid = TestGrid::linked(3, &[]);
    let mut masters: Vec<_> = (0..3).map(|id| grid.master(id)).collect();
    masters[0].send("broadcast first, of all");
    for master in &mut masters {
        wait_until("the message is everywhere", || master.ask("get") == "messages first, of all");
    }
    grid.kill(1);
    grid.wait_until_sees(0, &[0, 2]);
    grid.wait_until_sees(2, &[0, 2]);
    assert_eq!(masters[2].ask("get"), "messages first, of all");
    // The server can rebind its ports immediately, and starts with an empty message log.
    grid.start(1);
    grid.wait_until_all_see(&[0, 1, 2]);
    assert_eq!(grid.master(1).ask("get"), "messages ");
}

#[test]
fn a_box_keeps_the_keys_of_its_store_across_a_kill() {
    let (folder, (link, control)) = (temp_dir(), free_ports(1));
    let on = localhost(link).to_string();
    let configuration = serde_json::json!({
        "host": {"type": "box", "box": on, "attrs": {"control": localhost(control), "data": "data"}},
        "store": {"type": "kvs", "box": on, "attrs": {"log": "local"}},
        "client": {"type": "client", "box": on, "routes": {"kvs": {"store": 1}}},
    });
    std::fs::write(folder.path().join("grid.json"), configuration.to_string()).expect("written");
    for (command, answer) in [("put city Sulmo", "ok"), ("get city", "value Sulmo")] {
        let _server =
            ovid(&["grid", "run", "grid.json", &on]).current_dir(&folder).stderr(Stdio::null()).start();
        assert_eq!(Master::connect(control).attach("client").ask(command), answer);
    }
}

#[test]
fn the_chat_delivers_a_message_to_another_cluster() {
    let output = ovid(&["chat", "demo", "--once", "--base-port", &free_ports(18).0.to_string()]).run().ok();
    assert!(output.contains("bob@west reads from alice (in east): hello bob"), "{output}");
}

#[test]
fn a_gossip_daemon_joins_another_and_reads_its_key() {
    let ([a, b, c], folder) = (loopback_network(), temp_dir());
    let address = |host: u8, port: u16| format!("{a}.{b}.{c}.{host}:{port}");
    let start = |host: u8, flags: &[&str]| {
        let (name, ip) = (format!("host{host}"), format!("{a}.{b}.{c}.{host}"));
        let mut command = ovid(&["gossip", "serve", "--name", &name, "--bind", &ip, "--data", &name]);
        command.args(["--http", &address(host, 8080), "--dns", &address(host, 8600)]);
        let (process, mut console) = Console::start(command.args(flags).current_dir(&folder));
        (process, console.line())
    };
    let run =
        |host, words: &[&str]| ovid(&["gossip"]).args(words).env("OVID_GOSSIP", address(host, 8080)).run();
    let (_voter, line) = start(1, &["--voters", "1"]);
    let line = line.replace("$(cat ", "").replace(')', "");
    let _other = start(2, &line.split_whitespace().skip_while(|word| *word != "--join").collect::<Vec<_>>());
    wait_until("both are alive", || run(2, &["members"]).stdout.matches("alive").count() == 2);
    wait_until("the key is stored", || run(1, &["kv", "put", "city", "Sulmo"]).is_ok());
    wait_until("the key is read", || run(2, &["kv", "get", "city"]).stdout.trim() == "Sulmo");
}

#[test]
fn a_herd_node_delivers_a_message_to_another() {
    let (folder, links, pages) = (temp_dir(), free_ports(2).0, free_ports(2).1);
    let [first, second] = [0, 1].map(|node| [links, pages].map(|base| localhost(base + node).to_string()));
    let start = |nick: &str, [link, http]: &[String; 2], flags: &[&str]| {
        let mut command = ovid(&["herd", "serve", "--nick", nick, "--data", nick, "--follow", "tea"]);
        command.args(["--listen", link, "--http", http, "--irc", "none"]).args(flags);
        let node = command.current_dir(&folder).stdout(Stdio::null()).start();
        connect(http.parse().expect("an address"));
        node
    };
    let _nodes = [start("ann", &first, &[]), start("bob", &second, &["--join", &first[0]])];
    ovid(&["herd", "say", "--http", &second[1], "tea", "is the kettle on?"]).run().ok();
    wait_until("the message has arrived", || {
        ovid(&["herd", "log", "--http", &first[1], "tea"]).run().ok().contains("is the kettle on?")
    });
}
