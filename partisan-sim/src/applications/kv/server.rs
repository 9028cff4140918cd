//! The store's server on one node. It owns a replica, broadcasts writes, and runs anti-entropy.

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Next, PendingCalls, Protocol, ServerRef, StoreAnswer,
    StoreQuestion,
};
use partisan_proto::types::{HandlerId, Instance, read_whole};
use partisan_proto::{Broadcast, Duration, ProcessId, Signal};
use serde::{Deserialize, Serialize};

use super::object::{Context, Dot, Object};
use super::replica::{Key, Limits, Refusal, Replica, Step};
use super::{handler_name, server_name};

/// How long a write waits for acknowledgments from other replicas.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for one step of an anti-entropy exchange.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of steps in one exchange, which is far more than needed.
const MAX_STEPS: u32 = 32;
/// The maximum number of writes that wait for acknowledgments.
const MAX_WAITING: usize = 1_024;
/// The maximum number of objects in one reply to [`KvCall::Contents`].
const PAGE: usize = 256;

/// The requests to the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvCall {
    /// Read a key. The reply is [`KvReply::Found`].
    Get(Key),
    /// Write a key. The reply is [`KvReply::Stored`] or [`KvReply::Refused`].
    Put {
        /// The key.
        key: Key,
        /// The context that the writer got with [`KvReply::Found`]. The write replaces the values
        /// in it.
        known: Context,
        /// The value; `None` deletes the key.
        value: Option<Vec<u8>>,
        /// The number of replicas that must confirm the write before the reply, this one included.
        copies: u8,
    },
    /// Get some objects, starting with this index. The reply is [`KvReply::Contents`].
    Contents(usize),
    /// Get the root of the Merkle tree. The reply is [`KvReply::Root`].
    Root,
    /// Another replica sends a step of an anti-entropy exchange. The reply is [`KvReply::Step`].
    Step(Step),
    /// A query from the broadcast layer. The reply is [`KvReply::Store`].
    Store(StoreQuestion),
}

/// The replies of the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvReply {
    /// The object of the key. [`Object::values`] has its values, none if it was deleted or never
    /// written. A write that replaces them must include [`Object::context`].
    Found(Object),
    /// The write was executed.
    Stored {
        /// The identity of the write.
        dot: Dot,
        /// The replicas that are known to have it. The first one sends this reply.
        holders: Vec<ProcessId>,
    },
    /// The write was rejected, or too few replicas acknowledged it.
    Refused(Refusal),
    /// Some objects; an empty list is the end.
    Contents(Vec<(Key, Object)>),
    /// The root of the Merkle tree. It is equal for replicas with equal contents.
    Root(u64),
    /// The next step of the anti-entropy exchange.
    Step(Step),
    /// The response to a query from the broadcast layer.
    Store(StoreAnswer),
}

/// The messages to the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvCast {
    /// A replica acknowledges a write.
    Held {
        /// The key.
        key: Key,
        /// The write.
        dot: Dot,
        /// The replica that has it.
        holder: ProcessId,
    },
    /// The timeout of a write that waits for acknowledgments.
    GiveUp {
        /// The key.
        key: Key,
        /// The write.
        dot: Dot,
    },
}

impl From<StoreQuestion> for KvCall {
    fn from(question: StoreQuestion) -> Self {
        Self::Store(question)
    }
}

impl TryFrom<KvReply> for StoreAnswer {
    type Error = KvReply;

    fn try_from(reply: KvReply) -> Result<Self, KvReply> {
        match reply {
            KvReply::Store(answer) => Ok(answer),
            other => Err(other),
        }
    }
}

/// The key of the broadcast of a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The key that was written to.
    pub key: Key,
    /// The identity of the write.
    pub dot: Dot,
}

/// The payload of the broadcast of a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The state of the key in the writer's replica.
    pub object: Object,
    /// The process to which every replica must acknowledge the write, if the writer waits for that.
    pub confirm: Option<ProcessId>,
}

/// A write that waits for acknowledgments from other replicas.
#[derive(Debug)]
struct PendingWrite {
    caller: Caller<KvReply>,
    copies: usize,
    holders: Vec<ProcessId>,
}

/// The store's server on one node.
#[derive(Debug, Default)]
pub struct Kv {
    replica: Replica,
    waiting: OrderedMap<(Key, Dot), PendingWrite>,
    /// The anti-entropy exchanges in progress: the caller that waits for the result, the other
    /// replica, and the number of steps so far.
    exchanges: PendingCalls<KvReply, (Caller<KvReply>, ServerRef<Self>, u32)>,
}

impl Kv {
    /// Creates an empty store. It gets its data from the other replicas by anti-entropy.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self { replica: Replica::new(limits), ..Self::default() }
    }

    fn put(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: Caller<KvReply>,
        (key, known, value, copies): (Key, Context, Option<Vec<u8>>, u8),
    ) -> CallResult<Self> {
        let copies = usize::from(copies);
        if copies > 1 && self.waiting.len() >= MAX_WAITING {
            return CallResult::reply(KvReply::Refused(Refusal::Busy(MAX_WAITING)));
        }

        let dot = match self.replica.write(cx.me(), &key, &known, value) {
            Ok(dot) => dot,
            Err(refusal) => return CallResult::reply(KvReply::Refused(refusal)),
        };

        // Replicate the write. It asks for confirmations only if the caller waits for copies.
        let confirm = (copies > 1).then(|| cx.me());
        let object = self.replica.get(&key).cloned().unwrap_or_default();
        let update = Update { object, confirm };
        let subject = Subject { key: key.clone(), dot };
        if let (Ok(name), Ok(payload)) =
            (postcard::to_allocvec(&subject), postcard::to_allocvec(&update))
        {
            let handler = HandlerId::of(&handler_name());
            let key = name.into();
            cx.broadcast(Broadcast { handler, key, payload: payload.into() });
        }

        let holders = vec![cx.me()];
        if copies <= 1 {
            return CallResult::reply(KvReply::Stored { dot, holders });
        }

        // Reply when enough replicas have confirmed the write, or at the timeout.
        let me = ServerRef::<Self>::new(cx.me());
        // If the timer cannot be set, the caller's own timeout still applies.
        _ = me.cast_after(cx, REPLICATION_TIMEOUT, &KvCast::GiveUp { key: key.clone(), dot });
        self.waiting.insert((key, dot), PendingWrite { caller: from, copies, holders });
        CallResult::later()
    }

    fn on_store_query(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: Caller<KvReply>,
        question: StoreQuestion,
    ) -> CallResult<Self> {
        // Returns the key's object if this replica already has the subject's write.
        let object_with_write = |kv: &Self, subject: &Subject| {
            kv.replica
                .get(&subject.key)
                .filter(|object| object.context().covers(&subject.dot))
                .cloned()
        };

        let answer = match question {
            StoreQuestion::Merge { key, payload } => self.merge(cx, &key, &payload),
            StoreQuestion::IsStale { key } => match read_whole(&key) {
                Ok(subject) if object_with_write(self, &subject).is_none() => StoreAnswer::Missing,
                _ => StoreAnswer::Stale,
            },
            StoreQuestion::Fetch { key } => {
                let subject: Option<Subject> = read_whole(&key).ok();
                let object = subject.and_then(|subject| object_with_write(self, &subject));
                let update = object.map(|object| Update { object, confirm: None });
                match update.map(|update| postcard::to_allocvec(&update)) {
                    Some(Ok(payload)) => StoreAnswer::Found(payload),
                    _ => StoreAnswer::Missing,
                }
            }
            StoreQuestion::Exchange { peer } => return self.start_exchange(cx, from, peer),
        };
        CallResult::reply(KvReply::Store(answer))
    }

    /// Handles the broadcast of another replica's write.
    fn merge(&mut self, cx: &mut ActorContext<'_>, name: &[u8], payload: &[u8]) -> StoreAnswer {
        let subject: Result<Subject, _> = read_whole(name);
        let update: Result<Update, _> = read_whole(payload);
        let (Ok(Subject { key, dot }), Ok(Update { object, confirm })) = (subject, update) else {
            return StoreAnswer::Invalid;
        };
        let changed = self.replica.merge(&key, object);
        if let Some(writer) = confirm {
            let held = KvCast::Held { key, dot, holder: cx.me() };
            // If the acknowledgment is lost, the writer times out.
            _ = ServerRef::<Self>::new(writer).cast(cx, &held);
        }
        if changed { StoreAnswer::New } else { StoreAnswer::Stale }
    }

    /// Starts an anti-entropy exchange with the replica on another node.
    fn start_exchange(
        &mut self,
        cx: &mut ActorContext<'_>,
        caller: Caller<KvReply>,
        peer: Instance,
    ) -> CallResult<Self> {
        let remote_replica = ServerRef::named(peer.node, server_name());
        let step = self.replica.begin();
        match self.send_step(cx, (caller, remote_replica, 0), step) {
            Some(answer) => CallResult::reply(answer),
            None => CallResult::later(),
        }
    }

    /// Sends a step to another replica. Returns the result instead if the exchange has failed, or
    /// if it is complete because the step is empty.
    fn send_step(
        &mut self,
        cx: &mut ActorContext<'_>,
        (caller, remote_replica, steps): (Caller<KvReply>, ServerRef<Self>, u32),
        step: Step,
    ) -> Option<KvReply> {
        if step.is_empty() {
            return Some(KvReply::Store(StoreAnswer::Done));
        }
        match remote_replica.call(cx, &KvCall::Step(step), Some(STEP_TIMEOUT)) {
            Ok(pending) if steps < MAX_STEPS => {
                self.exchanges.push(pending, (caller, remote_replica, steps + 1));
                None
            }
            _ => Some(KvReply::Store(StoreAnswer::Failed)),
        }
    }

    /// Handles the reply of another replica, or the failure of the call.
    fn on_reply(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) {
        let Some(((caller, remote_replica, steps), answer)) = self.exchanges.take(signal) else {
            return;
        };
        let answer = match answer {
            Ok(KvReply::Step(theirs)) => {
                let step = self.replica.step(theirs);
                self.send_step(cx, (caller, remote_replica, steps), step)
            }
            _ => Some(KvReply::Store(StoreAnswer::Failed)),
        };
        if let Some(answer) = answer {
            caller.reply(cx, &answer);
        }
    }
}

impl Protocol for Kv {
    type Call = KvCall;
    type Reply = KvReply;
    type Cast = KvCast;
}

impl GenServer for Kv {
    type Continue = ();

    fn handle_call(
        &mut self,
        call: KvCall,
        from: Caller<KvReply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply(match call {
            KvCall::Get(key) => KvReply::Found(self.replica.get(&key).cloned().unwrap_or_default()),
            KvCall::Put { key, known, value, copies } => {
                return self.put(cx, from, (key, known, value, copies));
            }
            KvCall::Contents(first) => {
                let page = self.replica.iter().skip(first).take(PAGE);
                KvReply::Contents(page.map(|(key, object)| (key.clone(), object.clone())).collect())
            }
            KvCall::Root => KvReply::Root(self.replica.root()),
            KvCall::Step(step) => KvReply::Step(self.replica.step(step)),
            KvCall::Store(question) => return self.on_store_query(cx, from, question),
        })
    }

    fn handle_cast(&mut self, cast: KvCast, cx: &mut ActorContext<'_>) -> Next<Self> {
        match cast {
            KvCast::Held { key, dot, holder } => {
                let write = (key, dot);
                if let Some(waiting) = self.waiting.get_mut(&write)
                    && !waiting.holders.contains(&holder)
                {
                    waiting.holders.push(holder);
                    if waiting.holders.len() >= waiting.copies
                        && let Some(PendingWrite { caller, holders, .. }) =
                            self.waiting.remove(&write)
                    {
                        caller.reply(cx, &KvReply::Stored { dot, holders });
                    }
                }
            }
            KvCast::GiveUp { key, dot } => {
                if let Some(PendingWrite { caller, holders, .. }) = self.waiting.remove(&(key, dot))
                {
                    caller.reply(cx, &KvReply::Refused(Refusal::TooFewCopies { holders }));
                }
            }
        }
        Next::Wait
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        if let Info::Signal(signal) = info {
            self.on_reply(cx, &signal);
        }
        Next::Wait
    }
}
