//! A connection to a control port, with or without TLS.
//!
//! An attached session reads on one thread while it writes on another. So clones share the TLS session, and
//! never hold its lock while they wait for the socket. Only one clone may read at a time, and only one write.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ovid_server::reactor::Trust;
use rustls::ClientConnection;
use rustls::pki_types::ServerName;

/// A blocking connection whose clones are the same connection.
#[derive(Clone, Debug)]
pub struct Connection {
    socket: Arc<TcpStream>,
    tls: Option<Arc<Mutex<ClientConnection>>>,
}

impl Connection {
    pub(in crate::grid) fn plain(socket: TcpStream) -> Self {
        Self { socket: Arc::new(socket), tls: None }
    }

    /// Performs the handshake, in which `trust` verifies the box's certificate.
    pub(super) fn encrypted(mut socket: TcpStream, trust: &Trust) -> io::Result<Self> {
        let name = ServerName::IpAddress(socket.peer_addr()?.ip().to_canonical().into());
        let mut session = ClientConnection::new(trust.config(), name).map_err(io::Error::other)?;
        while session.is_handshaking() {
            session.complete_io(&mut socket)?;
        }
        Ok(Self { socket: Arc::new(socket), tls: Some(Arc::new(Mutex::new(session))) })
    }

    pub(super) fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Closes the sending half.
    pub(in crate::grid) fn finish(&self) -> io::Result<()> {
        if let Some(tls) = &self.tls {
            lock(tls).send_close_notify();
            self.send_records(tls)?;
        }
        self.socket.shutdown(Shutdown::Write)
    }

    fn send_records(&self, tls: &Mutex<ClientConnection>) -> io::Result<()> {
        let (mut session, mut records) = (lock(tls), Vec::new());
        while session.wants_write() {
            session.write_tls(&mut records)?;
        }
        drop(session);
        self.socket().write_all(&records)
    }
}

impl Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return self.socket().read(buffer) };
        loop {
            let read = lock(tls).reader().read(buffer);
            match read {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // A box closes a session without `close_notify`.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
            self.socket.peek(&mut [0])?;
            let mut session = lock(tls);
            session.read_tls(&mut self.socket())?;
            session.process_new_packets().map_err(io::Error::other)?;
        }
    }
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return self.socket().write(bytes) };
        let count = lock(tls).writer().write(bytes)?;
        self.send_records(tls).map(|()| count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn lock(tls: &Mutex<ClientConnection>) -> MutexGuard<'_, ClientConnection> {
    tls.lock().unwrap_or_else(PoisonError::into_inner)
}
