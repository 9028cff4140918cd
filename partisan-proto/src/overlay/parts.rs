//! Dispatches each frame, command and timer of an overlay to the component that handles it.

use alloc::vec;

use super::address::{address_of, name_of};
use super::{Output, Overlay};
use crate::connections::{Connections, Source, Users};
use crate::interface::{Action, Answer, Command, Contact, Context, Timer};
use crate::membership::Manager;
use crate::messaging::broadcast::Broadcasts;
use crate::types::{CommandError, ConnectionId, NodeId, NodeSpec, OpenError, Ticket};
use crate::wire::{ControlMessage, Frame};

/// The components of an overlay, borrowed for one step.
pub(crate) struct Parts<'a, M: ?Sized> {
    pub(crate) manager: &'a mut M,
    pub(super) connections: &'a mut Connections,
    pub(super) broadcast: &'a mut Broadcasts,
}

/// An overlay has no processes, so only its manager needs sessions.
struct NoUsers;

impl Users for NoUsers {
    fn need(&self, _: NodeId) -> bool {
        false
    }

    fn is_voter(&self, _: NodeId) -> bool {
        false
    }
}

impl<M: Manager + ?Sized> Overlay<M> {
    /// Runs one step, passes its changes to every component, and converts its actions to outputs.
    pub(crate) fn step(&mut self, step: impl FnOnce(&mut Parts<'_, M>, &mut Context<'_>)) {
        let Self { manager, connections, broadcast, environment, .. } = self;
        step(&mut Parts { manager, connections, broadcast }, &mut environment.context());
        self.run_until_idle();
    }

    pub(super) fn on_timer(&mut self, timer: Timer) {
        match timer {
            Timer::Flush(connection) => self.links.probe(connection, &mut self.output),
            _ => self.step(|parts, cx| parts.on_timer(cx, timer)),
        }
    }

    /// Passes on changes and performs actions, until they cause no further ones.
    fn run_until_idle(&mut self) {
        while !(self.environment.changes.is_empty() && self.environment.actions.is_empty()) {
            let cx = &mut self.environment.context();
            while let Some(change) = cx.changes.pop_front() {
                self.connections.on_change(cx, &change);
                self.manager.change(cx, &change);
                self.broadcast.on_change(cx, &change);
            }
            for action in core::mem::take(&mut self.environment.actions) {
                self.perform(action);
            }
        }
    }

    fn perform(&mut self, action: Action) {
        let Self { connections, links, output, environment, .. } = self;
        let cx = &mut environment.context();

        match action {
            Action::Open { connection, addresses, .. } => {
                match addresses.iter().find_map(name_of) {
                    None => connections.open_failed(cx, connection, OpenError::Unresolved),
                    Some(peer) if links.dial(connection, &peer, output) => {
                        connections.on_opened(cx, connection);
                    }
                    // Set a timeout, because the transport may never report the link as up or down.
                    Some(_) => {
                        let timeout = cx.config.connections.handshake_timeout;
                        cx.set_timer(Timer::EndHandshake(connection), timeout);
                        let probe_delay = cx.config.connections.dial_timeout.min(timeout / 2);
                        cx.set_timer(probe_timer(connection), probe_delay);
                    }
                }
            }
            Action::Send { connection, frame } => links.send(connection, Some(frame), output),
            Action::Close { connection, .. } => {
                cx.timers.cancel(probe_timer(connection));
                links.close(connection, output);
            }
            Action::DeliverBroadcast(message) => output.push_back(Output::Deliver(message)),
            Action::Notify(notification) => output.push_back(Output::Notify(notification)),
            Action::Reply { ticket, result } => output.push_back(Output::Reply(ticket, result)),
            Action::Persist(bytes) => output.push_back(Output::Store(bytes)),
            Action::Ask { id, question } => output.push_back(Output::Ask(id, question)),
            // These actions concern processes, which an overlay does not have.
            Action::Deliver(_) | Action::Signal { .. } | Action::Serve(_) | Action::End { .. } => {}
        }
    }
}

impl<M: Manager + ?Sized> Parts<'_, M> {
    pub(super) fn receive(&mut self, cx: &mut Context<'_>, connection: ConnectionId, frame: Frame) {
        let Some((Source { peer, .. }, frame)) =
            self.connections.on_received(cx, connection, frame)
        else {
            return;
        };

        match frame {
            Frame::Broadcast(message) => self.broadcast.receive_messages(cx, peer, &[message]),
            Frame::Control(ControlMessage::Plumtree(message)) => {
                self.broadcast.receive(cx, peer, message);
            }
            Frame::Control(ControlMessage::Silent { node }) => {
                self.connections.on_silence(cx, node)
            }
            Frame::Control(ControlMessage::Flow(message)) => {
                self.connections.on_flow(cx, peer.node, message);
                self.broadcast.on_drained(cx, peer.node);
            }
            Frame::Control(status) if Broadcasts::is_status(&status) => {
                self.broadcast.receive_status(cx, peer.node, status);
            }
            Frame::Control(message) if message.is_for_manager() => {
                // The manager returns an error for a message that belongs to another manager.
                let outcome = self.manager.receive(cx, peer, message);
                if outcome.is_err() {
                    self.connections.on_manager_mismatch(cx, peer.node);
                }
            }
            // Other control messages are for parts that an overlay lacks, and `Connections` has already
            // rejected all other frames.
            _ => {}
        }
    }

    fn on_timer(&mut self, cx: &mut Context<'_>, timer: Timer) {
        match timer {
            Timer::KeepAlive(connection) => {
                self.connections.on_keep_alive_timer(cx, &NoUsers, connection);
            }
            Timer::EndHandshake(_)
            | Timer::Dial(..)
            | Timer::DialContact(_)
            | Timer::EndGoodbye(_) => self.connections.on_timer(cx, timer),
            Timer::Broadcast(timer) => self.broadcast.on_timer(cx, timer),
            _ => self.manager.fire(cx, timer),
        }
    }

    pub(super) fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, mut command: Command) {
        let result = match &mut command {
            _ if cx.me.stopping => Err(CommandError::Stopping),
            Command::Join(contact)
            | Command::SyncJoin { contact, .. }
            | Command::TryJoin { contact, .. } => {
                add_address(contact);
                return self.manager.command(cx, ticket, command);
            }
            Command::UpdateMembers(specs) => {
                specs.iter_mut().for_each(set_address);
                return self.manager.command(cx, ticket, command);
            }
            Command::Remove(node) if *node != cx.me.instance.node => {
                return self.manager.command(cx, ticket, command);
            }
            Command::Leave | Command::Remove(_) => {
                self.broadcast.send_all_unsent(cx);
                return self.manager.command(cx, ticket, command);
            }
            Command::Stop => {
                self.broadcast.send_all_unsent(cx);
                return cx.stop(ticket);
            }
            Command::Disconnect(node) => {
                self.connections.disconnect(cx, *node).map(|()| Answer::Done)
            }
            Command::Broadcast(broadcast) => {
                self.broadcast.send(cx, broadcast.clone()).map(Answer::Broadcast)
            }
            Command::CancelExchanges(which) => {
                Ok(Answer::Cancelled(self.broadcast.cancel_exchanges(cx, *which)))
            }
            _ => Err(CommandError::NotSupported(
                "an overlay has only membership and broadcasts; use an `Endpoint`",
            )),
        };
        cx.reply(ticket, result);
    }
}

/// The timer that tests the link of a dial. Overlays have no send queues, so they need it for nothing else.
pub(super) const fn probe_timer(connection: ConnectionId) -> Timer {
    Timer::Flush(connection)
}

/// Derives the address of a contact from its name, if it has one.
fn add_address(contact: &mut Contact) {
    if let Some(Ok(address)) = contact.name.as_ref().map(address_of) {
        contact.addresses = vec![address];
    }
}

fn set_address(spec: &mut NodeSpec) {
    let with = |address| NodeSpec::with_one_lane(spec.name().clone(), address, spec.tags().into());
    if let Ok(Ok(dialable)) = address_of(spec.name()).map(with) {
        *spec = dialable;
    }
}
