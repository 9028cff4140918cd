//! Exchanges renewed certificates on a connection, and closes it when the peer's certificate is no
//! longer valid.

use std::sync::Arc;

use partisan_proto::types::CloseReason;
use partisan_proto::wire::{ControlMessage, Frame, RenewedCertificate};

use super::serve::fail;
use super::{Admit, Connection, Driver, Outgoing};
use crate::io::tls::{Renewal, Session};
use crate::types::panics::in_current_span;
use crate::types::watch;

/// Spawns a task that watches a connection's certificates until it closes, if this node has a
/// certificate. Returns the sender for the peer's renewals. A separate task keeps this work off the
/// message path.
pub(super) fn watch(
    connection: &Arc<Connection>,
    session: Session,
    driver: &Arc<Driver>,
) -> Option<watch::Sender<Renewal>> {
    if !session.is_certified() {
        return None;
    }

    let (sender, renewals) = watch::channel(None);
    let connection = Arc::clone(connection);
    let driver = Arc::clone(driver);
    let task = async move {
        let send = |renewal: RenewedCertificate| {
            let frame = Frame::Control(ControlMessage::Certificate(renewal.into()));
            // This fails only if the connection is closed or stalled.
            _ = driver.enqueue(&connection, Outgoing::Frame(&frame), Admit::Always);
        };

        connection.until_handshake_done().await;
        tokio::select! {
            biased;
            () = connection.ended() => {}
            error = session.until_invalid(Some(renewals), send) => {
                fail(&connection, CloseReason::Tls(error), &driver).await;
            }
        }
    };

    tokio::spawn(in_current_span(task));
    Some(sender)
}
