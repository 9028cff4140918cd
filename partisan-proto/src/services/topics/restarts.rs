//! Whether a node that has said goodbye ran in between, before its present run.
//!
//! Such a run may have been cut off, and may have published. A node with stored state knows the run
//! before its present one. If that is the run of the goodbye, nothing was lost. Any other answer is a
//! gap, and so is none: a node before 0.1.3 has no answer.
//!
//! A server asks a connected node by a built-in function, since that node may not use topics yet. Calls
//! are not relayed, so it asks the server of any other node by a message.

use alloc::collections::BTreeMap;

use bytes::Bytes;

use super::TopicServer;
use super::directory::{Directory, may_pass};
use super::news::ServerNews;
use crate::interface::{Server, Signal};
use crate::processes::ActorContext;
use crate::types::{Duration, Incarnation, Instant, NodeId, ProcessName, read_flat};

/// The built-in function that returns the incarnation in the state with which a node has started, or
/// [`Incarnation::NONE`]. Its argument is `()`.
pub(crate) const PREVIOUS_RUN: &str = "partisan.previous_run";

/// How long a server waits for the answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// The time between two relayed questions.
const PAUSE: Duration = Duration::from_millis(500);

/// The questions of this server, and its answer to those of the others.
#[derive(Debug, Default)]
pub(super) struct Restarts {
    questions: BTreeMap<NodeId, Question>,
    /// The previous run of this node, once another server has asked for it.
    previous: Option<Incarnation>,
    own_call: Option<u64>,
}

#[derive(Debug)]
struct Question {
    /// The run that has said goodbye.
    run: Incarnation,
    until: Instant,
    relay_at: Instant,
    call: Option<u64>,
}

impl Restarts {
    pub(super) fn has_questions(&self) -> bool {
        !self.questions.is_empty()
    }

    /// A node is back after this run has said goodbye. Returns whether there is a gap: the question
    /// about an earlier restart is still open.
    pub(super) fn doubt(&mut self, now: Instant, node: NodeId, run: Incarnation) -> bool {
        let question = Question { run, until: now + PATIENCE, relay_at: now, call: None };
        self.questions.insert(node, question).is_some()
    }

    /// Sends the questions that are due. Returns whether there is a gap: a node has not answered in time.
    pub(super) fn ask(&mut self, cx: &mut ActorContext<'_>, directory: &Directory) -> bool {
        let before = self.questions.len();
        self.questions.retain(|_, question| cx.now() < question.until);
        for (node, question) in &mut self.questions {
            if directory.is_connected(*node) {
                question.call.get_or_insert_with(|| call(cx, *node));
            } else if question.relay_at <= cx.now() {
                question.relay_at = cx.now() + PAUSE;
                cx.relay(TopicServer::on(*node).target(), ServerNews::AskPreviousRun.write());
            }
        }
        self.questions.len() < before
    }

    /// Answers another server. The first question gets no answer, since this server must ask its node.
    pub(super) fn on_question(&mut self, cx: &mut ActorContext<'_>, from: NodeId) {
        let me = cx.me().node;
        match self.previous.map(ServerNews::PreviousRun) {
            Some(answer) => cx.relay(TopicServer::on(from).target(), answer.write()),
            None => _ = self.own_call.get_or_insert_with(|| call(cx, me)),
        }
    }

    /// A node has named its previous run, or cannot. Returns whether there is a gap.
    pub(super) fn on_previous(&mut self, node: NodeId, previous: Option<Incarnation>) -> bool {
        self.questions.remove(&node).is_some_and(|question| Some(question.run) != previous)
    }

    /// Takes the answer to any call. Returns whether there is a gap.
    pub(super) fn on_answer(&mut self, signal: &Signal) -> bool {
        let Signal::Answer { number, result } = signal else { return false };
        let previous = result.as_ref().ok().and_then(|answer| read_flat(answer).ok());
        if self.own_call.take_if(|own| own == number).is_some() {
            self.previous = previous;
        }
        let asked = self.questions.iter_mut().find(|(_, it)| it.call == Some(*number));
        let Some((&node, question)) = asked else { return false };
        question.call = None;
        !result.as_ref().is_err_and(may_pass) && self.on_previous(node, previous)
    }
}

fn call(cx: &mut ActorContext<'_>, node: NodeId) -> u64 {
    let name = ProcessName::new(PREVIOUS_RUN).expect("the constant name is valid");
    cx.call(Server::Function(node, name), Bytes::new(), Some(PATIENCE))
}
