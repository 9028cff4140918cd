//! TLS for an endpoint's connections. [`connections::tls`](crate::connections::tls) has the rules.

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;
use std::io::{BufRead, Write};

use bytes::BytesMut;
use rustls::{ClientConnection, Connection, ServerConnection};

use super::StartError;
use super::queue::SendQueue;
use crate::config::{Config, StretchedKey};
use crate::connections::tls::{self, Credentials, Greeting};
use crate::interface::TlsBinding;
use crate::types::TlsError;
use crate::wire::{Hello, Role};

/// How many bytes are encrypted at a time.
const CHUNK: usize = 64 << 10;

/// Upgrades a node's connections to TLS.
#[derive(Debug)]
pub(super) struct Encryptor(Credentials);

impl Encryptor {
    /// `None` in a build without TLS.
    pub(super) fn new() -> Result<Option<Self>, StartError> {
        let provider = tls::provider();
        let own = tls::anonymous_key(&provider);
        let own = own.map_err(|error| StartError::NoTlsKey(error.to_string()))?;
        Ok(Some(Self(Credentials { provider, own, check: None })))
    }

    pub(super) fn keys(&self, config: &Config) -> Vec<StretchedKey> {
        let secrets = config.secret.iter().chain(&config.previous_secret);
        secrets.map(|secret| tls::stretch(secret, &config.cluster)).collect()
    }

    /// Starts TLS after the two hellos. Frames that are already queued are sent in plaintext.
    pub(super) fn begin(
        &self,
        ours: &Hello,
        theirs: &Hello,
        queue: &mut SendQueue,
    ) -> Result<Box<Session>, TlsError> {
        let credentials = &self.0;
        let greeting = Greeting::new(ours, theirs);
        let tls = match ours.role {
            Role::Connector => credentials
                .client(Some(&greeting))
                .and_then(|(config, name)| ClientConnection::new(config, name))
                .map(Connection::from),
            Role::Acceptor => credentials
                .server(Some(&greeting))
                .and_then(ServerConnection::new)
                .map(Connection::from),
        };
        let mut tls = tls.map_err(|error| tls::cause(&error))?;
        // rustls needs no buffer limit, because `front` feeds it one chunk at a time.
        tls.set_buffer_limit(None);

        let output = queue.front().to_vec();
        queue.consume(output.len());
        Ok(Box::new(Session { tls, output, written: 0, state: State::Handshaking }))
    }
}

/// The TLS session of one connection.
#[derive(Debug)]
pub(super) struct Session {
    tls: Connection,
    /// The bytes for the socket, and how many of them are written.
    output: Vec<u8>,
    written: usize,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Handshaking,
    Secured,
    /// Only the alert is left to write.
    Failed,
}

impl Session {
    /// Decrypts `bytes` into `input`. Returns the channel binding if they complete the handshake.
    pub(super) fn decrypt(
        &mut self,
        bytes: &[u8],
        input: &mut BytesMut,
    ) -> Result<Option<TlsBinding>, TlsError> {
        self.read(bytes, input).inspect_err(|_| self.state = State::Failed)?;
        if self.state != State::Handshaking || self.tls.is_handshaking() {
            return Ok(None);
        }

        self.state = State::Secured;
        let binding = match &self.tls {
            Connection::Client(client) => tls::binding(client),
            Connection::Server(server) => tls::binding(server),
        };
        binding.map(Some).map_err(|error| tls::cause(&error))
    }

    fn read(&mut self, mut bytes: &[u8], input: &mut BytesMut) -> Result<(), TlsError> {
        // After the peer's `close_notify`, rustls accepts no more bytes. EOF follows on the socket.
        while !bytes.is_empty() && self.tls.read_tls(&mut bytes).or(Err(TlsError::Corrupt))? > 0 {
            self.tls.process_new_packets().map_err(|error| tls::cause(&error))?;
            let mut reader = self.tls.reader();
            while let Ok(plaintext @ [_, ..]) = reader.fill_buf() {
                let count = plaintext.len();
                input.extend_from_slice(plaintext);
                reader.consume(count);
            }
        }
        Ok(())
    }

    /// Whether the session itself has bytes to write.
    pub(super) fn has_output(&self) -> bool {
        self.written < self.output.len() || self.tls.wants_write()
    }

    /// The bytes to write next. Frames stay in the queue until the handshake is complete.
    pub(super) fn front(&mut self, queue: &mut SendQueue) -> &[u8] {
        if self.written == self.output.len() {
            self.output.clear();
            self.written = 0;
            if self.state == State::Secured {
                let plaintext = queue.front();
                let encrypted_len =
                    self.tls.writer().write(&plaintext[..plaintext.len().min(CHUNK)]);
                // After an error, the plaintext stays in the queue.
                queue.consume(encrypted_len.unwrap_or(0));
            }
            while self.tls.wants_write() && self.tls.write_tls(&mut self.output).is_ok() {}
        }
        &self.output[self.written..]
    }

    /// Marks the first `count` bytes of [`Session::front`] as written.
    pub(super) fn consume(&mut self, count: usize) {
        self.written += count.min(self.output.len() - self.written);
    }
}
