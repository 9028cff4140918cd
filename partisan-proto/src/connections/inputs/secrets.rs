//! A connection lasts only while a configured secret vouches for it.
//!
//! When its secrets change, a node proves them on each open connection, and the peer replies with its own proofs.
//! A handshake timeout later, the node closes the connections on which the peer has proved none of its secrets.
//! So a rotation keeps the connections between the nodes that take part in it, and ends all others.

use alloc::vec::Vec;

use crate::connections::Connections;
use crate::interface::{Context, Timer};
use crate::types::{CloseReason, ConnectionId, Refusal};
use crate::wire::{ControlMessage, Frame};

impl Connections {
    /// The caller must let [`Timer::Secrets`] expire, after the driver has supplied the new keys.
    pub(crate) const fn on_secrets_changed(&mut self) {
        self.identity.has_new_secrets = true;
    }

    pub(super) fn on_secrets_timer(&mut self, cx: &mut Context<'_>) {
        let ids = Vec::from_iter(self.engine.table.vouchers.keys().copied());
        if core::mem::take(&mut self.identity.has_new_secrets) {
            self.engine.table.vouchers.values_mut().for_each(|voucher| voucher.has_proved = false);
            ids.into_iter().for_each(|id| self.prove_secrets(cx, id));
            return cx.set_timer(Timer::Secrets, cx.config.connections.handshake_timeout);
        }

        for id in ids {
            let voucher = self.engine.table.vouchers.get(&id);
            if voucher.is_some_and(|it| !it.is_valid(&self.identity.keys(cx.config))) {
                self.engine.abort(cx, id, CloseReason::Refused(Refusal::Secret));
            }
        }
    }

    /// Keeps the peer's proofs, because this node may get their secret only later.
    pub(super) fn on_secret_proofs(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        message: ControlMessage,
    ) {
        if let Ok(proofs) = message.into_custom()
            && let Some(voucher) = self.engine.table.vouchers.get_mut(&id)
        {
            voucher.proofs = proofs;
            self.prove_secrets(cx, id);
        }
    }

    /// Proves the present secrets on an open connection, unless that was done.
    fn prove_secrets(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        let table = &mut self.engine.table;
        if table.open(id).is_some()
            && let Some(voucher) = table.vouchers.get_mut(&id)
            && !core::mem::replace(&mut voucher.has_proved, true)
            && let Ok(message) =
                ControlMessage::custom(&voucher.prove(&self.identity.keys(cx.config)))
        {
            cx.send_on(id, Frame::Control(message));
        }
    }
}
