//! Matches each reply with its request, because the request determines how to decode the reply.

use std::time::Duration;

use bytes::Bytes;
use partisan_proto::NodeId;
use partisan_proto::interface::{Request, Servant};
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::description::Payload;
use partisan_proto::types::{CallError, Failure, ReplyTo};
use partisan_proto::wire::ServerAt;

use super::processes::Receiver;
use super::{Content, Recording};
use crate::picture::sequence::Category;

/// The maximum number of pending calls to track. Beyond that, the older half is evicted.
const MAX_PENDING: usize = 1 << 14;
/// The maximum number of bytes that are stored of each request.
const MAX_REQUEST_BYTES: usize = 512;

/// The calls that have no reply yet. A reply may still arrive after its call has timed out.
#[derive(Debug, Default)]
pub(super) struct PendingCalls {
    open: OrderedMap<ReplyTo, PendingCall>,
    count: usize,
}

#[derive(Debug)]
struct PendingCall {
    number: usize,
    node: NodeId,
    server: Receiver,
    request: Vec<u8>,
    is_library: bool,
}

impl PendingCalls {
    /// Describes a request, and remembers it so that its reply can be described too.
    pub(super) fn on_request(
        &mut self,
        call: ReplyTo,
        (node, server): (NodeId, Receiver),
        request: &[u8],
    ) -> Vec<Content> {
        let contents = server.contents(Payload::Request(request));
        let is_library = contents.iter().all(|content| content.category == Category::Library);
        let request = request[..request.len().min(MAX_REQUEST_BYTES)].to_vec();

        self.count += 1;
        self.open
            .insert(call, PendingCall { number: self.count, node, server, request, is_library });

        // Some calls never get a reply, so forget the older ones.
        if self.open.len() > MAX_PENDING {
            self.open.retain(|_, call| self.count - call.number < MAX_PENDING / 2);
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
            Err(failure) => Content::from_label(
                Category::Error,
                format!("call {} fails: {failure}", server.name),
            ),
        };
        vec![content.mark_library_if(is_library)]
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

    /// Records the outcome of a call, unless it was already recorded from a reply frame.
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
            // A remote server's reply was already recorded from its frame.
            Ok(_) | Err(CallError::Failed(_)) => return,
            Err(error) => {
                let (subject, is_library) = match open {
                    Some(open) => (format!("call {}", open.server.name), open.is_library),
                    None => {
                        let caller = self.processes.of_id(call.caller());
                        ("a call".into(), caller.description.is_library())
                    }
                };
                let text = format!("{subject} fails: {error}");
                vec![Content::from_label(Category::Error, text).mark_library_if(is_library)]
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
