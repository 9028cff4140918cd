//! Records the conversations of the present code, which are frozen when it is released.

use std::collections::VecDeque;
use std::fmt::Write;

use partisan_proto::types::{ConnectionId, Ticket};
use partisan_proto::wire::{Destination, encode};
use partisan_proto::{Action, ChannelId, Command, Contact, Event, Instant, Node, Outbox, Send};

/// The index of the node that is recorded. The other one stands for a later release.
const RELEASED: usize = 0;

/// One connection, with its identifier on each node.
struct Connection {
    ends: [ConnectionId; 2],
    /// Its lines of the recording.
    text: String,
}

/// Lets one node join the other. Then the first one sends a message. Returns what it has sent.
pub(super) fn record(mut nodes: [Node; 2], joiner: usize) -> String {
    let contact = Contact::at(nodes[1 - joiner].spec().addresses()[0].clone());
    let message = Send {
        to: nodes[1 - RELEASED].spec().id(),
        channel: ChannelId::DEFAULT,
        key: None,
        destination: Destination::Inbox,
        relay: false,
        payload: "hello".into(),
    };

    let mut connections = Vec::new();
    run(&mut nodes, &mut connections, joiner, Command::Join(contact));
    run(&mut nodes, &mut connections, RELEASED, Command::Send(message));
    connections.into_iter().map(|it| it.text).collect()
}

/// Gives one node a command, and carries frames until both are silent.
fn run(nodes: &mut [Node; 2], connections: &mut Vec<Connection>, first: usize, command: Command) {
    let mut outbox = Outbox::default();
    let mut events = VecDeque::from([(first, Event::Command { ticket: Ticket(1), command })]);
    while let Some((node, event)) = events.pop_front() {
        let peer = 1 - node;
        nodes[node].handle(Instant::from_secs(1), event, &mut outbox);
        for action in outbox.actions.drain(..) {
            match action {
                Action::Open { connection, .. } => {
                    let mut ends = [ConnectionId::accepted(connections.len() as u64); 2];
                    ends[node] = connection;
                    events.push_back((peer, Event::Accepted { connection: ends[peer] }));
                    events.push_back((node, Event::Opened { connection }));
                    let dialer = if node == RELEASED { "released" } else { "present" };
                    connections.push(Connection { ends, text: format!("dialed by {dialer}\n") });
                }
                Action::Send { connection, frame } => {
                    let Connection { ends, text } =
                        connections.iter_mut().find(|it| it.ends[node] == connection).unwrap();
                    if node == RELEASED {
                        let mut bytes = Vec::new();
                        encode(&frame, &mut bytes);
                        bytes.iter().for_each(|byte| write!(text, "{byte:02x}").unwrap());
                        text.push('\n');
                    }
                    events.push_back((peer, Event::Received { connection: ends[peer], frame }));
                }
                _ => {}
            }
        }
    }
}
