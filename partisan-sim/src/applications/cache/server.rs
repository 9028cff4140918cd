//! The cache of one node, and the limiter of the cluster.

use std::sync::{Arc, Mutex, PoisonError};

use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    AnswerError, AsyncContext, AsyncServer, CallResult, Caller, GenServer, Never, Next, Protocol,
    ServerProcess, ServerRef,
};
use partisan_proto::processes::groups::{GroupCall, GroupReply, GroupServer};
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::{Broadcast, Duration, ExitReason, HandlerId, Instant, ProcessId, ProcessName};
use serde::{Deserialize, Serialize};

use super::{handler_name, server_name};
use crate::applications::process_name;

/// How long a cache keeps a value without asking the database again.
pub const MAX_AGE: Duration = Duration::from_secs(30);
/// How often all caches together may ask the database in a second.
pub const LIMIT: u32 = 100;
/// How long the database takes to answer.
const READING: Duration = Duration::from_millis(20);
/// How long the answer of another server may take.
const PATIENCE: Duration = Duration::from_secs(1);

/// A database that all nodes can reach.
#[derive(Clone, Debug, Default)]
pub struct Database(Arc<Mutex<OrderedMap<String, String>>>);

impl Database {
    fn read(&self, key: &str) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(key).cloned()
    }

    fn write(&self, key: String, value: String) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(key, value);
    }
}

/// A request to a cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheCall {
    /// Read a value.
    Get(String),
    /// Write a value to the database.
    Put(String, String),
    /// Find the caches of all nodes.
    Caches,
}

/// The reply of a cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheReply {
    /// The value, if there is one.
    Value(Option<String>),
    /// The value is in the database.
    Stored,
    /// The database must not be asked now. Try again later.
    Busy,
    /// The processes of all caches.
    Caches(Vec<ProcessId>),
}

/// What caches tell each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheCast {
    /// The value of this key has changed.
    Forget(String),
}

/// The cache of one node.
#[derive(Debug)]
pub struct Cache {
    database: Database,
    /// The values, and when they were read.
    values: OrderedMap<String, (Option<String>, Instant)>,
}

impl Cache {
    /// Creates an empty cache.
    #[must_use]
    pub const fn new(database: Database) -> Self {
        Self { database, values: OrderedMap::new() }
    }

    async fn get(&mut self, key: String, cx: &AsyncContext) -> CacheReply {
        if let Some((value, read)) = self.values.get(&key)
            && cx.now().since(*read) < MAX_AGE
        {
            return CacheReply::Value(value.clone());
        }
        if !may_read(cx).await {
            return CacheReply::Busy;
        }
        let read = cx.now();
        let value = self.database.read(&key);
        cx.sleep(READING).await;
        // If the value has changed meanwhile, the broadcast about it waits for this handler.
        self.values.insert(key, (value.clone(), read));
        CacheReply::Value(value)
    }

    fn put(&mut self, key: String, value: String, cx: &AsyncContext) -> CacheReply {
        self.database.write(key.clone(), value);
        self.values.remove(&key);
        if let Ok(payload) = ServerRef::<Self>::write_cast(&CacheCast::Forget(key)) {
            let handler = HandlerId::of(&handler_name());
            let key = Vec::new().into();
            cx.act(move |cx| cx.broadcast(Broadcast { handler, key, payload }));
        }
        CacheReply::Stored
    }
}

/// Asks the limiter of the cluster. One that cannot be reached stops nobody.
async fn may_read(cx: &AsyncContext) -> bool {
    match limiter(cx).await {
        Ok(limiter) => cx.call(&limiter, &(), Some(PATIENCE)).await.unwrap_or(true),
        Err(_) => true,
    }
}

/// Finds the limiter of the cluster. Starts one if there is none.
async fn limiter(cx: &AsyncContext) -> Result<ServerRef<Limiter>, AnswerError> {
    let groups = GroupServer::on(cx.me().node);
    let name: ProcessName = process_name("cache-limiter");
    let holder = cx.call(&groups, &GroupCall::Whereis(name.clone()), Some(PATIENCE)).await?;
    if let GroupReply::Taken(process) = holder {
        return Ok(process.into());
    }
    let process = cx.with(|cx| cx.spawn(Box::new(ServerProcess::new(Limiter::default())))).await;
    let register = GroupCall::Register(name, process);
    match cx.call(&groups, &register, Some(PATIENCE)).await? {
        GroupReply::Taken(first) => {
            cx.act(move |cx| cx.exit(process, ExitReason::Shutdown));
            Ok(first.into())
        }
        _ => Ok(process.into()),
    }
}

impl Protocol for Cache {
    type Call = CacheCall;
    type Reply = CacheReply;
    type Cast = CacheCast;
}

impl AsyncServer for Cache {
    async fn started(&mut self, cx: &AsyncContext) {
        cx.act(|cx| cx.subscribe(HandlerId::of(&handler_name())));
        let join = GroupCall::Join(server_name(), cx.me());
        // This fails only if the node has no group server; then nobody finds this cache.
        _ = cx.call(&GroupServer::on(cx.me().node), &join, None).await;
    }

    async fn handle_call(&mut self, call: CacheCall, cx: &AsyncContext) -> CacheReply {
        match call {
            CacheCall::Get(key) => self.get(key, cx).await,
            CacheCall::Put(key, value) => self.put(key, value, cx),
            CacheCall::Caches => {
                let call = GroupCall::Processes(server_name());
                match cx.call(&GroupServer::on(cx.me().node), &call, Some(PATIENCE)).await {
                    Ok(GroupReply::Processes(caches)) => CacheReply::Caches(caches),
                    _ => CacheReply::Busy,
                }
            }
        }
    }

    async fn handle_cast(&mut self, CacheCast::Forget(key): CacheCast, _: &AsyncContext) {
        self.values.remove(&key);
    }
}

/// Allows at most [`LIMIT`] readings a second.
#[derive(Debug, Default)]
pub struct Limiter {
    second: u64,
    allowed: u32,
}

impl Protocol for Limiter {
    type Call = ();
    type Reply = bool;
    type Cast = Never;
}

impl GenServer for Limiter {
    type Continue = ();

    fn handle_call(
        &mut self,
        (): (),
        _: Caller<bool>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        let second = cx.now().as_nanos() / 1_000_000_000;
        if second != self.second {
            (self.second, self.allowed) = (second, 0);
        }
        self.allowed += 1;
        CallResult::reply(self.allowed <= LIMIT)
    }

    fn handle_cast(&mut self, never: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match never {}
    }
}
