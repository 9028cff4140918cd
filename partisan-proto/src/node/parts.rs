//! Dispatches each event, message, command and timer to the component that handles it.

use alloc::format;

use super::first_join::FirstJoin;
use super::optional::Optional;
use super::process_host::HOST_TICKET;
use super::transport::NodeTransport;
use crate::connections::{FlowChange, Need, Source};
use crate::interface::declaration::is_unreported_message;
use crate::interface::{
    Action, Answer, Call, Change, Command, Context, Delivery, Event, Lane, Notification, Parcel,
    ProcessAct, QuestionId, ReachNews, Response, Room, Send, Step, Timer, Transport,
};
use crate::messaging::broadcast::Broadcasts;
use crate::messaging::delivery::probed_lane;
use crate::messaging::fast_path::SendPath;
use crate::processes::call::CallRoute;
use crate::processes::host::{Handover, Notice, Sender, is_death_report};
use crate::processes::{Addressee, DelayedMessage};
use crate::types::log;
use crate::types::{
    ChannelId, CommandError, ConnectionId, ExitReason, Instance, LossCause, NodeId, RequestId,
    Serial, Ticket, TimerId,
};
use crate::wire::{
    ControlMessage, Destination, DiscoveryBegan, FlowMessage, Frame, ProcessMessage, RelayedFrame,
};

/// The components of a node, borrowed for one step.
pub(super) struct Parts<'a> {
    pub(super) transport: NodeTransport<'a>,
    pub(super) broadcast: &'a mut Broadcasts,
    pub(super) optional: &'a mut Optional,
    pub(super) first_join: &'a mut FirstJoin,
}

impl Parts<'_> {
    /// Finishes a step: propagates its changes, and keeps its frames from overtaking queued calls.
    pub(super) fn finish(&mut self, cx: &mut Context<'_>) {
        self.propagate_changes(cx);
        if cx.config.processes.holds_early_mail() {
            self.handle_released(cx);
        }
        if let Some(optional) = self.optional.get_mut() {
            optional.keep_order(cx, self.transport.connections);
        }
    }

    /// Passes each change to every component, until none is left.
    pub(super) fn propagate_changes(&mut self, cx: &mut Context<'_>) {
        while let Some(change) = cx.changes.pop_front() {
            self.on_change(cx, &change);
        }
    }

    fn on_change(&mut self, cx: &mut Context<'_>, change: &Change) {
        if let Change::OnDemand(change) = change {
            if let Step::WaitEnded(node, channel) = change.0
                && let Some(parts) = self.optional.get_mut()
            {
                parts.processes.on_lane_wait_ended(cx, &mut self.transport, node, channel);
            }
            return self.on_demand(cx, &change.0);
        }
        self.transport.connections.on_change(cx, change);
        self.transport.manager.change(cx, change);
        self.broadcast.on_change(cx, change);
        self.first_join.on_change(change);
        // Fresh optional components would ignore all other changes.
        let optional = match change {
            Change::Relay(_) | Change::MessagesInDoubt { .. } => {
                Some(self.optional.get_or_create(cx))
            }
            _ => self.optional.get_mut(),
        };
        if let Some(optional) = optional {
            optional.on_change(cx, &mut self.transport, change);
        }
        if matches!(change, Change::Reborn { .. }) {
            self.notify_roster_of_leave(cx);
        }
    }

    /// Passes an event to the component that handles it.
    pub(super) fn dispatch(&mut self, cx: &mut Context<'_>, event: Event) {
        if log::is_enabled() {
            self.log_event(cx, &event);
        }

        match event {
            Event::Accepted { connection } => {
                self.transport.connections.on_accepted(cx, connection, None)
            }
            Event::AcceptedFrom { connection, source } => {
                self.transport.connections.on_accepted(cx, connection, Some(source));
            }
            Event::Opened { connection } => self.transport.connections.on_opened(cx, connection),
            Event::OpenFailed { connection, error } => {
                self.transport.connections.open_failed(cx, connection, error);
            }
            Event::Secured { connection, binding } => {
                self.transport.connections.secured(connection, binding);
            }

            Event::Received { connection, frame } => {
                let received = self.transport.connections.on_received(cx, connection, frame);
                if let Some((source, frame)) = received {
                    self.on_frame(cx, source, frame);
                }
            }
            Event::Heard { connection } => self.transport.connections.on_heard(cx, connection),
            Event::Closed { connection, reason } => {
                self.transport.connections.on_closed(cx, connection, reason)
            }

            Event::Congested { connection } => self.on_room(cx, connection, Room::NONE),
            Event::Drained { connection } => self.on_room(cx, connection, Room::ALL),
            Event::Room { connection, room } => self.on_room(cx, connection, room),
            Event::ReceiverFull { node, receiver } => {
                self.transport.connections.send_flow_control(cx, node, FlowMessage::Hold(receiver));
            }
            Event::ReceiverReady { node, receiver } => {
                let resume = FlowMessage::Resume(receiver);
                self.transport.connections.send_flow_control(cx, node, resume);
            }

            Event::Reseeded { seed } => {
                self.transport.connections.reseed(&seed);
                self.optional.reseed(seed);
            }
            Event::Process { process, act } => self.on_process_act(cx, process, *act),
            Event::Command { ticket, command } => self.on_command(cx, ticket, command),
            Event::Answered { id, response } => self.on_response(cx, id, response),
            Event::SessionWanted { node } => self.demand(cx, node, Need::Required),
            Event::SessionPreferred { node } => self.demand(cx, node, Need::Preferred),
            Event::SendFrom { ticket, sender, send } => {
                self.on_send_from(cx, ticket, sender, *send)
            }
            Event::SendAbandoned { process, to, destination } => {
                self.on_send_abandoned(cx, process, to, &destination);
            }
            Event::SubscriberState { handler, state, backlog } => {
                let unread = backlog.map(|load| (load.messages, load.bytes));
                self.broadcast.set_subscriber_state(cx, handler, state, unread);
            }

            Event::MailboxOpened { name } => self.on_registered(cx, Addressee::receiver(&name)),
            Event::FunctionRegistered { name } => {
                self.on_registered(cx, Addressee::function(&name))
            }
            Event::Subscribed { handler } => self.on_registered(cx, Addressee::Handler(handler)),
            Event::StartupFinished => self.finish_startup(cx),
            Event::ServingStopped => self.on_serving_stopped(cx),

            Event::JoinSeed { ticket, command } => self.on_join_seed(cx, ticket, *command),
            Event::CancelJoin { ticket, address } => self.on_cancel_join(cx, ticket, &address),
            Event::DiscoveryStarted => self.transport.connections.announce_discovery(cx),
            Event::ContactsExpected { is_expecting } => self.first_join.set_expecting(is_expecting),

            // `Node::handle_event` handles these itself.
            Event::Wake | Event::DialedAddress { .. } | Event::ProcessesStopping => {}
        }
    }

    fn on_room(&mut self, cx: &mut Context<'_>, connection: ConnectionId, room: Room) {
        self.broadcast.set_room(connection, room);
        if let Some(node) = self.transport.connections.peer_of(connection) {
            self.broadcast.on_drained(cx, node);
        }
        if self.transport.connections.set_room(connection, room) {
            self.flush(cx, connection);
        }
    }

    /// Sends the frames that were under backpressure on a connection.
    fn flush(&mut self, cx: &mut Context<'_>, connection: ConnectionId) {
        let Some(node) = self.transport.connections.peer_of(connection) else { return };
        self.on_drained(cx, node);
        if self.optional.get().is_some() {
            self.transport.connections.set_flushing(true);
            self.calls(cx, |calls| calls.flush_route(CallRoute { peer: node, connection }));
            self.transport.connections.set_flushing(false);
        }
    }

    /// Resumes sending to a peer, because one of its lanes or receivers has capacity again.
    pub(super) fn on_drained(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.clear_overdrafts(cx, node);
        if let Some(optional) = self.optional.get_mut() {
            self.transport.connections.set_flushing(true);
            optional.with_deliveries(&mut self.transport, |it, via| it.on_drained(cx, via, node));
            self.transport.connections.set_flushing(false);
            optional.processes.on_drained(cx, &mut self.transport, node);
        }
    }

    /// Passes the application's response to the component that sent the query.
    fn on_response(&mut self, cx: &mut Context<'_>, id: QuestionId, response: Response) {
        match response {
            Response::Cost(_) => self.transport.manager.answered(cx, id, &response),
            Response::Merge(_)
            | Response::IsStale(_)
            | Response::Fetch(_)
            | Response::ExchangeEnded(_) => self.broadcast.on_response(cx, id, response),
        }
    }

    /// Passes a received frame to the component that handles it.
    fn on_frame(&mut self, cx: &mut Context<'_>, source: Source, frame: Frame) {
        let Source { peer, connection, channel } = source;
        let route = CallRoute { peer: peer.node, connection };
        let frame = match cx.config.processes.holds_early_mail() {
            true => self.hold_call(cx, None, route, frame),
            false => Some(frame),
        };
        let Some(frame) = frame else { return };
        let Self { transport, broadcast, optional, .. } = self;

        match frame {
            Frame::Control(message) => self.on_control_message(cx, peer, message),
            Frame::App { destination, payload } => {
                let from = peer.node;
                let relayed = false;
                self.deliver_or_hold(cx, Delivery { from, channel, relayed, destination, payload });
            }
            Frame::Broadcast(message) => broadcast.receive_messages(cx, peer, &[message]),
            Frame::Relayed { header, payload } => {
                let sender = (peer.node, channel);
                let first_action = cx.actions.len();
                optional.relay(cx).on_frame(cx, transport, sender, *header, payload);
                self.hold_relayed(cx, first_action);
            }
            Frame::Request { header, payload } => {
                self.calls(cx, |calls| calls.on_request(route, *header, payload));
            }
            Frame::Reply { header, payload } => {
                self.calls(cx, |calls| calls.on_reply(route, *header, payload));
            }
            Frame::Newest { header, payload } => {
                optional.deliveries(cx).receive_newest(cx, (peer, channel), *header, payload);
            }
            Frame::Reliable { header, payload } => {
                let is_relayed = false;
                optional.deliveries(cx).receive(cx, (peer, channel, is_relayed), *header, payload);
            }

            Frame::Signal(message) => match *message {
                ProcessMessage::Down { monitor, reason } => {
                    optional.processes(cx).receive_on_lane(
                        cx,
                        &mut self.transport,
                        peer,
                        monitor,
                        reason,
                    );
                }
                ProcessMessage::Abandon { birth, request } => {
                    self.calls(cx, |calls| calls.on_abandon(peer.node, birth, request));
                }
                // On a lane, `Settle` is the end marker of a session on demand that is closing.
                ProcessMessage::Settle { number } => {
                    transport.connections.on_end_marker(cx, peer.node, number);
                }
                // A peer's last signals can arrive after its goodbye has removed its routes, so
                // accept them without a session too.
                signal => {
                    let sender = (peer, connection);
                    optional.processes(cx).receive_in_order(cx, transport, sender, signal);
                }
            },
            // Never reached, because `Connections` consumes handshake frames.
            Frame::Hello(_) | Frame::Refuse(_) => {}
        }
    }

    /// Passes a control message to the component that handles it.
    fn on_control_message(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: ControlMessage,
    ) {
        let transport = &mut self.transport;
        match message {
            ControlMessage::Plumtree(message) => self.broadcast.receive(cx, from, message),
            ControlMessage::Relay(message) => self.optional.relay(cx).receive(cx, from, message),
            ControlMessage::Acknowledge(ack) => {
                let parts = self.optional.get_or_create(cx);
                parts.with_deliveries(transport, |it, via| it.acknowledged(cx, via, from, &ack));
            }
            ControlMessage::Process(message) => match probed_lane(&message) {
                Some(lane) => self.optional.deliveries(cx).on_probe_confirmed(from.node, lane),
                None if transport.connections.on_confirmation(from.node, &message) => {}
                None => self.optional.processes(cx).receive(cx, transport, from, *message),
            },
            ControlMessage::Lease(message) => {
                transport.connections.on_lease_traffic(
                    cx,
                    self.optional,
                    from.node,
                    message.is_answer,
                );
                self.optional.processes(cx).on_lease_message(cx, from.node, *message);
            }
            ControlMessage::Silent { node } => transport.connections.on_silence(cx, node),
            ControlMessage::Flow(message) => self.on_flow(cx, from.node, message),
            ControlMessage::Partition(message) => {
                self.optional.partitions(cx).receive(cx, from, message);
            }
            ControlMessage::OnDemand(message) => {
                transport.connections.on_demand_message(cx, self.optional, from.node, *message);
            }
            status if Broadcasts::is_status(&status) => {
                self.broadcast.receive_status(cx, from.node, status);
            }
            retraction if retraction.is::<DiscoveryBegan>() => {
                transport.connections.discovery().on_retraction(cx, from.node);
            }
            // The manager would take a message of the library for that of another manager.
            other if !other.is_for_manager() => {}

            // Drop a manager message that the peer sent before it learned that the session had left
            // the overlay.
            _ if transport.connections.is_outside_overlay(from.node) => {}
            manager_message => match transport.manager.receive(cx, from, manager_message) {
                Ok(()) => transport.connections.on_manager_match(),
                Err(_) => transport.connections.on_manager_mismatch(cx, from.node),
            },
        }
    }

    pub(super) fn on_silent(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(optional) = self.optional.get_mut()
            && cx.config.manager.has_partial_view()
        {
            optional.processes.notify_services(cx, ReachNews::Silent(node));
        }
    }

    /// Pings a dropped neighbor. If a network partition hides the drop from it, it will declare this node dead,
    /// so the services must know of its silence.
    pub(super) fn on_dropped(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if self.optional.get_mut().is_some_and(|it| it.processes.services().next().is_some()) {
            cx.change(Change::Measure { node });
        }
    }

    fn on_flow(&mut self, cx: &mut Context<'_>, node: NodeId, message: FlowMessage) {
        match self.transport.connections.on_flow(cx, node, message) {
            Some(FlowChange::Resumed) => {
                self.broadcast.on_drained(cx, node);
                self.on_drained(cx, node);
            }
            Some(FlowChange::Arriving(lane)) => {
                if let Some(optional) = self.optional.get_mut() {
                    optional.deliveries.on_arriving(cx, node, lane);
                }
            }
            None => {}
        }
    }

    pub(super) fn on_command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        if cx.me.stopping {
            return cx.reply(ticket, Err(CommandError::Stopping));
        }

        match command {
            Command::Send(send) => {
                let result = match ticket {
                    // A driver that names no sender still has its casts queued.
                    HOST_TICKET => self.send_from(cx, Sender::Library, send),
                    _ => self.send(cx, send),
                };
                cx.reply(ticket, result);
            }
            Command::SendReliable(send) => self.send_reliable(cx, ticket, *send),
            Command::CausalPast(label) => {
                let result = self.optional.deliveries(cx).causal_past(cx, label);
                cx.reply(ticket, result);
            }
            Command::RecallCausalPast { label, past } => {
                let result = self.optional.deliveries(cx).recall_causal_past(cx, label, &past);
                cx.reply(ticket, result);
            }

            Command::InjectPartition { ttl } => {
                let result = self.optional.partitions(cx).inject(cx, ttl).map(Answer::Partition);
                cx.reply(ticket, result);
            }
            Command::ResolvePartition(id) => {
                self.optional.partitions(cx).resolve(cx, id);
                cx.reply(ticket, Ok(Answer::Done));
            }
            Command::Disconnect(node) => {
                let result = self.transport.connections.disconnect(cx, node).map(|()| Answer::Done);
                cx.reply(ticket, result);
            }

            Command::Broadcast(broadcast) => {
                let result = self.broadcast.send(cx, broadcast).map(Answer::Broadcast);
                cx.reply(ticket, result);
            }
            Command::CancelExchanges(which) => {
                let cancelled = self.broadcast.cancel_exchanges(cx, which);
                cx.reply(ticket, Ok(Answer::Cancelled(cancelled)));
            }

            Command::Spawn { process, options } => {
                let result =
                    self.optional.processes(cx).spawn(cx, &mut self.transport, process, options);
                cx.reply(ticket, result.map(|()| Answer::Done));
            }
            Command::Register { name, process } => {
                let result = self.optional.processes(cx).register(cx, process, name);
                cx.reply(ticket, result.map(|()| Answer::Done));
            }
            Command::Unregister(name) => {
                let result = self.optional.processes(cx).unregister(&name);
                cx.reply(ticket, result.map(|()| Answer::Done));
            }
            Command::CancelTimer(timer) => {
                let left = self.optional.processes(cx).cancel_timer(cx, timer);
                cx.reply(ticket, Ok(Answer::TimeLeft(left)));
            }
            Command::ReadTimer(timer) => {
                let due = cx.timers.due(Timer::Process(timer));
                let left = due.map(|due| due.since(cx.now));
                cx.reply(ticket, Ok(Answer::TimeLeft(left)));
            }

            membership => self.membership_command(cx, ticket, membership),
        }
    }

    fn membership_command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        match command {
            Command::HandOver => self.hand_over(cx, ticket),
            Command::Leave => self.leave(cx, ticket, command),
            Command::Remove(node) if node == cx.me.instance.node => self.leave(cx, ticket, command),
            Command::Remove(_) => self.run_closing_command(cx, ticket, command),
            Command::Stop => {
                self.finish_startup(cx);
                self.finish_departure(cx);
                self.run_closing_command(cx, ticket, command);
            }
            // Defer only plain joins. Joins that await a result come from discovery, and the leave
            // must cancel them.
            Command::Join(_) if self.is_leaving() => self.wait_for_leave(cx, ticket, command),
            _ => {
                self.transport.manager.command(cx, ticket, command);
                self.update_seeds();
            }
        }
    }

    /// Runs a command that closes sessions. Acknowledges all received messages first, because the
    /// peers would otherwise consider them lost.
    pub(super) fn run_closing_command(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        command: Command,
    ) {
        if let Some(optional) = self.optional.get_mut() {
            optional.deliveries.acknowledge_all(cx);
            if matches!(command, Command::Stop) {
                self.calls(cx, |calls| calls.flush_followers());
            }
        }

        let is_own_removal =
            matches!(command, Command::Remove(node) if node == cx.me.instance.node);
        if is_own_removal || matches!(command, Command::Stop | Command::Leave) {
            self.broadcast.send_all_unsent(cx);
        }

        match command {
            Command::Stop => cx.stop(ticket),
            membership_command => self.transport.manager.command(cx, ticket, membership_command),
        }
    }

    pub(super) fn send(
        &mut self,
        cx: &mut Context<'_>,
        mut send: Send,
    ) -> Result<Answer, CommandError> {
        let to = send.to;
        send.channel =
            cx.routes.resolve_channel(cx.me.instance.node, to, send.channel, &cx.config.channels);
        let channel = send.channel;

        match SendPath::of(cx.me.instance.node, to, channel, &cx.config.channels)? {
            SendPath::Local => {
                let Send { destination, payload, .. } = send;
                let delivery = Delivery { from: to, channel, relayed: false, destination, payload };
                cx.act(Action::Deliver(delivery));
                return Ok(Answer::Done);
            }
            SendPath::Monotonic if channel.foreign_number().is_some() => {
                return self.send_unresolved(cx, send);
            }
            SendPath::Monotonic => {
                // An older cast of a decoded reference must not replace this when the session opens.
                let foreign = channel.to_foreign();
                let may_be_queued = cx.routes.is_paused(to)
                    && self.presumed_monotonic(cx, to, foreign) == Some(channel);
                let queued = may_be_queued.then(|| Send { channel: foreign, ..send.clone() });

                let answer =
                    self.optional.deliveries(cx).send_newest(cx, &mut self.transport, send)?;
                if let Some(queued) = queued {
                    self.optional.get_or_create(cx).waiting.supersede(&queued);
                }
                return Ok(answer);
            }
            // The session is not open yet, so either queue the message for it or relay it.
            SendPath::Lane if cx.routes.awaits_session(to) => match self.need_of(cx, &send) {
                Some(need) => return self.send_later(cx, send, need),
                None => send.relay = true,
            },
            SendPath::Lane => {}
        }

        let direct_route = match send.relay {
            // Check for a lane, because a probed peer has only the membership connection.
            true => cx.routes.lane(to, channel, send.key, 0, |_| 0).map(|_| ()),
            false => cx.routes.check(to).map(|_| ()).map_err(|error| cx.routes.explain(error)),
        };

        match direct_route {
            Err(error @ CommandError::Unreachable { .. }) => Err(error),
            Err(error) if !send.relay || error == CommandError::Partitioned(to) => Err(error),
            // There is no direct route, but the message may be relayed.
            Err(_) => {
                let Send { to, channel, key, destination, payload, .. } = send;
                let cargo = RelayedFrame::Message;
                let parcel = Parcel { to, channel, key, cargo, destination, payload };
                self.optional.relay(cx).send(cx, &mut self.transport, parcel).map(Answer::Relayed)
            }
            Ok(()) if !self.has_room_behind_calls(cx, &send) => Err(CommandError::QueueFull(to)),
            Ok(()) => {
                let Send { key, destination, payload, relay, .. } = send;
                let is_unreported = is_unreported_message(&destination, &payload, relay);
                let frame = Frame::App { destination, payload };
                let lane = self.transport.transmit(cx, to, Lane { channel, key }, frame)?;
                if is_unreported {
                    self.transport.connections.on_message_sent(lane);
                }
                Ok(Answer::Done)
            }
        }
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>, timer: Timer) {
        if log::is_enabled() {
            self.log_timer(cx, timer);
        }

        match timer {
            Timer::KeepAlive(id) => {
                self.transport.connections.on_keep_alive_timer(cx, self.optional, id)
            }
            Timer::EndHandshake(_)
            | Timer::Dial(..)
            | Timer::DialContact(_)
            | Timer::EndGoodbye(_)
            | Timer::EndWait
            | Timer::Secrets => {
                self.transport.connections.on_timer(cx, timer);
            }
            Timer::Gossip
            | Timer::News
            | Timer::EndJoin(_)
            | Timer::Custom(_)
            | Timer::Strategy
            | Timer::Shuffle
            | Timer::Promote
            | Timer::Reconcile
            | Timer::Store
            | Timer::Peer(_)
            | Timer::Optimize
            | Timer::EndRound => {
                self.transport.manager.fire(cx, timer);
            }
            Timer::Broadcast(timer) => self.broadcast.on_timer(cx, timer),
            Timer::Process(timer) => {
                let processes = self.optional.processes(cx);
                if !processes.on_flush_timer(cx, &mut self.transport, timer)
                    && let Some(delayed) = processes.on_timer(cx, timer)
                {
                    self.send_late(cx, timer.owner, delayed);
                }
            }
            Timer::Retransmit(_) | Timer::Acknowledge(_) | Timer::Causal | Timer::Ordered(_) => {
                let parts = self.optional.get_or_create(cx);
                parts.with_deliveries(&mut self.transport, |it, via| it.on_timer(cx, via, timer));
            }
            Timer::Lease => self.optional.processes(cx).on_lease_timer(cx, &mut self.transport),
            Timer::Flush(connection) => {
                if self.transport.connections.resume_flush(connection) {
                    self.flush(cx, connection);
                }
            }
            Timer::OnDemand(node) => self.transport.connections.poll(cx, self.optional, node),
            Timer::Addresses => self.broadcast_address(cx),
            Timer::WantSessions if cx.config.on_demand.enabled => self.want_sessions(cx),
            // Without sessions on demand, this timer only checks that the voters are known.
            Timer::WantSessions => self.optional.processes(cx).warn_if_voter_unknown(cx),
            // The end of each step checks the first join.
            Timer::EndFirstJoin => {}
            Timer::HandOver => self.continue_departure(cx),
            Timer::Request(_) => self.calls(cx, |calls| calls.on_timer()),
        }
    }

    /// Handles an action of a process.
    fn on_process_act(&mut self, cx: &mut Context<'_>, process: Serial, act: ProcessAct) {
        match act {
            ProcessAct::Reply { reply_to, result } => {
                self.calls(cx, |calls| calls.reply(reply_to, result));
            }
            ProcessAct::ReplyBack { connection, reply_to, result } => {
                self.calls(cx, |calls| calls.reply_on(Some(connection), reply_to, result));
            }
            ProcessAct::Abandon { number } => {
                self.calls(cx, |calls| calls.abandon(RequestId { owner: process, number }));
            }

            ProcessAct::Call { number, server, payload, timeout, lane } => {
                let parts = self.optional.get_or_create(cx);
                if !parts.processes.is_alive(process) {
                    return;
                }
                if parts.processes.is_of_library(process) {
                    parts.calls.table.add_library_process(process);
                }

                let request = RequestId { owner: process, number };
                let call = Call { request, server, payload, timeout, lane };
                self.calls(cx, |calls| calls.call(call, ()));
            }
            // A subscription has no reply that could report the error, so kill the process.
            ProcessAct::Subscribe(handler) if !Broadcasts::delivers(cx.config, handler) => {
                let text = format!("this node delivers no broadcasts of handler {handler}");
                let reason = ExitReason::other(text.as_bytes()).unwrap_or(ExitReason::NoProcess);
                let processes = self.optional.processes(cx);
                if processes.is_alive(process) {
                    processes.kill(cx, &mut self.transport, process, reason);
                }
            }

            // Handover confirmations and death reports are encoded as timers with special targets.
            ProcessAct::SendAfter { number, ref target, ref payload, .. }
                if Notice::is_confirmation(target, cx.me.instance.node) =>
            {
                self.on_confirmation(
                    cx,
                    TimerId { owner: process, number },
                    Handover::read(payload),
                );
            }
            ProcessAct::SendAfter { number, ref target, ref payload, .. }
                if Notice::is_unsent_report(target, cx.me.instance.node) =>
            {
                self.on_unsent_report(cx, TimerId { owner: process, number }, !payload.is_empty());
            }
            ProcessAct::SendAfter { number, ref target, ref payload, .. }
                if is_death_report(target, cx.me.instance.node) =>
            {
                self.on_death_report(cx, TimerId { owner: process, number }, payload);
            }
            act => self.optional.processes(cx).act(cx, &mut self.transport, process, act),
        }
    }

    /// Sends a message whose delay has passed, as if the process sent it now.
    fn send_late(
        &mut self,
        cx: &mut Context<'_>,
        owner: Serial,
        DelayedMessage { target, payload }: DelayedMessage,
    ) {
        let destination = Destination::of(&target);
        let to = target.node();
        let channel = ChannelId::DEFAULT;
        let send = Send { to, channel, key: None, destination, relay: false, payload };
        if self.optional.processes(cx).is_of_library(owner) {
            // The library's services retry.
            _ = self.send_from(cx, Sender::Library, send);
            return;
        }

        let Err(error) = self.send_detached(cx, send.clone()) else { return };
        let is_full = matches!(error, CommandError::QueueFull(_));
        let cause = if is_full { LossCause::SenderOverflow } else { LossCause::of_send(&error) };
        cx.losses.record_message(cause, &send.destination, &send.payload);

        // The session goes on, so nothing else would fire the destination's monitors and links.
        if (is_full || error == CommandError::LaneDown(to)) && to != cx.me.instance.node {
            cx.notify(Notification::MessagesDropped { node: to, count: 1 });
            let processes = self.optional.processes(cx);
            processes.fail_channel(cx, &mut self.transport, (to, channel), Some(&send.destination));
        }
    }
}
