//! TLS for connections to NATS servers.
//!
//! By default, a NATS server sends one plaintext `INFO` line and then expects the TLS handshake. With
//! `handshake_first`, it is silent until the handshake is done. The client serves both kinds of server by
//! sending its hello at once: a default server reads the hello after it has sent the line. The line is handed
//! to the agent only after the handshake, so that nothing is sent to a server that has not been verified.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use ovid_agent::ServerCertificate;
use ovid_agent::grid::hosts;
use rustls::ClientConnection;
use rustls::pki_types::ServerName;

use super::{Credentials, Session, Trust, io_error};
use crate::reactor::http::client_tls;

impl Session {
    /// Creates the client side of a session with the NATS server `host`, which has resolved to `ip`.
    ///
    /// The server's certificate must be signed by the CA in the file `authority`. If no file is given, the
    /// box's CA is used, or the system's root certificates if the box has no CA. The box's own certificate,
    /// if any, is presented on request.
    pub(in crate::reactor) fn dial_nats(
        host: IpAddr,
        ip: IpAddr,
        authority: Option<&str>,
        own: Option<&Credentials>,
    ) -> io::Result<Self> {
        let mut config = match (authority, own) {
            (None, Some(own)) => return Ok(Self { greeting: Some(Vec::new()), ..own.dial(ip)? }),
            (None, None) => client_tls(&ServerCertificate::OfHost)?,
            (Some(file), _) => {
                let trust =
                    Trust::load(Path::new(file)).map_err(|error| io::Error::other(format!("{error:#}")))?;
                Arc::unwrap_or_clone(trust.config())
            }
        };
        if let Some(own) = own {
            config.client_auth_cert_resolver = own.client_certificate();
        }
        let name = match hosts::name_of(host) {
            Some(name) => ServerName::try_from(name.to_string()).map_err(io::Error::other)?,
            None => ServerName::IpAddress(ip.to_canonical().into()),
        };
        let connection = ClientConnection::new(Arc::new(config), name).map_err(|error| io_error(&error))?;
        Ok(Self { greeting: Some(Vec::new()), ..Self::of(connection.into()) })
    }

    /// Consumes the part of `bytes` that belongs to the plaintext `INFO` line, and returns the rest.
    pub(super) fn skip_greeting<'a>(&mut self, bytes: &'a [u8]) -> io::Result<&'a [u8]> {
        let Some(line) = self.greeting.as_mut().filter(|_| !bytes.is_empty()) else { return Ok(bytes) };
        // No TLS record begins with this letter.
        if line.is_empty() && bytes[0] != b'I' {
            self.greeting = None;
            return Ok(bytes);
        }
        let (start, rest) = bytes.split_at(memchr::memchr(b'\n', bytes).map_or(bytes.len(), |end| end + 1));
        line.extend_from_slice(start);
        if line.len() > GREETING_BYTES_MAX || line.iter().zip(b"INFO ").any(|(found, wanted)| found != wanted)
        {
            return Err(io::Error::other("the peer is not a NATS server"));
        }
        if line.ends_with(b"\n") {
            self.plain.extend_from_slice(line);
            self.greeting = None;
        }
        Ok(rest)
    }
}

const GREETING_BYTES_MAX: usize = 1024 * 1024;
