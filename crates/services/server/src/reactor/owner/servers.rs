//! The check in the other direction: who listens at the port that this process has dialled.
//!
//! Any user can take a free port, and would then receive tokens and forge answers. So a command trusts a
//! server on this machine only if it belongs to one of these users:
//! - the caller or root, and under `sudo` the user who ran that;
//! - a system account, such as that of a systemd service, because only root starts those;
//! - a user whom `OVID_SERVER_USER` names.
//!
//! A server that this kernel does not list is on another machine, or behind a forwarding rule that only root
//! can set up, as in a container. There is no local user to check then, and only TLS identifies it.
//! `clients/python/src/ovid_local` has the same rules.

use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::ops::RangeInclusive;
use std::os::fd::AsFd;
use std::time::Duration;
use std::{env, fs, io};

use super::{
    LISTEN, ROOT, SocketEntry, ends, is_one_user, is_owner, is_virtual_host, no_peer, own_user, tables,
};
use crate::reactor::dead_peers::PeerProbe;

/// Connects to a server, and [checks its user](check_server).
pub fn connect_to_server(to: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, timeout)?;
    check_server(&stream)?;
    Ok(stream)
}

/// Fails with [`io::ErrorKind::PermissionDenied`] if a new connection leads to a local user who is not
/// trusted. Call it before sending or reading anything.
pub fn check_server(stream: &impl AsFd) -> io::Result<()> {
    let Some(user) = user_of_server(stream)?.filter(|user| !is_trusted(*user)) else { return Ok(()) };
    let accounts = fs::read_to_string(ACCOUNTS).unwrap_or_default();
    let name = name_of(user, &accounts).map_or_else(|| user.to_string(), str::to_owned);
    let why = format!(
        "the port {} belongs to user {name}; if you trust that user's server, set {USER_VARIABLE}={name}",
        ends(stream)?.1
    );
    Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
}

/// Like [`check_server`], for a server that admits only its owner's servers as peers.
pub(in crate::reactor) fn check_peer(stream: &impl AsFd) -> io::Result<()> {
    let Some(user) = user_of_server(stream)?.filter(|user| !(is_owner(*user) && is_one_user(*user))) else {
        return Ok(());
    };
    let why = format!("the port belongs to user {user}, and the server belongs to user {}", own_user());
    Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
}

/// The user who has accepted the connection, or who will. `None` if the server is not on this machine, or if
/// the system cannot tell.
fn user_of_server(stream: &impl AsFd) -> io::Result<Option<u32>> {
    let (own, peer) = ends(stream)?;
    // A lookup of another machine's address would find a local listener on all addresses.
    if !peer.ip().is_loopback() && peer.ip() != own.ip() && UdpSocket::bind((peer.ip(), 0)).is_err() {
        return Ok(None);
    }
    let mut probe = PeerProbe::default();
    let has_diag = probe.entry(own, peer).is_some_and(|entry| entry.state != LISTEN);
    let found = if has_diag || (!is_virtual_host(peer) && tables::entry(own, peer).is_some()) {
        // The listener comes first. If the connection still waits for `accept` afterwards, it has waited at
        // that very listener.
        let listener = probe.entry(peer, no_peer(peer));
        match user_among(listener, probe.entry(peer, own)) {
            Ok(Some(user)) => Ok(Some(user)),
            // Any user can hide a socket from a lookup by binding it to a device, but not from the tables.
            _ => user_among(tables::listener(peer), tables::entry(peer, own)),
        }
    } else {
        Ok(None)
    };
    // A server that has reset the connection is in no table, but what it has sent can still be read.
    ends(stream).and(found)
}

/// The kernel's word on a connection counts only while a process has it.
fn user_among(listener: Option<SocketEntry>, connection: Option<SocketEntry>) -> io::Result<Option<u32>> {
    match connection.filter(|entry| entry.is_open()).or(listener) {
        None if connection.is_some() => Err(io::ErrorKind::ConnectionReset.into()),
        entry => Ok(entry.map(|entry| entry.user)),
    }
}

fn is_trusted(user: u32) -> bool {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let variable = |name| env::var(name).unwrap_or_default();
    let is_invoker = || own_user() == ROOT && variable("SUDO_UID").parse() == Ok(user);
    (is_one_user(user) && (is_owner(user) || is_invoker() || is_system(user, &read("/etc/login.defs"))))
        || is_named(user, &variable(USER_VARIABLE), &read(ACCOUNTS))
}

/// `settings` is the text of `login.defs(5)`.
fn is_system(user: u32, settings: &str) -> bool {
    let first_person =
        settings.lines().find_map(|line| line.trim().strip_prefix("UID_MIN")?.trim().parse().ok());
    // Where people start at a higher id, those below it may be the people of a directory service.
    user < first_person.unwrap_or(FIRST_PERSON).min(FIRST_PERSON) || DYNAMIC_USERS.contains(&user)
}

/// `list` has names and numbers, separated by commas.
fn is_named(user: u32, list: &str, accounts: &str) -> bool {
    list.split(',').map(str::trim).any(|it| it.parse() == Ok(user) || name_of(user, accounts) == Some(it))
}

/// `accounts` is the text of `passwd(5)`.
fn name_of(user: u32, accounts: &str) -> Option<&str> {
    accounts.lines().find_map(|line| {
        let mut fields = line.split(':');
        fields.next().filter(|_| fields.nth(1).is_some_and(|id| id.parse() == Ok(user)))
    })
}

const USER_VARIABLE: &str = "OVID_SERVER_USER";
const ACCOUNTS: &str = "/etc/passwd";
const FIRST_PERSON: u32 = 1000;
/// The ids that systemd gives to services with `DynamicUser=`.
const DYNAMIC_USERS: RangeInclusive<u32> = 61_184..=65_519;

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::TcpListener;

    use super::super::NOBODY;
    use super::super::tests::pairs;
    use super::*;

    #[test]
    fn the_user_of_a_server_is_known_before_and_after_it_accepts() {
        for (listen, dial) in pairs() {
            let listener = TcpListener::bind((listen, 0)).expect("a port");
            let client = TcpStream::connect((dial, listener.local_addr().expect("bound").port())).unwrap();
            let user = || user_of_server(&client).map_err(|error| error.kind());
            assert_eq!(user(), Ok(Some(own_user())), "{dial} to {listen}");
            let listed = tables::listener(ends(&client).expect("connected").1);
            assert_eq!(listed.map(|it| it.user), Some(own_user()), "{dial} to {listen}");
            let accepted = listener.accept().expect("a client");
            drop(listener);
            assert_eq!(user(), Ok(Some(own_user())), "{dial} to {listen}");
            drop(accepted);
            // Another test's new process can hold the sockets for a moment, but none is taken for remote.
            assert_ne!(user(), Ok(None), "{dial} to {listen}");
        }
    }

    #[test]
    fn system_accounts_exclude_people_and_nobody() {
        let system = |settings| [499, 999, 1000, 61_184, NOBODY].map(|user| is_system(user, settings));
        assert_eq!(system(""), [true, true, false, true, false]);
        assert_eq!(
            system("SYS_UID_MIN 100\n#UID_MIN 1\nUID_MIN\t\t 500\n"),
            [true, false, false, true, false]
        );
        assert_eq!(system("UID_MIN 100000"), system(""));
    }

    #[test]
    fn a_user_is_named_by_name_or_number() {
        let accounts = "root:x:0:0::/root:/bin/sh\nann:x:1001:1002::/home/ann:/bin/sh\n";
        assert!(["ann", "1001", "bob, ann"].into_iter().all(|list| is_named(1001, list, accounts)));
        assert!(!["", "root", "1002", "an"].into_iter().any(|list| is_named(1001, list, accounts)));
        assert!(!is_named(1002, "ann,", accounts));
    }
}
