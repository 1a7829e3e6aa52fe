//! One TLS connection, without I/O.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::Ipv4Addr;
use std::sync::Arc;

use coracle_util::budget::Reservation;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, Connection, ProtocolVersion, ServerConnection};

use super::config::{Config, Side};
use super::wit::{Error, Negotiated, Output};
use super::{certificate, invalid, reserve};
use crate::Context;

/// What a guest may queue in each direction before it takes the output. After more, the session fails.
const QUEUED_BYTES_MAX: usize = 64 << 10;
/// Both queues, and rustls' buffer for a handshake message, which becomes the peer's certificates.
const SESSION_BYTES: usize = 3 * QUEUED_BYTES_MAX;

/// A connection and its queued input.
pub struct Session {
    connection: Connection,
    /// Records from the peer.
    received: Vec<u8>,
    /// The application data that `connection` has encrypted since the last output.
    sent_bytes: usize,
    is_peer_closed: bool,
    state: State,
    /// The connection refers to the configuration, which must therefore stay charged.
    _config: Config,
    _charge: Reservation,
}

enum State {
    Open,
    /// The guest has yet to see the error.
    Failing(Error),
    /// The guest has yet to take the alert.
    Alerting(Error),
    Failed(Error),
}

impl Session {
    pub(super) fn start(context: &Context, config: &Config, name: Option<String>) -> Result<Self, Error> {
        let charge = reserve(context, SESSION_BYTES)?;
        let connection = match &config.side {
            Side::Client(client) => {
                let name = server_name(name, config.verifies_name)?;
                ClientConnection::new(Arc::clone(client), name).map(Connection::from)
            }
            Side::Server(server) => ServerConnection::new(Arc::clone(server)).map(Connection::from),
        };
        let mut connection = connection.map_err(invalid)?;
        // `send` enforces the limit instead, so that it never accepts only a part of its data.
        connection.set_buffer_limit(None);
        Ok(Self {
            connection,
            received: Vec::new(),
            sent_bytes: 0,
            is_peer_closed: false,
            state: State::Open,
            _config: config.clone(),
            _charge: charge,
        })
    }

    pub(super) fn receive(&mut self, ciphertext: &[u8]) {
        if self.admits(self.received.len() + ciphertext.len()) {
            self.received.extend_from_slice(ciphertext);
        }
    }

    pub(super) fn send(&mut self, plaintext: &[u8]) {
        // Each record costs more than its content, so many short ones count as longer.
        const RECORD_OVERHEAD_BYTES: usize = 128;

        self.sent_bytes = self.sent_bytes.saturating_add(plaintext.len().max(RECORD_OVERHEAD_BYTES));
        if !self.admits(self.sent_bytes) {
            return;
        }
        if self.connection.is_handshaking() {
            self.state = State::Failing(invalid("failed to send data: the handshake is not complete"));
        } else if let Err(error) = self.connection.writer().write_all(plaintext) {
            self.state = State::Failing(Error::Protocol(error.to_string()));
        }
    }

    pub(super) fn close(&mut self) {
        self.connection.send_close_notify();
    }

    pub(super) fn process(&mut self) -> Result<Output, Error> {
        let plaintext = match &self.state {
            State::Open => self.decrypt(),
            State::Failing(error) => Err(error.clone()),
            State::Alerting(error) => {
                self.state = State::Failed(error.clone());
                Ok(Vec::new())
            }
            State::Failed(error) => return Err(error.clone()),
        };
        let plaintext = plaintext.inspect_err(|error| self.state = State::Alerting(error.clone()))?;

        let mut ciphertext = Vec::new();
        while self.connection.wants_write() {
            self.connection.write_tls(&mut ciphertext).map_err(invalid)?;
        }
        self.sent_bytes = 0;
        let is_handshaking = self.connection.is_handshaking();
        Ok(Output { plaintext, ciphertext, is_handshaking, is_closed: self.is_peer_closed })
    }

    pub(super) fn negotiated(&self) -> Option<Negotiated> {
        let connection = &self.connection;
        if connection.is_handshaking() {
            return None;
        }
        let suite = connection.negotiated_cipher_suite()?.suite();
        let chain = connection.peer_certificates().unwrap_or_default();
        Some(Negotiated {
            is_tls13: connection.protocol_version() == Some(ProtocolVersion::TLSv1_3),
            cipher_suite: suite.as_str().unwrap_or_default().replace("TLS13_", "TLS_"),
            protocol: connection.alpn_protocol().map(|name| String::from_utf8_lossy(name).into_owned()),
            chain: chain.iter().map(|der| certificate::describe(der)).collect(),
        })
    }

    /// Whether the session is open and a queue may have this size. If it may not, the session fails.
    fn admits(&mut self, queued_bytes: usize) -> bool {
        if matches!(self.state, State::Open) && queued_bytes > QUEUED_BYTES_MAX {
            let message = format!("the TLS session exceeds the limit of {QUEUED_BYTES_MAX} queued bytes");
            self.state = State::Failing(Error::Limit(message));
        }
        matches!(self.state, State::Open)
    }

    fn decrypt(&mut self) -> Result<Vec<u8>, Error> {
        let received = std::mem::take(&mut self.received);
        let mut remaining = &received[..];
        let mut plaintext = Vec::new();
        // Data after `close_notify` is ignored (RFC 8446, section 6.1).
        while !remaining.is_empty() && !self.is_peer_closed {
            self.connection.read_tls(&mut remaining).map_err(|error| Error::Protocol(error.to_string()))?;
            let state = self.connection.process_new_packets().map_err(classify)?;
            self.is_peer_closed = state.peer_has_closed();
            match self.connection.reader().read_to_end(&mut plaintext) {
                Err(error) if error.kind() != ErrorKind::WouldBlock => {
                    return Err(Error::Protocol(error.to_string()));
                }
                _ => {}
            }
        }
        Ok(plaintext)
    }
}

fn server_name(name: Option<String>, is_verified: bool) -> Result<ServerName<'static>, Error> {
    match name {
        Some(name) => {
            ServerName::try_from(name).map_err(|error| invalid(format!("invalid server name: {error}")))
        }
        None if is_verified => Err(invalid("failed to verify the server's name: none was specified")),
        // rustls requires a name, and does not send an IP address.
        None => Ok(ServerName::from(Ipv4Addr::UNSPECIFIED)),
    }
}

fn classify(error: rustls::Error) -> Error {
    match error {
        rustls::Error::InvalidCertificate(cause) => Error::Certificate(cause.to_string()),
        other => Error::Protocol(other.to_string()),
    }
}
