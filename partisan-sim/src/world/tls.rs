//! Simulated TLS. Nothing is encrypted, but nodes with a secret upgrade their connections at the
//! same point as real ones, and the handshake exchanges the same proofs.

use partisan_proto::config::{Encryption, Secret, StretchedKey};
use partisan_proto::interface::TlsBinding;
use partisan_proto::types::ConnectionId;
use partisan_proto::wire::{Frame, Hello};
use partisan_proto::{Duration, Event, Node};
use sha2::{Digest, Sha256};

use super::World;

/// Enables the TLS upgrade on a node that has a secret.
pub(super) fn encrypt(node: &mut Node) {
    // A real driver uses key stretching against brute force. Here that would only waste time.
    let key = |secret: &Secret| StretchedKey(Sha256::digest(secret.0.as_bytes()).into());
    let config = node.config();
    let keys: Vec<StretchedKey> =
        config.secret.iter().chain(&config.previous_secret).map(key).collect();
    if !keys.is_empty() {
        let is_required = false;
        node.encrypt(Encryption::new(is_required, keys));
    }
}

/// The event that reports the TLS upgrade, if this hello starts one.
fn secured(connection: ConnectionId, hello: &Hello) -> Option<Event> {
    // The nonce can serve as the channel binding: both ends know it, and it is unique.
    let binding = TlsBinding(hello.nonce);
    hello.begins_tls().then_some(Event::Secured { connection, binding })
}

impl World {
    /// Completes the TLS upgrade on the accepting side, right after it sends the hello that starts
    /// the upgrade.
    pub(super) fn upgrade_accepted(
        &mut self,
        number: usize,
        connection: ConnectionId,
        frame: &Frame,
    ) {
        if let Frame::Hello(hello) = frame
            && let Some(secured) = secured(connection, hello)
        {
            self.schedule_application_event(number, secured, Duration::ZERO);
        }
    }

    /// Completes the TLS upgrade on the dialing side, just before it receives the hello that starts
    /// the upgrade.
    pub(super) fn upgrade_dialed(&mut self, number: usize, event: &Event) {
        if let Event::Received { connection, frame: Frame::Hello(hello) } = event
            && let Some(secured) = secured(*connection, hello)
        {
            self.handle_event(number, secured);
        }
    }
}
