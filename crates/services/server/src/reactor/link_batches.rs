//! Batches the frames between boxes. All messages for one peer from one iteration of the event loop are sent
//! in a single write, even if they come from different agents. A lab server does not batch, because its
//! master expects a message to be on its way when the command returns.

use super::Reactor;
use crate::server::{ConnId, Server};

impl Reactor {
    /// Flushes a connection that has new data, or leaves that to [`Self::flush_links`].
    pub(super) fn flush_or_batch(&mut self, conn: ConnId, server: &mut Server) {
        if !server.may_batch(conn) {
            self.flush(conn, server);
        } else if !self.batched_links.contains(&conn) {
            self.batched_links.push(conn);
        }
    }

    /// Sends all batches. The event loop must call this before it sleeps or stops.
    pub(super) fn flush_links(&mut self, server: &mut Server) {
        while !self.batched_links.is_empty() {
            for conn in std::mem::take(&mut self.batched_links) {
                self.flush(conn, server);
            }
            self.settle(server);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use mio::Token;
    use ovid_agent::time::Time;

    use super::super::socket::Socket;
    use super::*;
    use crate::server::PortKind;
    use crate::server::tests::a_box;

    #[test]
    fn messages_wait_for_the_end_of_the_turn_unless_they_are_many() {
        let (mut reactor, mut server) = (Reactor::embedded().expect("a reactor"), a_box(1));
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let peer = TcpStream::connect(listener.local_addr().expect("an address")).expect("connected");
        peer.set_read_timeout(Some(Duration::from_secs(60))).expect("set");
        let stream = mio::net::TcpStream::from_std(listener.accept().expect("accepted").0);
        let link = server.accepted(PortKind::Links, Time::ZERO);
        let socket = Socket::accepted(stream, None, Token(link.0), reactor.poll.registry());
        reactor.sockets.insert(link, socket.expect("registered"));
        server.received(link, b"ping 127.0.0.1:4001\n", Time::ZERO);
        let session = server.accepted(PortKind::Masters, Time::ZERO);
        assert!(server.attach(session, &"a".parse().expect("valid")));
        let send = |reactor: &mut Reactor, server: &mut Server, text: &str| {
            server.received(session, format!("{text}\n").as_bytes(), Time::ZERO);
            reactor.settle(server);
            server.outgoing(link).expect("the link is up").bytes()
        };

        let queued = ["one", "two"].map(|text| send(&mut reactor, &mut server, text));
        assert!(0 < queued[0] && queued[0] < queued[1], "{queued:?}");
        reactor.flush_links(&mut server);
        assert!(BufReader::new(&peer).lines().any(|line| line.expect("a line").contains("one")));
        assert!(server.outgoing(link).expect("the link is up").is_empty());

        let mut queued = (0..1000).map(|_| send(&mut reactor, &mut server, "more"));
        assert!(queued.any(|bytes| bytes == 0), "a large batch is sent early");
    }
}
