//! The TLS layer between a socket and the server. It only transforms bytes: it owns no socket and never
//! blocks.

mod anonymous;
mod any;
mod credentials;
mod expiry;
mod names;
mod nats;
mod renewal;
mod trust;

use std::io::{self, BufRead as _, Write};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::ServerName;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, Connection, Error, ServerConfig, ServerConnection,
};

pub(super) use self::anonymous::Anonymous;
pub(super) use self::any::AnyCertificate;
pub use self::renewal::Credentials;
pub use self::trust::Trust;
use crate::server::OutQueue;

/// The cryptography of every TLS connection.
#[expect(
    deprecated,
    reason = "post-quantum key exchange needs AWS-LC, a long C build beside ring, which gossip needs"
)]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// One encrypted connection.
#[derive(Debug)]
pub(super) struct Session {
    connection: Connection,
    /// Decrypted bytes that the server has not read yet.
    plain: BytesMut,
    /// Whether the peer has sent `close_notify`.
    ended: bool,
    /// Whether this side has sent `close_notify`.
    finished: bool,
    /// Set while a NATS server may still send its plaintext greeting. Holds the bytes received so far.
    greeting: Option<Vec<u8>>,
}

impl Session {
    /// Creates the server side of a session.
    pub(super) fn accept(config: Arc<ServerConfig>) -> io::Result<Self> {
        Ok(Self::of(ServerConnection::new(config).map_err(|error| io_error(&error))?.into()))
    }

    /// Creates the client side of a session. The peer's certificate must be valid for the address `peer`.
    pub(super) fn dial(config: Arc<ClientConfig>, peer: IpAddr) -> io::Result<Self> {
        let name = ServerName::IpAddress(peer.to_canonical().into());
        Ok(Self::of(ClientConnection::new(config, name).map_err(|error| io_error(&error))?.into()))
    }

    fn of(connection: Connection) -> Self {
        Self { connection, plain: BytesMut::new(), ended: false, finished: false, greeting: None }
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether the peer has closed and all its bytes have been read.
    pub(super) fn has_ended(&self) -> bool {
        self.ended && self.plain.is_empty()
    }

    /// Whether encrypted bytes are waiting to be sent.
    pub(super) fn wants_write(&self) -> bool {
        self.connection.wants_write()
    }

    /// Decrypts bytes from the network. An error is fatal to the connection; [`Session::push`] then sends the
    /// alert to the peer.
    pub(super) fn feed(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut bytes = self.skip_greeting(bytes)?;
        while !bytes.is_empty() && !self.ended {
            // Bytes after `close_notify` are ignored.
            if self.connection.read_tls(&mut bytes)? == 0 {
                break;
            }
            let state = self.connection.process_new_packets().map_err(|error| io_error(&error))?;
            self.ended = state.peer_has_closed();
            self.decrypt();
        }
        Ok(())
    }

    /// Moves plaintext out of the rustls connection, which accepts no more input until its plaintext has been
    /// read.
    fn decrypt(&mut self) {
        let mut reader = self.connection.reader();
        while let Ok(part) = reader.fill_buf()
            && !part.is_empty()
        {
            self.plain.extend_from_slice(part);
            let taken = part.len();
            reader.consume(taken);
        }
    }

    /// Moves decrypted bytes into `buffer`. Returns how many.
    pub(super) fn take(&mut self, buffer: &mut [u8]) -> usize {
        let count = self.plain.len().min(buffer.len());
        self.plain.copy_to_slice(&mut buffer[..count]);
        if self.plain.is_empty() {
            // Free the buffer, so that idle connections use no memory.
            self.plain = BytesMut::new();
        }
        count
    }

    /// Encrypts bytes from the front of `queue`. Returns the number of bytes consumed.
    pub(super) fn encrypt(&mut self, queue: &OutQueue) -> usize {
        let mut taken = 0;
        for part in queue.slices() {
            let count = self.connection.writer().write(&part).unwrap_or(0);
            taken += count;
            if count < part.len() {
                break;
            }
        }
        taken
    }

    /// Sends `close_notify`.
    pub(super) fn finish(&mut self) {
        self.connection.send_close_notify();
        self.finished = true;
    }

    /// Whether [`Session::finish`] was called.
    pub(super) fn is_finished(&self) -> bool {
        self.finished
    }

    /// Sends as many pending encrypted bytes as the network accepts.
    pub(super) fn push(&mut self, network: &mut impl Write) -> io::Result<()> {
        while self.connection.wants_write() {
            match self.connection.write_tls(network) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Converts a TLS error into one with a helpful message.
fn io_error(error: &Error) -> io::Error {
    let text = match error {
        Error::InvalidMessage(_) => {
            let text = format!("the received data is not TLS ({error}); is the peer using plaintext?");
            return io::Error::new(io::ErrorKind::InvalidData, text);
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            format!("{error}: the certificate is not signed by the trusted authority")
        }
        Error::NoCertificatesPresented => "the peer presented no certificate".to_owned(),
        Error::AlertReceived(_) => format!("the peer rejected the TLS connection: {error}"),
        _ => error.to_string(),
    };
    io::Error::other(text)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::Read as _;
    use std::net::{Ipv4Addr, TcpListener, TcpStream};
    use std::sync::OnceLock;
    use std::time::Duration;

    use bytes::Bytes;
    use mio::{Events, Interest, Poll, Token};
    use ovid_agent::grid::{Grid, ServerId};
    use ovid_agent::rng::Rng;
    use proptest::prelude::*;
    use rcgen::{CertificateParams, KeyPair};

    use super::*;
    use crate::config::TlsSettings;
    use crate::reactor::{ListenAddresses, Reactor};
    use crate::server::{LinkSettings, ReplyFraming, Roster, Server, Settings};

    fn credentials() -> &'static Credentials {
        static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();
        CREDENTIALS.get_or_init(|| {
            let key = KeyPair::generate().expect("a key");
            let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("an address");
            let certificate = params.self_signed(&key).expect("a certificate").pem();
            let folder = tempfile::tempdir().expect("a scratch folder");
            std::fs::write(folder.path().join("certificate"), certificate).expect("written");
            std::fs::write(folder.path().join("key"), key.serialize_pem()).expect("written");
            let settings = TlsSettings {
                certificate: "certificate".into(),
                key: "key".into(),
                authority: "certificate".into(),
                links: true,
                names: BTreeMap::new(),
            };
            Credentials::load(&settings, folder.path()).expect("valid credentials")
        })
    }

    fn pair() -> (Session, Session) {
        let dialled = credentials().dial(IpAddr::from([127, 0, 0, 1])).expect("a session");
        (dialled, credentials().accept_link().expect("a session"))
    }

    /// A writer that accepts a limited number of bytes.
    struct Network<'a> {
        taken: &'a mut Vec<u8>,
        room: usize,
    }

    impl Write for Network<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.room == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let count = bytes.len().min(self.room);
            self.room -= count;
            self.taken.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Simulates the network: moves a random number of bytes from the session `from` into `way`, which holds
    /// the bytes in flight, and delivers a random prefix of `way` to the session `to`.
    fn carry(from: &mut Session, to: &mut Session, way: &mut Vec<u8>, rng: &mut Rng) {
        let room = rng.index(40_000);
        let _ = from.push(&mut Network { taken: way, room });
        let arrived = rng.index(way.len() + 1);
        to.feed(&way[..arrived]).expect("valid TLS data");
        way.drain(..arrived);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn data_survives_any_fragmentation(
            parts in proptest::collection::vec(1..70_000_usize, 1..6),
            seed: u64,
        ) {
            let ((mut one, mut other), mut rng) = (pair(), Rng::new(seed));
            let mut queue = OutQueue::default();
            let mut sent = Vec::new();
            for (number, length) in parts.into_iter().enumerate() {
                let part = vec![u8::try_from(number).expect("few"); length];
                sent.extend_from_slice(&part);
                queue.push(Bytes::from(part));
            }
            let (mut there, mut back) = (Vec::new(), Vec::new());
            let (mut buffer, mut arrived) = (vec![0; 10_000], Vec::new());
            for _ in 0..10_000 {
                if !one.is_handshaking() && !one.wants_write() {
                    let taken = one.encrypt(&queue);
                    queue.advance(taken);
                    if queue.is_empty() && taken > 0 {
                        one.finish();
                    }
                }
                carry(&mut one, &mut other, &mut there, &mut rng);
                carry(&mut other, &mut one, &mut back, &mut rng);
                let count = other.take(&mut buffer);
                arrived.extend_from_slice(&buffer[..count]);
                if other.has_ended() {
                    break;
                }
            }
            prop_assert!(arrived == sent, "{} of {} bytes", arrived.len(), sent.len());
            prop_assert!(other.has_ended());
        }

        #[test]
        fn arbitrary_bytes_cause_no_panic(bytes: Vec<u8>) {
            let (mut one, mut other) = pair();
            let _ = one.feed(&bytes);
            let _ = other.feed(&bytes);
        }
    }

    /// Creates server 0 of a two-server lab with encrypted links, and its reactor.
    fn encrypted_server() -> (Reactor, Server) {
        let addresses = ListenAddresses { links: (Ipv4Addr::LOCALHOST, 0).into(), masters: None };
        let mut reactor = Reactor::new(&addresses).expect("some port is free");
        reactor.use_tls(credentials().clone());
        let links = LinkSettings {
            roster: Roster::lab(Grid::new(0, 2, 3000).expect("valid"), BTreeMap::new()),
            heartbeat: Duration::from_millis(240),
            silence_max: Duration::from_millis(800),
            line_bytes_max: 1 << 20,
            queue_bytes_max: 1 << 26,
            strangers_max: 8,
        };
        let settings = Settings {
            links,
            reply_framing: ReplyFraming::Newline,
            masters_max: 1,
            connections_max: 1,
            tracing: false,
        };
        let server = Server::lab(settings, 1000, reactor.now());
        (reactor, server)
    }

    /// Produces a readiness event that is writable but not readable.
    fn only_writable() -> Events {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("some port is free");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        stream.set_nonblocking(true).expect("a socket");
        let (mut poll, mut events) = (Poll::new().expect("a poll"), Events::with_capacity(1));
        let mut stream = mio::net::TcpStream::from_std(stream);
        poll.registry().register(&mut stream, Token(0), Interest::WRITABLE).expect("a socket");
        poll.poll(&mut events, None).expect("it can be written");
        events
    }

    #[test]
    fn a_request_that_arrives_with_the_end_of_the_handshake_is_read_at_once() {
        let (mut reactor, mut server) = encrypted_server();
        let mut stream =
            TcpStream::connect(reactor.listeners[0].address().expect("bound")).expect("it listens");
        let mut client = credentials().dial(IpAddr::from([127, 0, 0, 1])).expect("a session");
        let writable = only_writable();
        let event = writable.iter().next().expect("one");
        client.push(&mut stream).expect("there is room");
        while reactor.sockets.is_empty() {
            reactor.listeners[0].mark_ready();
            reactor.accept(&mut server);
        }
        let conn = *reactor.sockets.keys().next().expect("one");
        stream.set_read_timeout(Some(Duration::from_millis(1))).expect("a socket");
        let mut buffer = [0; 4096];
        while client.is_handshaking() {
            reactor.on_event(conn, event, &mut server);
            if let Ok(count) = stream.read(&mut buffer) {
                client.feed(&buffer[..count]).expect("valid TLS data");
            }
        }
        let mut queue = OutQueue::default();
        queue.push(Bytes::from_static(b"ping 1\n"));
        client.encrypt(&queue);
        let mut last = Vec::new();
        client.push(&mut last).expect("there is room");
        stream.write_all(&last).expect("there is room");
        // Simulate bytes that arrive while the loop is still handling an earlier event, so that the event
        // does not report the socket as readable.
        while reactor.sockets[&conn].is_connecting() {
            reactor.on_event(conn, event, &mut server);
        }
        for conn in std::mem::take(&mut reactor.ready) {
            reactor.read(conn, &mut server);
        }
        assert_eq!(server.links_up().into_iter().map(|(peer, _)| peer).collect::<Vec<_>>(), [ServerId(1)]);
    }

    #[test]
    fn one_plaintext_line_is_accepted_before_the_handshake_but_only_from_nats() {
        let (ip, line) = (IpAddr::from([127, 0, 0, 1]), b"INFO {}\r\n");
        let dial = || Session::dial_nats(ip, ip, None, Some(credentials())).expect("a session");
        for greeting in [&line[..], &[]] {
            let (mut client, mut server, mut rng) = (dial(), pair().1, Rng::new(1));
            let (mut there, mut back, mut buffer) = (Vec::new(), greeting.to_vec(), [0; 100]);
            client.feed(back.drain(..greeting.len() / 3).as_slice()).expect("the start of the line");
            for _ in 0..100 {
                carry(&mut client, &mut server, &mut there, &mut rng);
                carry(&mut server, &mut client, &mut back, &mut rng);
            }
            let count = client.take(&mut buffer);
            assert!(!client.is_handshaking() && buffer[..count] == *greeting);
        }
        assert!(dial().feed(&line.repeat(2)).is_err());
        assert!(dial().feed(b"IMAP").is_err());
        assert!(pair().0.feed(line).is_err());
    }

    #[test]
    fn bytes_without_tls_give_a_helpful_error() {
        let (_, mut server) = pair();
        let error = server.feed(b"hello, is anybody there?").expect_err("no TLS");
        assert!(error.to_string().contains("is the peer using plaintext?"), "{error}");
    }
}
