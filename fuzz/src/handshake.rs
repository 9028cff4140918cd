//! One connection to a node, on which the fuzzer sends any bytes.

use bytes::BytesMut;
use partisan_proto::types::{CloseReason, ConnectionId, Ticket};
use partisan_proto::wire::{Decoded, decode};
use partisan_proto::{Action, Command, Contact, Duration, Event, Instant};

use crate::watch::{Watched, address};

/// Bit 0 of the first byte makes the node dial, and bit 1 gives it a secret. The other bytes are
/// what the peer sends. Then the clock advances past the handshake timeout.
pub fn handshake(data: &[u8]) {
    let Some((flags, stream)) = data.split_first() else {
        return;
    };
    let is_dialing = flags & 1 != 0;
    let has_secret = flags & 2 != 0;

    let (mut node, _) = Watched::start("a", 1, has_secret);
    let connection = if is_dialing { dial(&mut node) } else { accept(&mut node) };
    let Some(connection) = connection else {
        return;
    };
    let before = node.node.instance();

    // Feed the peer's bytes, one frame per millisecond.
    let mut buffer = BytesMut::from(stream);
    let mut now = Instant::ZERO;
    while node.is_open(connection) {
        let event = match decode(&mut buffer, 1 << 20) {
            Ok(Decoded::Frame(frame)) => Event::Received { connection, frame },
            Ok(Decoded::Skipped) => continue,
            Ok(Decoded::Incomplete(_)) => break,
            Err(error) => {
                let reason = CloseReason::Malformed(error);
                Event::Closed { connection, reason }
            }
        };
        now += Duration::from_millis(1);
        node.handle(now, event);
    }

    // Fire every timer of the next minute.
    let end = now + Duration::from_secs(60);
    while let Some(at) = node.wake_at().filter(|at| *at <= end) {
        now = now.max(at);
        node.handle(now, Event::Wake);
    }

    // A peer that dialed the node and does not know the secret must not change the node's state.
    if has_secret && !is_dialing {
        assert_eq!(
            node.node.instance(),
            before,
            "a peer without the secret changed the node's incarnation"
        );
        assert_eq!(node.node.members().len(), 1, "a peer without the secret became a member");
    }
}

fn accept(node: &mut Watched) -> Option<ConnectionId> {
    let connection = node.fresh_connection();
    node.handle(Instant::ZERO, Event::Accepted { connection });
    Some(connection)
}

/// Makes the node dial a contact. Returns `None` if it does not.
fn dial(node: &mut Watched) -> Option<ConnectionId> {
    let command = Command::Join(Contact::at(address(2)));
    let ticket = Ticket(1);
    let actions = node.handle(Instant::ZERO, Event::Command { ticket, command });
    let connection = actions.iter().find_map(|action| match action {
        Action::Open { connection, .. } => Some(*connection),
        _ => None,
    })?;
    node.handle(Instant::ZERO, Event::Opened { connection });
    Some(connection)
}
