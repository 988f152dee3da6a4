//! Reads the kernel's tables of TCP sockets in `/proc/net`; see `proc_net(5)`.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

use super::{LISTEN, SocketEntry};

/// Finds the socket that is connected from `local` to `remote`.
pub(super) fn entry(local: SocketAddr, remote: SocketAddr) -> Option<SocketEntry> {
    let is = |a: SocketAddr, b: SocketAddr| (a.ip(), a.port()) == (b.ip(), b.port());
    rows().find(|row| is(row.local, local) && is(row.remote, remote)).map(|row| row.entry)
}

/// Finds the socket that listens at `at`, or else at its port on all addresses.
pub(super) fn listener(at: SocketAddr) -> Option<SocketEntry> {
    let at_port = rows().filter(|row| row.entry.state == LISTEN && row.local.port() == at.port());
    let covering = at_port.filter(|row| {
        row.local.ip() == at.ip()
            || (row.local.ip().is_unspecified() && (at.is_ipv4() || row.local.is_ipv6()))
    });
    // As the kernel does, prefer a specific address to a wildcard, and IPv4 to IPv6.
    covering.min_by_key(|row| (row.local.ip().is_unspecified(), row.local.is_ipv6())).map(|row| row.entry)
}

struct Row {
    local: SocketAddr,
    remote: SocketAddr,
    entry: SocketEntry,
}

/// An IPv4 connection may belong to an IPv6 socket, as with Java.
fn rows() -> impl Iterator<Item = Row> {
    let tables = (0..READINGS_MAX).flat_map(|_| ["/proc/net/tcp", "/proc/net/tcp6"]).flat_map(File::open);
    let lines = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok));
    lines.filter_map(|line| parse_row(&line))
}

fn parse_row(line: &str) -> Option<Row> {
    let mut words = line.split_whitespace().skip(1);
    let (local, remote) = (parse_address(words.next()?)?, parse_address(words.next()?)?);
    let state = u8::from_str_radix(words.next()?, 16).ok()?;
    let (user, inode) = (words.nth(3)?.parse().ok()?, words.nth(1)?.parse().ok()?);
    Some(Row { local, remote, entry: SocketEntry { state, user, inode } })
}

/// The kernel prints an IP address as words of 32 bits in its own byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let word = |index: usize| u32::from_str_radix(words.get(8 * index..8 * index + 8)?, 16).ok();
    let ip = if words.len() == 8 {
        IpAddr::from(word(0)?.to_ne_bytes())
    } else {
        let words = [word(0)?, word(1)?, word(2)?, word(3)?].map(u32::to_ne_bytes);
        IpAddr::from(*words.as_flattened().first_chunk::<16>()?)
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

/// A reader can miss a row while other sockets come and go.
const READINGS_MAX: usize = 3;
