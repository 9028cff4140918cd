//! Pairs each reply with its request, which says what the reply means.

use std::time::Duration;

use bytes::Bytes;
use partisan_proto::NodeId;
use partisan_proto::interface::{Request, Servant};
use partisan_proto::processes::description::Payload;
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::types::{CallError, Failure, ReplyTo};
use partisan_proto::wire::ServerAt;

use super::processes::Receiver;
use super::{Content, Recording};
use crate::picture::sequence::Tone;

/// The most requests without a reply that are remembered. Beyond that the older half is forgotten.
const MAX_OPEN: usize = 1 << 14;
/// How many bytes of a request are remembered.
const MAX_REQUEST: usize = 512;

/// The requests without a reply. A reply may come after its call has timed out.
#[derive(Debug, Default)]
pub(super) struct OpenCalls {
    open: OrderedMap<ReplyTo, OpenCall>,
    count: usize,
}

#[derive(Debug)]
struct OpenCall {
    number: usize,
    node: NodeId,
    server: Receiver,
    request: Vec<u8>,
    is_library: bool,
}

impl OpenCalls {
    pub(super) fn on_request(
        &mut self,
        call: ReplyTo,
        (node, server): (NodeId, Receiver),
        request: &[u8],
    ) -> Vec<Content> {
        let contents = server.contents(Payload::Request(request));
        let is_library = contents.iter().all(|content| content.tone == Tone::Library);
        let request = request[..request.len().min(MAX_REQUEST)].to_vec();
        self.count += 1;
        self.open.insert(call, OpenCall { number: self.count, node, server, request, is_library });
        if self.open.len() > MAX_OPEN {
            self.open.retain(|_, call| self.count - call.number < MAX_OPEN / 2);
        }
        contents
    }

    pub(super) fn on_reply(
        &mut self,
        call: ReplyTo,
        reply: Result<&Bytes, &Failure>,
    ) -> Vec<Content> {
        let (server, request, is_library) = match self.open.remove(&call) {
            Some(call) => (call.server, call.request, call.is_library),
            None => (Receiver::named("an earlier call"), Vec::new(), false),
        };
        let content = match reply {
            Ok(reply) => return server.contents(Payload::Reply { request: &request, reply }),
            Err(Failure::Thrown(error)) => Content::refusal(error.as_bytes(), &server.name),
            Err(failure) => {
                Content::words(Tone::Error, format!("call {} fails: {failure}", server.name))
            }
        };
        vec![content.of_library_if(is_library)]
    }
}

impl Recording {
    pub(super) fn on_local_request(&mut self, at: Duration, request: &Request) {
        let Request { reply_to: call, servant, payload } = request;
        let server = match servant {
            Servant::Process(serial) => self.processes.of_serial(call.node, *serial),
            Servant::Function(name) => {
                self.processes.of_server(call.node, &ServerAt::Function(name.clone()))
            }
        };
        let contents = self.calls.on_request(*call, (call.node, server), payload);
        self.add_local(at, *call, contents);
    }

    /// Records the end of a call, unless a frame has told it.
    pub(super) fn on_outcome(
        &mut self,
        at: Duration,
        call: ReplyTo,
        outcome: &Result<Bytes, CallError>,
    ) {
        let open = self.calls.open.get(&call);
        let is_local = open.is_some_and(|open| open.node == call.node);
        let contents = match outcome {
            Ok(reply) if is_local => self.calls.on_reply(call, Ok(reply)),
            Err(CallError::Failed(failure)) if is_local => self.calls.on_reply(call, Err(failure)),
            Ok(_) | Err(CallError::Failed(_)) => return,
            Err(error) => {
                let (call, is_library) = match open {
                    Some(open) => (format!("call {}", open.server.name), open.is_library),
                    None => (
                        "a call".into(),
                        self.processes.of_id(call.caller()).description.is_library(),
                    ),
                };
                vec![
                    Content::words(Tone::Error, format!("{call} fails: {error}"))
                        .of_library_if(is_library),
                ]
            }
        };
        self.add_local(at, call, contents);
    }

    fn add_local(&mut self, at: Duration, call: ReplyTo, contents: Vec<Content>) {
        if self.processes.is_running(call.node, call.birth) {
            for content in contents {
                self.add_sent(at, (call.node, call.node), content);
            }
        }
    }
}
