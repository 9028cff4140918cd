//! Ends a connection with the certificate of its peer.

use std::sync::Arc;

use partisan_proto::CloseReason;
use partisan_proto::wire::{ControlMessage, Frame, RenewedCertificate};
use tracing::Instrument;

use super::serve::fail;
use super::{Admit, Connection, Driver, Outgoing};
use crate::io::tls::{Renewal, Session};
use crate::types::watch;

/// Watches the certificates of a connection until it ends, if this node has one. Returns where the
/// peer's renewals go. This is a task of its own, so that it costs the messages nothing.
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
            // This fails only for a connection that has ended or is stalled.
            _ = driver.enqueue(&connection, Outgoing::Frame(&frame), Admit::Always);
        };
        connection.until_shaken().await;
        tokio::select! {
            biased;
            () = connection.ended() => {}
            error = session.until_invalid(Some(renewals), send) => {
                fail(&connection, CloseReason::Tls(error), &driver).await;
            }
        }
    };
    tokio::spawn(task.in_current_span());
    Some(sender)
}
