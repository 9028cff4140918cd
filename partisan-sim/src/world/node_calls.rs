//! Calls to servers whose caller is the node itself rather than one of its processes. They carry
//! the requests of an application's simulated users, and queries to a broadcast store that is
//! implemented as a server.

use bytes::Bytes;
use partisan_proto::interface::{ProcessAct, Question, QuestionId, Server, SpawnOptions};
use partisan_proto::processes::behaviour::{
    AnswerError, Protocol, ServerRef, StoreProtocol, StoreQuestion,
};
use partisan_proto::types::{CallError, HandlerId, HandlerName, Serial};
use partisan_proto::{Command, Duration, Event, ProcessName, Signal};

use super::World;

/// The callback that receives the result of a call.
pub(crate) type ReplyCallback = Box<dyn FnOnce(&mut World, Result<Bytes, CallError>)>;

/// Forwards a node's query to the server that stores the broadcasts, and decodes the reply.
type ForwardQuery = fn(&mut World, usize, &ProcessName, (QuestionId, Question, StoreQuestion));

/// The server that stores the messages of a broadcast handler.
#[derive(Clone)]
pub(super) struct StoreServer {
    server: ProcessName,
    ask: ForwardQuery,
}

impl World {
    /// Calls a server from a node. `then` receives the result, unless the node crashes first.
    #[doc(alias = "call")]
    pub fn ask<P: Protocol>(
        &mut self,
        node: usize,
        server: &ServerRef<P>,
        call: &P::Call,
        timeout: Option<Duration>,
        then: impl FnOnce(&mut Self, Result<P::Reply, AnswerError>) + 'static,
    ) {
        let payload = match ServerRef::<P>::write_call(call) {
            Ok(payload) => payload,
            Err(error) => return then(self, Err(AnswerError::Decode(error))),
        };
        let read = |result: Result<Bytes, CallError>| {
            ServerRef::<P>::read_reply(&result?).map_err(AnswerError::Decode)
        };
        let then: ReplyCallback = Box::new(move |world, result| then(world, read(result)));

        let Some((_, processes)) = self.processes_of(node) else { return };
        let (number, is_first_call) = processes.register_call(then);
        // Before its first call, the node registers itself as the calling process.
        if is_first_call {
            let options = SpawnOptions::default();
            self.command(node, Command::Spawn { process: Serial::NODE, options });
        }

        let lane = server.routed_lane();
        let server = Server::Process(server.target().clone());
        let act = ProcessAct::Call { number, server, payload, timeout, lane };
        self.deliver(node, Event::Process { process: Serial::NODE, act: act.into() });
    }

    /// Stores the messages of a broadcast handler in the server with this name on each node.
    pub fn keep_broadcasts<P: StoreProtocol>(&mut self, handler: &HandlerName, name: ProcessName) {
        let store_server = StoreServer { server: name, ask: forward_query::<P> };
        self.store_servers.insert(HandlerId::of(handler), store_server);
    }

    /// Forwards a query to the server that stores its handler's broadcasts. Returns `false` if
    /// there is no such server.
    pub(super) fn query_store_server(
        &mut self,
        node: usize,
        id: QuestionId,
        question: &Question,
    ) -> bool {
        let Some((handler, asked)) = StoreQuestion::of(question) else {
            return false;
        };
        let Some(StoreServer { server, ask }) = self.store_servers.get(&handler).cloned() else {
            return false;
        };
        ask(self, node, &server, (id, question.clone(), asked));
        true
    }

    /// Handles a signal addressed to the node itself. A call result is queued, so that its callback
    /// runs after the current event.
    pub(super) fn on_node_signal(&mut self, node: usize, signal: Signal) {
        if let Signal::Answer { number, result } = signal
            && let Some(processes) = &mut self.hosts[node].env.processes
            && let Some(then) = processes.take_callback(number)
        {
            self.completed_calls.push_back((then, result));
        }
    }

    /// Runs the callbacks of all completed calls.
    pub(super) fn run_reply_callbacks(&mut self) {
        while let Some((then, result)) = self.completed_calls.pop_front() {
            then(self, result);
        }
    }
}

fn forward_query<P: StoreProtocol>(
    world: &mut World,
    node: usize,
    server: &ProcessName,
    (id, question, asked): (QuestionId, Question, StoreQuestion),
) {
    let server = ServerRef::<P>::named(world.hosts[node].env.name.id(), server.clone());
    world.ask(node, &server, &asked.into(), None, move |world, reply| {
        // Without a usable reply, the node's query simply times out.
        if let Some(Ok(answer)) = reply.ok().map(TryInto::try_into)
            && let Some(response) = answer.response(&question)
        {
            world.deliver(node, Event::Answered { id, response });
        }
    });
}
