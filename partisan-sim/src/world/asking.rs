//! Requests that a node itself sends to servers, not one of its processes. The simulated users of
//! an application send them, and so do the questions about broadcasts that a server stores.

use bytes::Bytes;
use partisan_proto::interface::{Server, SpawnOptions};
use partisan_proto::processes::behaviour::{
    AnswerError, Protocol, ServerRef, StoreProtocol, StoreQuestion,
};
use partisan_proto::types::CallError;
use partisan_proto::{
    Command, Duration, Event, HandlerId, HandlerName, ProcessAct, ProcessName, Question,
    QuestionId, Serial, Signal,
};

use super::World;

/// What to do with an answer.
pub(crate) type Then = Box<dyn FnOnce(&mut World, Result<Bytes, CallError>)>;

/// Sends a node's question to the server process that stores the messages, and decodes the answer.
type Keep = fn(&mut World, usize, &ProcessName, (QuestionId, Question, StoreQuestion));

/// The server that stores the messages of a broadcast handler.
#[derive(Clone)]
pub(super) struct Keeper {
    server: ProcessName,
    ask: Keep,
}

impl World {
    /// Sends a request from a node to a server. `then` is called with the result, unless the node
    /// dies first.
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
        let then: Then = Box::new(move |world, result| then(world, read(result)));
        let Some((_, processes)) = self.processes_of(node) else { return };
        let (number, first) = processes.expect_answer(then);
        if first {
            let options = SpawnOptions::default();
            self.command(node, Command::Spawn { process: Serial::NODE, options });
        }
        let (server, lane) = (Server::Process(server.target().clone()), server.lane());
        let act = ProcessAct::Call { number, server, payload, timeout, lane };
        self.deliver(node, Event::Process { process: Serial::NODE, act: act.into() });
    }

    /// Stores the messages of a broadcast handler in the server with this name on each node.
    pub fn keep_broadcasts<P: StoreProtocol>(&mut self, handler: &HandlerName, name: ProcessName) {
        let keeper = Keeper { server: name, ask: ask_keeper::<P> };
        self.keepers.insert(HandlerId::of(handler), keeper);
    }

    /// Passes a question on to the server that stores the messages of its handler. Returns `false`
    /// if no server does.
    pub(super) fn ask_server(&mut self, node: usize, id: QuestionId, question: &Question) -> bool {
        let Some((handler, asked)) = StoreQuestion::of(question) else {
            return false;
        };
        let Some(Keeper { server, ask }) = self.keepers.get(&handler).cloned() else {
            return false;
        };
        ask(self, node, &server, (id, question.clone(), asked));
        true
    }

    /// A signal arrived for the node itself. An answer is queued until the current event is
    /// handled.
    pub(super) fn on_node_signal(&mut self, node: usize, signal: Signal) {
        if let Signal::Answer { number, result } = signal
            && let Some(processes) = &mut self.hosts[node].rest.processes
            && let Some(then) = processes.take_expected(number)
        {
            self.answers.push_back((then, result));
        }
    }

    /// Handles the answers that arrived.
    pub(super) fn handle_answers(&mut self) {
        while let Some((then, result)) = self.answers.pop_front() {
            then(self, result);
        }
    }
}

fn ask_keeper<P: StoreProtocol>(
    world: &mut World,
    node: usize,
    server: &ProcessName,
    (id, question, asked): (QuestionId, Question, StoreQuestion),
) {
    let server = ServerRef::<P>::named(world.hosts[node].rest.name.id(), server.clone());
    world.ask(node, &server, &asked.into(), None, move |world, reply| {
        // If there is no answer, the node continues when the question times out.
        if let Some(Ok(answer)) = reply.ok().map(TryInto::try_into)
            && let Some(response) = answer.response(&question)
        {
            world.deliver(node, Event::Answered { id, response });
        }
    });
}
