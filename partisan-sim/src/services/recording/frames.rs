//! Extracts the application-level content of frames and of node-local messages.

use partisan_proto::NodeId;
use partisan_proto::messaging::interposition::Kind;
use partisan_proto::processes::description::{Meaning, MessageKind, Payload};
use partisan_proto::types::{ReplyTo, Serial};
use partisan_proto::wire::{BroadcastMessage, Destination, Frame, ProcessMessage, TargetAt};

use super::processes::Receiver;
use super::values::show_bytes;
use super::{Content, Recording};
use crate::picture::frame_name;
use crate::picture::sequence::Category;

impl Recording {
    /// Returns what a report shows for a frame: one [`Content`] for each message in it. Frames of
    /// the library's own protocols get [`Category::Library`], which is hidden by default.
    pub(super) fn read_frame(
        &mut self,
        (from, to): (NodeId, NodeId),
        frame: &Frame,
    ) -> Vec<Content> {
        let message = |to, destination, payload, remark: Option<String>| -> Vec<Content> {
            let receiver = self.processes.of_destination(to, destination);
            let contents = receiver.contents(Payload::Message(payload)).into_iter();
            contents.map(|content| content.with_remark(remark.clone())).collect()
        };

        match frame {
            Frame::App { destination, payload } => message(to, destination, payload, None),
            Frame::Newest { header, payload } => message(to, &header.destination, payload, None),
            Frame::Reliable { header, payload } => {
                let remark = format!("acknowledged, number {}", header.sequence);
                message(to, &header.destination, payload, Some(remark))
            }
            Frame::Relayed { header, payload }
                if matches!(Kind::of(frame), Some((Kind::Relayed(_), _))) =>
            {
                let remark = format!("relayed from {} to {}", header.id.origin, header.target);
                message(header.target, &header.destination, payload, Some(remark))
            }
            Frame::Request { header, payload } => {
                let mut header = header.clone();
                let mut payload = payload.clone();
                // Both calls strip data in place: the trace context from the payload, and the
                // timeout from the request ID, which must match the ID in the reply.
                header.take_trace(&mut payload);
                header.take_timeout();

                let call = ReplyTo { node: from, birth: header.birth, request: header.request };
                let server = self.processes.of_server(to, &header.to);
                self.calls.on_request(call, (to, server), &payload)
            }
            Frame::Reply { header, payload } if !frame.is_go_away() => {
                let call = ReplyTo { node: to, birth: header.birth, request: header.request };
                self.calls.on_reply(call, header.failure.as_ref().map_or(Ok(payload), Err))
            }
            Frame::Broadcast(message) => {
                message.unbatch().map(|message| self.read_broadcast(from, &message)).collect()
            }
            Frame::Signal(signal) => vec![self.read_signal((from, to), signal)],
            _ => vec![Content::from_label(Category::Library, frame_name(frame))],
        }
    }

    /// Reads a message within one node. A message from a library process counts as library
    /// traffic, unless it names a topic or a group.
    pub(super) fn read_local_message(
        &self,
        node: NodeId,
        from: Option<Serial>,
        to: &Destination,
        payload: &[u8],
    ) -> Vec<Content> {
        let sender = from.map(|from| self.processes.of_serial(node, from));
        let is_library = sender.is_some_and(|sender| sender.description.is_library());
        let Receiver { name, description } = self.processes.of_destination(node, to);
        let content = |meaning: &Meaning<'_>| {
            Content::of(meaning, &name).mark_library_if(is_library && meaning.subject.is_none())
        };
        description.meanings(Payload::Message(payload)).iter().map(content).collect()
    }

    fn read_broadcast(&self, from: NodeId, message: &BroadcastMessage) -> Content {
        let Receiver { name, description } = self.processes.of_handler(message.handler);
        let mut meaning = Meaning::of_message(&message.payload);
        meaning.kind = MessageKind::Broadcast;

        let origin = message.id.origin.node;
        let key = (!message.key.is_empty()).then(|| format!("key {}", show_bytes(&message.key)));
        let forwarded = (origin != from).then(|| format!("passed on from {origin}"));
        let remark =
            key.into_iter().chain(forwarded).reduce(|key, forwarded| format!("{key}, {forwarded}"));

        Content::of(&meaning, &name).mark_library_if(description.is_library()).with_remark(remark)
    }

    /// Reads a signal. An exit counts as application traffic if an application process receives it.
    fn read_signal(&self, (from, to): (NodeId, NodeId), signal: &ProcessMessage) -> Content {
        let (receiver, description) = match signal {
            ProcessMessage::Down { monitor, reason } => {
                (self.processes.of_serial(to, monitor.owner), format!("down: {reason}"))
            }
            ProcessMessage::Exit { from: sender, to: target, reason, .. } => {
                let receiver = match target {
                    TargetAt::Process(process) => self.processes.at(to, *process),
                    TargetAt::Name(name) => self.processes.of_name(to, name.as_str()),
                };
                (receiver, format!("exit of {}: {reason}", self.processes.at(from, *sender).name))
            }
            _ => return Content::from_label(Category::Library, format!("{signal:?}")),
        };
        let content = Content::from_label(
            Category::Message,
            format!("signal to {}: {description}", receiver.name),
        );
        content.mark_library_if(receiver.description.is_library())
    }
}

impl Receiver {
    /// Interprets a payload that is addressed to this receiver.
    pub(super) fn contents(&self, payload: Payload<'_>) -> Vec<Content> {
        let meanings = self.description.meanings(payload);
        meanings.iter().map(|meaning| Content::of(meaning, &self.name)).collect()
    }
}
