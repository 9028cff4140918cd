//! The replica of the room on one node.

use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Next, PendingCalls, Protocol, ServerRef, StoreAnswer,
    StoreQuestion,
};
use partisan_proto::types::{HandlerId, read_whole};
use partisan_proto::{Broadcast, Duration, ProcessId, Signal};
use serde::{Deserialize, Serialize};

use super::{handler_name, server_name};
use crate::showcase::applications::kv::{Context, Dot};

/// The maximum length of a line and of a nickname, in bytes.
pub const MAX_TEXT: usize = 1_024;
/// The maximum number of lines of a room. When it is reached, the room is full.
pub const MAX_LINES: usize = 65_536;
/// The maximum number of lines that are buffered until their causal dependencies arrive.
pub const MAX_WAITING: usize = 4_096;
/// The maximum number of members on one node.
pub const MAX_MEMBERS: usize = 1_024;
/// The maximum number of lines in one reply.
const PAGE: usize = 256;
/// The timeout for calls to other nodes.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A line of the chat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The replica where the line was written, and its sequence number there.
    pub dot: Dot,
    /// The causal dependencies: the lines that this replica had shown before.
    pub after: Context,
    /// The nickname of the author.
    pub nick: String,
    /// The text.
    pub text: String,
}

/// The requests to a room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChatCall {
    /// Enter the room. The process, which must be on the same node, gets each line that is shown
    /// from now on, as a [`Line`] in the postcard format. The reply is [`ChatReply::Lines`] with
    /// some of the newest lines.
    Enter(ProcessId),
    /// Write a line with a nickname and a text. The reply is [`ChatReply::Said`].
    Say(String, String),
    /// Read the shown lines, starting with this index. The reply is [`ChatReply::Lines`]; an empty
    /// list is the end.
    Read(usize),
    /// Get the version vector of the shown lines. The reply is [`ChatReply::Shown`].
    Shown,
    /// Anti-entropy: another replica sends its version vector, and requests the lines that it
    /// lacks. The reply is [`ChatReply::Differs`].
    Compare(Context),
    /// Another replica sends lines that this one seems to lack. The reply is [`ChatReply::Done`].
    Take(Vec<Line>),
    /// A query from the broadcast layer. The reply is [`ChatReply::Store`].
    Store(StoreQuestion),
}

/// The replies of a room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChatReply {
    /// The line is shown here and is being broadcast.
    Said(Dot),
    /// The line or the nickname is too long, or the process is not on this node.
    Refused,
    /// The room is full.
    Full,
    /// Lines, in the order in which they are shown.
    Lines(Vec<Line>),
    /// The version vector of the shown lines.
    Shown(Context),
    /// This replica's version vector, and up to one page of the lines that the other one lacks.
    Differs(Context, Vec<Line>),
    /// The request was executed.
    Done,
    /// The response to a query from the broadcast layer.
    Store(StoreAnswer),
}

impl From<StoreQuestion> for ChatCall {
    fn from(question: StoreQuestion) -> Self {
        Self::Store(question)
    }
}

impl TryFrom<ChatReply> for StoreAnswer {
    type Error = ChatReply;

    fn try_from(reply: ChatReply) -> Result<Self, ChatReply> {
        match reply {
            ChatReply::Store(answer) => Ok(answer),
            other => Err(other),
        }
    }
}

/// The replica of the room on one node.
#[derive(Debug, Default)]
pub struct Room {
    /// The shown lines, in their order.
    lines: Vec<Line>,
    indexes: OrderedMap<Dot, usize>,
    shown: Context,
    /// Lines that are buffered until their causal dependencies have been shown.
    waiting: OrderedMap<Dot, Line>,
    members: OrderedSet<ProcessId>,
    /// The monitors of members.
    monitors: OrderedMap<u64, ProcessId>,
    /// The anti-entropy exchanges in progress, each with the caller that waits for the result.
    exchanges: PendingCalls<ChatReply, (ServerRef<Self>, Caller<ChatReply>)>,
}

impl Room {
    fn say(&mut self, cx: &mut ActorContext<'_>, nick: String, text: String) -> ChatReply {
        if nick.len() > MAX_TEXT || text.len() > MAX_TEXT {
            return ChatReply::Refused;
        }
        let Some(dot) = self.shown.next(cx.me()).filter(|_| self.lines.len() < MAX_LINES) else {
            return ChatReply::Full;
        };

        let line = Line { dot, after: self.shown.clone(), nick, text };
        if let (Ok(key), Ok(payload)) = (postcard::to_allocvec(&dot), postcard::to_allocvec(&line))
        {
            let handler = HandlerId::of(&handler_name());
            let key = key.into();
            let payload = payload.into();
            cx.broadcast(Broadcast { handler, key, payload });
        }

        self.show(cx, line);
        ChatReply::Said(dot)
    }

    /// Adds a local process to the room, and replies with the newest page of lines.
    fn enter(&mut self, cx: &mut ActorContext<'_>, member: ProcessId) -> ChatReply {
        if member.node != cx.me().node || self.members.len() >= MAX_MEMBERS {
            return ChatReply::Refused;
        }

        if self.members.insert(member) {
            self.monitors.insert(cx.monitor(member), member);
        }

        let newest = self.lines.len().saturating_sub(PAGE);
        ChatReply::Lines(self.lines[newest..].to_vec())
    }

    fn show(&mut self, cx: &mut ActorContext<'_>, line: Line) {
        // Encoding cannot fail: all parts were decoded from messages.
        if let Ok(payload) = postcard::to_allocvec(&line) {
            let payload = bytes::Bytes::from(payload);
            for member in &self.members {
                cx.send(&(*member).into(), payload.clone());
            }
        }
        self.shown.add(line.dot);
        self.indexes.insert(line.dot, self.lines.len());
        self.lines.push(line);
    }

    /// Whether all causal dependencies of a line are shown, including its author's earlier lines.
    fn is_deliverable(&self, line: &Line) -> bool {
        self.shown.includes(&line.after) && self.shown.next(line.dot.writer) == Some(line.dot)
    }

    /// Buffers a line, and then shows all buffered lines whose dependencies are satisfied.
    fn on_line(&mut self, cx: &mut ActorContext<'_>, line: Line) -> StoreAnswer {
        if self.shown.covers(&line.dot) || self.waiting.contains_key(&line.dot) {
            return StoreAnswer::Stale;
        }
        if self.waiting.len() >= MAX_WAITING && !self.is_deliverable(&line) {
            // Dropping it is safe, because anti-entropy sends it again after its dependencies.
            return StoreAnswer::Failed;
        }
        self.waiting.insert(line.dot, line);
        while let Some((&dot, _)) = self.waiting.iter().find(|(_, line)| self.is_deliverable(line))
        {
            if let Some(line) = self.waiting.remove(&dot) {
                self.show(cx, line);
            }
        }
        StoreAnswer::New
    }

    /// Returns up to one page of the lines that the other replica lacks, in causal order.
    fn missing_from(&self, remote: &Context) -> Vec<Line> {
        let missing = self.lines.iter().filter(|line| !remote.covers(&line.dot));
        missing.take(PAGE).cloned().collect()
    }

    fn on_store_query(
        &mut self,
        cx: &mut ActorContext<'_>,
        caller: Caller<ChatReply>,
        question: StoreQuestion,
    ) -> CallResult<Self> {
        let dot = |key: &[u8]| read_whole::<Dot>(key);

        let answer = match question {
            StoreQuestion::Merge { payload, .. } => match read_whole(&payload) {
                Ok(line) => self.on_line(cx, line),
                Err(_) => StoreAnswer::Invalid,
            },
            StoreQuestion::IsStale { key } => match dot(&key) {
                Ok(dot) if !self.shown.covers(&dot) && !self.waiting.contains_key(&dot) => {
                    StoreAnswer::Missing
                }
                _ => StoreAnswer::Stale,
            },
            StoreQuestion::Fetch { key } => {
                let dot = dot(&key).ok();
                let shown = dot.and_then(|dot| self.indexes.get(&dot)).map(|at| &self.lines[*at]);
                let line = shown.or_else(|| dot.and_then(|dot| self.waiting.get(&dot)));
                match line.map(postcard::to_allocvec) {
                    Some(Ok(payload)) => StoreAnswer::Found(payload),
                    _ => StoreAnswer::Missing,
                }
            }
            StoreQuestion::Exchange { peer } => {
                let replica = ServerRef::named(peer.node, server_name());
                let compare = ChatCall::Compare(self.shown.clone());
                return match self.call_replica(cx, (replica, caller), &compare) {
                    true => CallResult::later(),
                    false => CallResult::reply(ChatReply::Store(StoreAnswer::Failed)),
                };
            }
        };

        CallResult::reply(ChatReply::Store(answer))
    }

    /// Sends a request to another replica. Returns `false` if it cannot be encoded.
    fn call_replica(
        &mut self,
        cx: &mut ActorContext<'_>,
        (with, caller): (ServerRef<Self>, Caller<ChatReply>),
        call: &ChatCall,
    ) -> bool {
        let pending = with.call(cx, call, Some(CALL_TIMEOUT));
        pending.map(|pending| self.exchanges.push(pending, (with, caller))).is_ok()
    }

    /// Handles the reply of another replica, or the failure of the call.
    fn on_reply(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) {
        let Some(((with, caller), answer)) = self.exchanges.take(signal) else {
            return;
        };
        let result = match answer {
            Ok(ChatReply::Differs(remote, lines)) => {
                for line in lines {
                    self.on_line(cx, line);
                }
                // Push the lines that the other replica lacks. Its reply ends the exchange.
                let missing = self.missing_from(&remote);
                if !missing.is_empty()
                    && self.call_replica(cx, (with, caller), &ChatCall::Take(missing))
                {
                    return;
                }
                StoreAnswer::Done
            }
            Ok(ChatReply::Done) => StoreAnswer::Done,
            _ => StoreAnswer::Failed,
        };
        caller.reply(cx, &ChatReply::Store(result));
    }
}

impl Protocol for Room {
    type Call = ChatCall;
    type Reply = ChatReply;
    type Cast = ();
}

impl GenServer for Room {
    type Continue = ();

    fn handle_call(
        &mut self,
        call: ChatCall,
        caller: Caller<ChatReply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply(match call {
            ChatCall::Enter(member) => self.enter(cx, member),
            ChatCall::Say(nick, text) => self.say(cx, nick, text),
            ChatCall::Read(first) => {
                ChatReply::Lines(self.lines.iter().skip(first).take(PAGE).cloned().collect())
            }
            ChatCall::Shown => ChatReply::Shown(self.shown.clone()),
            ChatCall::Compare(remote) => {
                ChatReply::Differs(self.shown.clone(), self.missing_from(&remote))
            }
            ChatCall::Take(lines) => {
                for line in lines {
                    self.on_line(cx, line);
                }
                ChatReply::Done
            }
            ChatCall::Store(question) => return self.on_store_query(cx, caller, question),
        })
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        Next::Wait
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        match info {
            Info::Signal(Signal::Down { number, .. }) => {
                if let Some(member) = self.monitors.remove(&number) {
                    self.members.remove(&member);
                }
            }
            Info::Signal(signal) => self.on_reply(cx, &signal),
            Info::Message { .. } => {}
        }
        Next::Wait
    }
}
