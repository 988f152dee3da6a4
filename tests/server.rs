//! Tests server processes with real sockets, signals and standard input.

mod agent_box;
mod backups;
mod boxes;
mod chaos;
mod chat;
mod chat_page;
mod chat_tls;
#[cfg(target_os = "linux")]
mod disks;
mod exit_status;
mod gen_hypar;
mod gossip;
mod gossip_keys_page;
#[cfg(target_os = "linux")]
mod gossip_lan;
mod gossip_page;
#[cfg(target_os = "linux")]
mod health;
#[cfg(target_os = "linux")]
mod herd_original;
mod herd_page;
#[cfg(target_os = "linux")]
mod herd_tls;
mod http;
pub(crate) mod jetstream;
mod labs;
mod local_logs;
mod messenger;
#[cfg(target_os = "linux")]
mod multicast;
mod outside;
mod overlay;
#[cfg(target_os = "linux")]
mod refusals;
mod replicated;
mod secrets;
mod small_disks;
mod status_page;
mod terminal;
mod tls;
mod unknown_data;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};

use crate::support::grid::TestGrid;
use crate::support::{Console, Master, Run, has_ipv6, localhost, ovid, wait_until};

/// Flags for tests in which no server goes silent. On a busy machine, a server can miss the default timeout.
const LONG_SILENCE: [&str; 2] = ["--silence-ms-max", "120000"];

#[test]
fn a_stopped_server_is_not_alive_until_it_continues() {
    let grid = TestGrid::linked(3, &[]);
    grid.signal(2, Signal::STOP);
    grid.wait_until_sees(0, &[0, 1]);
    grid.wait_until_sees(1, &[0, 1]);
    grid.tell(0, "broadcast while you slept");
    grid.signal(2, Signal::CONT);
    grid.wait_until_all_see(&[0, 1, 2]);
    let mut master = grid.master(2);
    wait_until("the queued data has arrived", || master.ask("get") == "messages while you slept");
}

#[test]
fn signals_end_a_server_cleanly() {
    let mut grid = TestGrid::linked(2, &[]);
    for (id, signal) in [(0, Signal::TERM), (1, Signal::INT)] {
        grid.signal(id, signal);
        assert_eq!(grid.wait_for_end(id).code(), Some(0));
    }
}

#[test]
fn a_crash_is_a_kill() {
    use std::os::unix::process::ExitStatusExt;
    let mut grid = TestGrid::linked(2, &[]);
    let mut master = grid.master(0);
    master.send("broadcast last words\ncrash");
    assert_eq!(grid.wait_for_end(0).signal(), Some(Signal::KILL.as_raw()));
    grid.wait_until_sees(1, &[1]);
    assert_eq!(grid.master(1).ask("get"), "messages last words");
}

#[test]
fn wrong_arguments_are_reported_in_one_line_with_status_2() {
    let taken = TcpListener::bind(localhost(0)).expect("some port is free");
    let taken_port = taken.local_addr().expect("bound").port().to_string();
    assert!(taken_port.parse::<u16>().expect("a port") >= 10_000);
    let free = TestGrid::new(2, &[]);
    let (base, port) = (free.link_base.to_string(), free.master_port(0).to_string());
    let cases: [(&[&str], &str); 7] = [
        (&["0", "2", "9999", "--link-base", &base], "master port 9999 is below 10000"),
        (&["2", "2", &port, "--link-base", &base], "server id 2 is not below the number of servers, 2"),
        (&["0", "0", &port, "--link-base", &base], "at least 1 server"),
        (&["0", "7001", &port], "7001 servers"),
        (&["0", "2", &taken_port, "--link-base", &base], "in use"),
        (&["0", "2", &port, "--link-base", &base, "--peer", "2=127.0.0.1:9"], "server id 2 is not below"),
        (&["0", "2", &port, "--link-base", &base, "--peer", "1=nowhere"], "nowhere"),
    ];
    for (arguments, expected) in cases {
        let output = ovid(&["server"]).args(arguments).run();
        let first_line = output.fails(2, &[]).stderr.lines().next();
        assert!(first_line.is_some_and(|line| line.contains(expected)), "{arguments:?}: {output}");
        assert_eq!(output.stdout, "", "{arguments:?}");
    }
}

#[test]
fn standard_input_is_a_master_and_a_server_survives_its_end() {
    let grid = TestGrid::new(1, &["--stdin"]);
    let (_server, mut console) = Console::start(&mut grid.command(0));
    assert_eq!(console.ask("alive"), "alive 0");
    writeln!(console.input, "broadcast typed").expect("taken");
    assert_eq!(console.ask("get"), "messages typed");
    drop(console);
    assert_eq!(grid.master(0).ask("get"), "messages typed");
}

#[test]
fn a_child_process_does_not_read_standard_input_without_the_flag() {
    let grid = TestGrid::new(1, &[]);
    let (_server, mut console) = Console::start(&mut grid.command(0));
    writeln!(console.input, "broadcast stolen").expect("taken");
    drop(console);
    assert_eq!(grid.master(0).ask("get"), "messages ");
}

#[test]
fn two_hundred_thousand_pipelined_broadcasts_arrive_everywhere_in_order() {
    const COUNT: u64 = 200_000;
    let grid = TestGrid::linked(3, &LONG_SILENCE);
    let mut master = grid.master(0);
    let lines: Vec<String> = (0..COUNT).map(|number| format!("broadcast {number}")).collect();
    master.send(&lines.join("\n"));
    let numbers: Vec<String> = (0..COUNT).map(|number| number.to_string()).collect();
    let expected = format!("messages {}", numbers.join(","));
    for id in 0..3 {
        let mut master = grid.master(id);
        wait_until("all have arrived", || master.message_count() == COUNT);
        assert!(master.ask("get") == expected, "lost, duplicated or out of order at server {id}");
    }
}

#[test]
fn a_server_that_knows_only_ping_and_msg_is_a_full_member() {
    let mut grid = TestGrid::new(3, &LONG_SILENCE);
    grid.start(0);
    grid.start(1);
    let mut links: Vec<TcpStream> = (0..2).map(|id| grid.connect_link(id)).collect();
    for link in &mut links {
        link.write_all(b"ping 2\n").expect("taken");
    }
    grid.wait_until_sees(0, &[0, 1, 2]);
    grid.wait_until_sees(1, &[0, 1, 2]);
    for link in &mut links {
        link.write_all(b"msg 2 from elsewhere\n").expect("taken");
    }
    grid.tell(0, "broadcast to elsewhere");
    let mut received = String::new();
    wait_until("the message has arrived", || {
        let mut buffer = [0; 1000];
        let count = links[0].read(&mut buffer).expect("in time");
        received.push_str(std::str::from_utf8(&buffer[..count]).expect("UTF-8"));
        received.contains("msg 0 to elsewhere\n")
    });
    assert!(received.starts_with("ping 0\n"), "{received:?}");
    let mut master = grid.master(1);
    wait_until("both messages are logged", || master.message_count() == 2);
    drop(links);
    grid.wait_until_sees(1, &[0, 1]);
}

#[test]
fn idle_connections_and_slow_readers_do_not_affect_others() {
    // The usual soft limit of 1024 open files is too low.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let grid = TestGrid::linked(2, &LONG_SILENCE);
    let links: Vec<TcpStream> = (0..1000).map(|_| grid.connect_link(0)).collect();
    let idle: Vec<Master> = (0..1000).map(|_| grid.master(0)).collect();
    let mut busy = grid.master(0);
    busy.send(&format!("broadcast {}", "x".repeat(500_000)));
    // One master requests far more than it reads, and another disconnects in the middle of a command.
    let mut lazy = grid.master(0);
    lazy.send(&"get\n".repeat(2000));
    let rude = grid.master(0);
    rude.stream().write_all(b"get\nget\nbroadcast half a li").expect("taken");
    drop(rude);
    assert_eq!(busy.ask("alive"), "alive 0,1");
    assert_eq!(grid.master(1).ask("alive"), "alive 0,1");
    assert_eq!(busy.message_count(), 1);
    drop((links, idle));
    assert_eq!(grid.master(0).ask("alive"), "alive 0,1");
}

#[cfg(target_os = "linux")]
#[test]
fn masters_that_disconnect_with_unread_answers_leave_no_open_files() {
    let mut grid = TestGrid::new(1, &[]);
    grid.start(0);
    grid.tell(0, &format!("broadcast {}", "x".repeat(100_000)));
    let files = || std::fs::read_dir(format!("/proc/{}/fd", grid.pid(0))).expect("it runs").count();
    let mut watch = grid.master(0);
    wait_until("the message is logged", || watch.message_count() == 1);
    let before = files();
    for gets in [30, 45, 60, 2000] {
        let master = grid.master(0);
        master.stream().write_all("get\n".repeat(gets).as_bytes()).expect("taken");
        // Some answers have arrived and stay unread, so closing the socket resets the connection.
        master.stream().peek(&mut [0]).expect("in time");
    }
    wait_until("their files are closed", || files() <= before);
}

#[test]
fn a_master_that_has_closed_its_sending_side_still_gets_answers() {
    let mut grid = TestGrid::new(1, &["--reply-framing", "length"]);
    grid.start(0);
    let mut master = grid.master(0);
    master.send("alive\nbroadcast hello\nget");
    master.stream().shutdown(std::net::Shutdown::Write).expect("open");
    assert_eq!(master.rest(), "7-alive 014-messages hello");
}

#[test]
fn a_grid_can_use_ipv6_and_given_peer_addresses() {
    let plain = TestGrid::new(3, &[]);
    // The peers' addresses are given explicitly.
    let peers = [format!("2=[::1]:{}", plain.link_base + 2), format!("0=[::1]:{}", plain.link_base)];
    let mut grid = TestGrid::new(3, &["--bind", "::1", "--peer", &peers[0], "--peer", &peers[1]]);
    if !has_ipv6() {
        return;
    }
    grid.link_base = plain.link_base;
    for id in 0..3 {
        grid.start(id);
    }
    grid.wait_until_all_see(&[0, 1, 2]);
}
