//! Tests server processes that speak the protocol of `gen_hypar`, with a simulated Erlang node.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream};

use ovid_agent::wire::{HYPAR_OPENER, HyparCutter, HyparFrame};

use crate::support::grid::TestGrid;
use crate::support::{LIMIT, Run, localhost, wait_until};

fn frame(frame: &HyparFrame<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    bytes
}

/// Reads the next frame, which has to be `wanted`. Skips keep-alives and shuffles.
fn expect_frame(stream: &mut TcpStream, cutter: &mut HyparCutter, wanted: &HyparFrame<'_>) {
    stream.set_read_timeout(Some(LIMIT)).expect("a time-out");
    let mut byte = [0];
    loop {
        stream.read_exact(&mut byte).expect("it comes in time");
        match cutter.cut(&mut &byte[..]).expect("a frame") {
            None | Some(HyparFrame::KeepAlive | HyparFrame::Shuffle { .. }) => {}
            Some(frame) => return assert_eq!(&frame, wanted),
        }
    }
}

#[test]
fn servers_join_an_erlang_node_and_each_other() {
    let listener = TcpListener::bind(localhost(0)).expect("a port");
    let node = SocketAddrV4::new(Ipv4Addr::LOCALHOST, listener.local_addr().expect("an address").port());
    let mut grid = TestGrid::new(2, &["--overlay", "--wire", "gen_hypar"]);
    let [first, second] = [0, 1].map(|id| SocketAddrV4::new(Ipv4Addr::LOCALHOST, grid.link_base + id));

    grid.start_with(0, &["--join", &node.to_string()]);
    let (mut link, _) = listener.accept().expect("a connection");
    let mut cutter = HyparCutter::accepted(1000);
    expect_frame(&mut link, &mut cutter, &HyparFrame::Join(first));
    let mut watcher = grid.master(0);
    assert_eq!(watcher.ask("watch"), "watching");
    link.write_all(&frame(&HyparFrame::Message(b"hello"))).expect("written");
    assert_eq!(watcher.answer(), format!("message {node} aGVsbG8="));
    assert_eq!(grid.master(0).ask(&format!("send {node} aGVsbG8=")), format!("sent {node}"));
    expect_frame(&mut link, &mut cutter, &HyparFrame::Message(b"hello"));

    grid.start_with(1, &["--join", &first.to_string()]);
    assert_eq!(watcher.answer(), format!("link_up {second}"));
    expect_frame(&mut link, &mut cutter, &HyparFrame::ForwardJoin { joiner: second, ttl: 6 });
    let mut reply = TcpStream::connect(second).expect("it listens");
    reply.write_all(&[&HYPAR_OPENER[..], &frame(&HyparFrame::JoinReply(node))].concat()).expect("written");
    wait_until("the last server of the random walk is a neighbour", || {
        grid.master(1).ask("peers").split([' ', ',']).any(|peer| peer == node.to_string())
    });

    drop(link);
    assert!(watcher.answer().starts_with(&format!("link_down {node} ")));
    assert_eq!(grid.master(0).ask("alive"), "alive 0");
}

#[test]
fn options_that_the_protocol_does_not_support_are_rejected() {
    for (flags, complaint) in [
        (&["--overlay", "--wire", "gen_hypar", "--join", "[::1]:3000"][..], "[::1]:3000: --wire gen_hypar"),
        (&["--wire", "gen_hypar"], "--overlay"),
    ] {
        let output = TestGrid::new(2, flags).command(0).run();
        assert!(!output.is_ok() && output.stderr.contains(complaint), "{output}");
    }
}
