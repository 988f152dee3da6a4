//! The baseline servers, which the benchmarks use for comparison and calibration. Each runs as a hidden
//! subcommand and implements just enough of the chat room lab's protocol to be driven like any other server.
//! Each fits in one short file.

use std::io;
use std::net::TcpListener;

use anyhow::Context;

use super::node::Node;
use super::{bare, naive};

/// The baselines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Kind {
    /// Only the hot path: nonblocking links, batching and an in-memory log.
    Bare,
    /// One thread per connection and one write per message.
    Naive,
    /// Discards all input. Used to calibrate the load generator.
    Sink,
    /// Responds to every line with `ok 1`. Used to calibrate the log benchmark's load generator.
    Echo,
}

/// Runs a baseline until its process is killed.
pub(crate) fn run(kind: Kind, node: &Node) -> anyhow::Result<()> {
    match kind {
        Kind::Bare => bare::run(node),
        Kind::Naive => naive::run(node),
        Kind::Sink => sink(node),
        Kind::Echo => echo(node),
    }
}

/// Reads every connection as fast as possible and discards the data.
fn sink(node: &Node) -> anyhow::Result<()> {
    let listener = TcpListener::bind(node.master_address()).context("the sink cannot listen")?;
    for stream in listener.incoming() {
        let mut stream = stream?;
        std::thread::spawn(move || -> io::Result<()> {
            let mut buffer = vec![0; bare::READ_BYTES];
            while io::Read::read(&mut stream, &mut buffer)? > 0 {}
            Ok(())
        });
    }
    Ok(())
}

/// Responds to every line immediately.
fn echo(node: &Node) -> anyhow::Result<()> {
    let listener = TcpListener::bind(node.master_address()).context("the echo server cannot listen")?;
    for stream in listener.incoming() {
        let mut stream = stream?;
        stream.set_nodelay(true)?;
        std::thread::spawn(move || -> io::Result<()> {
            let mut buffer = vec![0; bare::READ_BYTES];
            loop {
                let count = io::Read::read(&mut stream, &mut buffer)?;
                if count == 0 {
                    return Ok(());
                }
                let lines = memchr::memchr_iter(b'\n', &buffer[..count]).count();
                io::Write::write_all(&mut stream, &b"ok 1\n".repeat(lines))?;
            }
        });
    }
    Ok(())
}
