//! A blocking TCP stream with optional TLS.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::Context;
use ovid_server::reactor::{Trust, connect_to_server};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

/// A plain or encrypted connection.
#[derive(Debug)]
pub enum Stream {
    Plain(TcpStream),
    Encrypted(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Stream {
    /// Connects, and performs the TLS handshake if `trust` is given. The timeout applies to both steps. The
    /// server's certificate must contain its IP address. Without TLS, a server on this machine must belong
    /// to a trusted user.
    pub fn connect(to: SocketAddr, timeout: Duration, trust: Option<&Trust>) -> anyhow::Result<Self> {
        let socket = match trust {
            Some(_) => TcpStream::connect_timeout(&to, timeout),
            None => connect_to_server(to, timeout),
        };
        let mut socket = socket.with_context(|| format!("cannot connect to {to}"))?;
        socket.set_nodelay(true)?;
        let Some(trust) = trust else { return Ok(Self::Plain(socket)) };
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let name = ServerName::IpAddress(to.ip().to_canonical().into());
        let mut session = ClientConnection::new(trust.config(), name)?;
        while session.is_handshaking() {
            session.complete_io(&mut socket).with_context(|| format!("{to}: TLS handshake failed"))?;
        }
        Ok(Self::Encrypted(Box::new(StreamOwned::new(session, socket))))
    }

    /// The underlying socket.
    pub fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Encrypted(stream) => stream.get_ref(),
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(buffer),
            Self::Encrypted(stream) => stream.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.write(bytes),
            Self::Encrypted(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.flush(),
            Self::Encrypted(stream) => stream.flush(),
        }
    }
}
