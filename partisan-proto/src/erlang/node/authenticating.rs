//! The authentication of a connection, which comes before its hello.

use alloc::string::String;
use alloc::vec::Vec;

use crate::erlang::authentication::{
    ANONYMOUS, Authentication, AuthenticationError, Challenge, MAGIC, MAX_FRAME, Party, Step,
};
use crate::erlang::interface::Action;
use crate::erlang::notification::Notification;
use crate::types::{ConnectionId, NodeName, Refusal};

use super::Node;

/// How far the authentication of a connection is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The acceptor has sent nothing yet, or this node has not as the acceptor.
    Start,
    /// This node accepted the connection, and waits for the response to its challenge.
    Challenged(Challenge),
    /// This node dialed, and waits for a proof over this transcript. `anonymous` has none.
    Responded { acceptor: NodeName, transcript: Option<Vec<u8>> },
    /// The connector has authenticated. Its next frame must be a hello with this name.
    Named(NodeName),
    /// All frames are terms.
    Over,
}

impl Node {
    /// The greatest size of the next frame on a connection, in bytes. It is small until a peer has
    /// authenticated, where it must.
    #[must_use]
    pub fn max_frame(&self, connection: ConnectionId) -> usize {
        let phase = self.connections.get(&connection).map(|known| &known.phase);
        match (&self.config.authentication, phase) {
            (None, _) | (_, Some(Phase::Over | Phase::Named(_))) => self.config.max_frame,
            _ => MAX_FRAME,
        }
    }

    /// Sends the challenge to a peer that dialed this node. Returns false if the node has no keys.
    pub(super) fn challenge(&mut self, connection: ConnectionId) -> bool {
        let Some(settings) = &self.config.authentication else {
            self.enter(connection, Phase::Over);
            return false;
        };
        let methods = Authentication::methods(Some(settings));
        let challenge = Challenge { methods, acceptor: self.party(connection) };
        self.send_step(connection, &Step::Challenge(challenge.clone()));
        self.enter(connection, Phase::Challenged(challenge));
        true
    }

    /// Handles a frame if it belongs to the authentication, or breaks it. Returns false if it is a
    /// term that the node may read.
    pub(super) fn authenticate(&mut self, connection: ConnectionId, frame: &[u8]) -> bool {
        let phase = match self.connections.get(&connection).map(|known| &known.phase) {
            Some(Phase::Over | Phase::Named(_)) | None => return false,
            Some(phase) => phase.clone(),
        };
        let accepted = Authentication::methods(self.config.authentication.as_ref());
        let result = match (phase, Step::decode(frame)) {
            (Phase::Start, Some(Step::Challenge(challenge))) => {
                self.on_challenge(connection, challenge, &accepted)
            }
            (Phase::Challenged(challenge), Some(Step::Response { method, connector, proof })) => {
                self.on_response(connection, &challenge, &method, connector, &proof)
            }
            (Phase::Responded { acceptor, transcript }, Some(Step::Accepted { proof })) => {
                self.check(transcript.as_deref(), &proof).map(|()| {
                    self.enter(connection, Phase::Over);
                    self.on_greeting(connection, acceptor);
                })
            }
            (Phase::Responded { .. }, Some(Step::Rejected)) => Err(AuthenticationError::Key),
            _ if frame.starts_with(MAGIC) => Err(AuthenticationError::Malformed),
            (Phase::Start, _) if accepted.iter().any(|method| method == ANONYMOUS) => {
                self.enter(connection, Phase::Over);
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
        // A proof for another node would admit the host at this address there.
        let target = self.connections.get(&connection).and_then(|known| known.target.as_ref());
        let name = &challenge.acceptor.name;
        if let Some(refusal) = target.and_then(|target| target.refusal(self.spec.name(), name)) {
            self.close(connection, refusal.into(), false);
            return Ok(());
        }
        let method = challenge.methods.iter().find(|method| accepted.contains(method)).cloned();
        let method =
            method.ok_or_else(|| AuthenticationError::Method(challenge.methods.clone()))?;
        let connector = self.party(connection);
        let [ours, theirs] = self.transcripts(connection, &challenge, &method, &connector);
        let proof = self.prove(ours.as_deref());
        self.send_step(connection, &Step::Response { method, connector, proof });
        let acceptor = challenge.acceptor.name;
        self.enter(connection, Phase::Responded { acceptor, transcript: theirs });
        Ok(())
    }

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
        self.check(theirs.as_deref(), proof)?;
        self.send_step(connection, &Step::Accepted { proof: self.prove(ours.as_deref()) });
        self.enter(connection, Phase::Named(connector.name));
        Ok(())
    }

    /// What the proofs of the connector and of the acceptor cover.
    fn transcripts(
        &self,
        connection: ConnectionId,
        challenge: &Challenge,
        method: &str,
        connector: &Party,
    ) -> [Option<Vec<u8>>; 2] {
        let binding = self.connections.get(&connection).and_then(|known| known.binding.as_ref());
        let transcript = |role| challenge.transcript(role, method, connector, binding);
        ["client", "server"].map(|role| (method != ANONYMOUS).then(|| transcript(role)))
    }

    fn prove(&self, transcript: Option<&[u8]>) -> Vec<u8> {
        let keys = self.config.authentication.as_ref().zip(transcript);
        keys.map(|(keys, transcript)| keys.prove(transcript)).unwrap_or_default()
    }

    fn check(&self, transcript: Option<&[u8]>, proof: &[u8]) -> Result<(), AuthenticationError> {
        let fits = match (&self.config.authentication, transcript) {
            (Some(keys), Some(transcript)) => keys.is_proof(transcript, proof),
            (_, transcript) => transcript.is_none() && proof.is_empty(),
        };
        fits.then_some(()).ok_or(AuthenticationError::Key)
    }

    /// This node's side of a connection.
    ///
    /// An acceptor writes its challenge before TLS is complete, and so does not say that it binds.
    /// Nothing is lost: its proofs cover every TLS session, so that of a peer who was made to use an
    /// older TLS, without a binding, does not fit.
    fn party(&mut self, connection: ConnectionId) -> Party {
        let binds = self.connections.get(&connection).is_some_and(|known| known.binding.is_some());
        Party { name: self.spec.name().clone(), nonce: self.nonces.draw(), binds }
    }

    fn enter(&mut self, connection: ConnectionId, phase: Phase) {
        if let Some(known) = self.connections.get_mut(&connection) {
            known.phase = phase;
        }
    }

    fn send_step(&mut self, connection: ConnectionId, step: &Step) {
        self.actions.push(Action::Send { connection, frame: step.encode() });
    }

    /// Closes a connection whose authentication failed, and says why.
    pub(super) fn refuse(&mut self, connection: ConnectionId, error: AuthenticationError) {
        let Some(known) = self.connections.get(&connection) else {
            return;
        };
        let target = known.target.clone();
        if matches!(known.phase, Phase::Challenged(_)) {
            self.send_step(connection, &Step::Rejected);
        }
        if let Some(join) = target.as_ref().and_then(|target| target.join) {
            self.end_join_wait(join, error.clone().into());
        }
        self.counters.unauthenticated += 1;
        let address = target.map(|target| target.address);
        self.notify_once(Notification::AuthenticationFailed { address, error });
        self.close(connection, Refusal::Secret.into(), address.is_none());
    }
}
