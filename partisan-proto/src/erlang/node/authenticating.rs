//! The authentication state machine of a connection, which runs before the hello.
//!
//! The acceptor goes from `Start` through `Challenged` and `AwaitingHello` to `Done`. The connector
//! goes from `Start` through `Responded` to `Done`. Without authentication, both skip to `Done`.

use alloc::string::String;
use alloc::vec::Vec;

use crate::erlang::authentication::{
    ANONYMOUS, Authentication, AuthenticationError, Challenge, MAGIC, MAX_FRAME, Party, Step,
};
use crate::erlang::interface::Action;
use crate::erlang::notification::Notification;
use crate::types::{ConnectionId, NodeName, Refusal};

use super::Node;
use super::connections::Flush;

/// The authentication state of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AuthPhase {
    /// The acceptor, which may be this node, has not sent its first frame yet.
    Start,
    /// This node accepted the connection, and waits for the response to its challenge.
    Challenged(Challenge),
    /// This node dialed, and waits for the acceptor's proof over `transcript`. The transcript is
    /// `None` for the method `anonymous`.
    Responded { acceptor: NodeName, transcript: Option<Vec<u8>> },
    /// The connector has authenticated. Its next frame must be a hello with this name.
    AwaitingHello(NodeName),
    /// Authentication is complete or not required. All further frames are Erlang terms.
    Done,
}

impl Node {
    /// The maximum size of the next frame on a connection, in bytes. If authentication is
    /// configured, the limit is small until the peer has authenticated.
    #[must_use]
    pub fn max_frame(&self, connection: ConnectionId) -> usize {
        let phase = self.connections.get(&connection).map(|conn| &conn.phase);
        match (&self.config.authentication, phase) {
            (None, _) | (_, Some(AuthPhase::Done | AuthPhase::AwaitingHello(_))) => {
                self.config.max_frame
            }
            _ => MAX_FRAME,
        }
    }

    /// Sends the challenge to a peer that dialed this node. Returns false if the node has no keys.
    pub(super) fn challenge(&mut self, connection: ConnectionId) -> bool {
        let Some(settings) = &self.config.authentication else {
            self.set_auth_phase(connection, AuthPhase::Done);
            return false;
        };
        let methods = Authentication::methods(Some(settings));
        let challenge = Challenge { methods, acceptor: self.local_party(connection) };
        self.send_step(connection, &Step::Challenge(challenge.clone()));
        self.set_auth_phase(connection, AuthPhase::Challenged(challenge));
        true
    }

    /// Consumes a frame that is part of the authentication exchange or violates it. Returns false
    /// if the caller should decode the frame as a term instead.
    pub(super) fn authenticate(&mut self, connection: ConnectionId, frame: &[u8]) -> bool {
        let phase = match self.connections.get(&connection).map(|conn| &conn.phase) {
            Some(AuthPhase::Done | AuthPhase::AwaitingHello(_)) | None => return false,
            Some(phase) => phase.clone(),
        };

        let accepted = Authentication::methods(self.config.authentication.as_ref());
        let result = match (phase, Step::decode(frame)) {
            (AuthPhase::Start, Some(Step::Challenge(challenge))) => {
                self.on_challenge(connection, challenge, &accepted)
            }
            (
                AuthPhase::Challenged(challenge),
                Some(Step::Response { method, connector, proof }),
            ) => self.on_response(connection, &challenge, &method, connector, &proof),
            (AuthPhase::Responded { acceptor, transcript }, Some(Step::Accepted { proof })) => {
                self.verify_proof(transcript.as_deref(), &proof).map(|()| {
                    self.set_auth_phase(connection, AuthPhase::Done);
                    self.on_greeting(connection, acceptor);
                })
            }
            (AuthPhase::Responded { .. }, Some(Step::Rejected)) => Err(AuthenticationError::Key),
            _ if frame.starts_with(MAGIC) => Err(AuthenticationError::Malformed),
            (AuthPhase::Start, _) if accepted.iter().any(|method| method == ANONYMOUS) => {
                self.set_auth_phase(connection, AuthPhase::Done);
                return false;
            }
            _ => Err(AuthenticationError::Missing),
        };

        if let Err(error) = result {
            self.refuse(connection, error);
        }
        true
    }

    fn on_challenge(
        &mut self,
        connection: ConnectionId,
        challenge: Challenge,
        accepted: &[String],
    ) -> Result<(), AuthenticationError> {
        // Check the name before sending a proof. Otherwise the host at this address could relay
        // another node's challenge, and use our proof to authenticate to that node.
        let target = self.connections.get(&connection).and_then(|conn| conn.target.as_ref());
        let name = &challenge.acceptor.name;
        if let Some(refusal) = target.and_then(|target| target.refusal(self.spec.name(), name)) {
            self.close(connection, refusal.into(), Flush::No);
            return Ok(());
        }

        let method = challenge.methods.iter().find(|method| accepted.contains(method)).cloned();
        let method =
            method.ok_or_else(|| AuthenticationError::Method(challenge.methods.clone()))?;

        let connector = self.local_party(connection);
        let [ours, theirs] = self.transcripts(connection, &challenge, &method, &connector);
        let proof = self.prove(ours.as_deref());
        self.send_step(connection, &Step::Response { method, connector, proof });
        let acceptor = challenge.acceptor.name;
        self.set_auth_phase(connection, AuthPhase::Responded { acceptor, transcript: theirs });
        Ok(())
    }

    /// Verifies the connector's response to this node's challenge, and sends this node's own proof.
    fn on_response(
        &mut self,
        connection: ConnectionId,
        challenge: &Challenge,
        method: &str,
        connector: Party,
        proof: &[u8],
    ) -> Result<(), AuthenticationError> {
        if !challenge.methods.iter().any(|offered| offered == method) {
            return Err(AuthenticationError::Missing);
        }

        let [theirs, ours] = self.transcripts(connection, challenge, method, &connector);
        self.verify_proof(theirs.as_deref(), proof)?;
        self.send_step(connection, &Step::Accepted { proof: self.prove(ours.as_deref()) });
        self.set_auth_phase(connection, AuthPhase::AwaitingHello(connector.name));
        Ok(())
    }

    /// Returns the transcripts for the connector's proof and the acceptor's proof, in that order.
    fn transcripts(
        &self,
        connection: ConnectionId,
        challenge: &Challenge,
        method: &str,
        connector: &Party,
    ) -> [Option<Vec<u8>>; 2] {
        let binding = self.connections.get(&connection).and_then(|conn| conn.binding.as_ref());
        let transcript = |role| challenge.transcript(role, method, connector, binding);
        ["client", "server"].map(|role| (method != ANONYMOUS).then(|| transcript(role)))
    }

    fn prove(&self, transcript: Option<&[u8]>) -> Vec<u8> {
        let keys = self.config.authentication.as_ref().zip(transcript);
        keys.map(|(keys, transcript)| keys.prove(transcript)).unwrap_or_default()
    }

    /// Checks a peer's proof. The anonymous method has no transcript, and its proof must be empty.
    fn verify_proof(
        &self,
        transcript: Option<&[u8]>,
        proof: &[u8],
    ) -> Result<(), AuthenticationError> {
        let is_valid = match (&self.config.authentication, transcript) {
            (Some(keys), Some(transcript)) => keys.is_valid_proof(transcript, proof),
            (_, transcript) => transcript.is_none() && proof.is_empty(),
        };
        is_valid.then_some(()).ok_or(AuthenticationError::Key)
    }

    /// Creates this node's handshake parameters for a connection, with a fresh nonce.
    ///
    /// An acceptor creates its challenge before the TLS handshake completes, so it does not set
    /// `requires_binding`. This is safe because its transcripts always include the binding of a TLS
    /// session: if a peer is downgraded to a TLS version without one, its proof does not verify.
    fn local_party(&mut self, connection: ConnectionId) -> Party {
        let requires_binding =
            self.connections.get(&connection).is_some_and(|conn| conn.binding.is_some());
        Party { name: self.spec.name().clone(), nonce: self.nonces.draw(), requires_binding }
    }

    fn set_auth_phase(&mut self, connection: ConnectionId, phase: AuthPhase) {
        if let Some(conn) = self.connections.get_mut(&connection) {
            conn.phase = phase;
        }
    }

    fn send_step(&mut self, connection: ConnectionId, step: &Step) {
        self.actions.push(Action::Send { connection, frame: step.encode() });
    }

    /// Closes a connection whose authentication failed, and reports the error.
    pub(super) fn refuse(&mut self, connection: ConnectionId, error: AuthenticationError) {
        let Some(conn) = self.connections.get(&connection) else {
            return;
        };
        let target = conn.target.clone();
        if matches!(conn.phase, AuthPhase::Challenged(_)) {
            self.send_step(connection, &Step::Rejected);
        }
        if let Some(join) = target.as_ref().and_then(|target| target.join) {
            self.fail_join_waiter(join, error.clone().into());
        }
        self.counters.unauthenticated += 1;
        let address = target.map(|target| target.address);
        self.notify_once(Notification::AuthenticationFailed { address, error });
        // An acceptor flushes, so that its rejection reaches the connector.
        let flush = if address.is_none() { Flush::Yes } else { Flush::No };
        self.close(connection, Refusal::Secret.into(), flush);
    }
}
