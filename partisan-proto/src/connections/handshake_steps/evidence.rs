//! The authentication state of a handshake: its TLS session, and which secret both nodes share.

use super::Abort;
use crate::connections::proof::{AuthState, Prover};
use crate::connections::{Connections, Stage};
use crate::interface::{Context, TlsBinding};
use crate::types::{ConnectionId, Misbehaviour, Refusal};
use crate::wire::{Hello, Proof, Role};

impl Connections {
    /// Returns the authentication state of a connection that is in its handshake.
    pub(in crate::connections) fn auth(&mut self, id: ConnectionId) -> Option<&mut AuthState> {
        match &mut self.table.get_mut(&id)?.stage {
            Stage::Handshaking(handshaking) => Some(&mut handshaking.auth),
            Stage::Opening(_) | Stage::Open(_) => None,
        }
    }

    /// Returns the prover that creates and verifies the proofs of a connection.
    pub(super) fn prover<'a>(&'a self, cx: &'a Context<'_>, id: ConnectionId) -> Prover<'a> {
        let auth = match self.table.get(&id).map(|connection| &connection.stage) {
            Some(Stage::Handshaking(handshaking)) => handshaking.auth,
            _ => AuthState::default(),
        };
        Prover { config: cx.config, encryption: self.encryption.as_deref(), auth }
    }

    /// Records the channel binding after the driver has upgraded a connection to TLS.
    pub(crate) fn secured(&mut self, id: ConnectionId, binding: TlsBinding) {
        if let Some(auth) = self.auth(id)
            && auth.binding.is_none()
        {
            auth.binding = Some(binding);
            self.counters.encrypted += 1;
        }
    }

    /// Checks that a connection uses TLS if and only if its hellos negotiated it.
    pub(super) fn check_tls(
        &self,
        cx: &Context<'_>,
        id: ConnectionId,
        second: &Hello,
    ) -> Result<(), Abort> {
        let prover = self.prover(cx, id);
        match (second.begins_tls(), prover.auth.binding) {
            (true, Some(_)) => Ok(()),
            (false, None) if prover.is_encryption_required() => {
                Err(Abort::Refuse(Refusal::Unencrypted))
            }
            (false, None) => Ok(()),
            (true, None) | (false, Some(_)) => Err(Abort::Misbehaved(Misbehaviour::OutOfTurn)),
        }
    }

    /// Checks the peer's proof, and remembers which secret the two nodes have in common.
    pub(super) fn check_peer(
        &mut self,
        cx: &Context<'_>,
        id: ConnectionId,
        given: Option<Proof>,
        role: Role,
        (first, second): (&Hello, &Hello),
    ) -> Result<(), Refusal> {
        let secret = self.prover(cx, id).check(given, role, first, second)?;
        if let Some(auth) = self.auth(id) {
            auth.secret = secret;
        }
        Ok(())
    }
}
