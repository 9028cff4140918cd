//! The cache of one node, and the cluster-wide rate limiter.

use std::sync::{Arc, Mutex, PoisonError};

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    AnswerError, AsyncContext, AsyncServer, CallResult, Caller, GenServer, Never, Next, Protocol,
    ServerProcess, ServerRef,
};
use partisan_proto::processes::groups::{GroupCall, GroupReply, GroupServer};
use partisan_proto::types::HandlerId;
use partisan_proto::{Broadcast, Duration, ExitReason, Instant, ProcessId, ProcessName};
use serde::{Deserialize, Serialize};

use super::{handler_name, server_name};
use crate::showcase::applications::process_name;

/// How long a cached value is used before it is read from the database again.
pub const MAX_AGE: Duration = Duration::from_secs(30);
/// The maximum number of database reads per second, for all caches together.
pub const LIMIT: u32 = 100;
/// The latency of a database read.
const READ_LATENCY: Duration = Duration::from_millis(20);
/// The timeout for calls to other servers.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// The rate limit is exceeded. Try again later.
    Busy,
    /// The processes of all caches.
    Caches(Vec<ProcessId>),
}

/// The messages between caches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheCast {
    /// Invalidates a key whose value has changed.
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
        if !acquire_permit(cx).await {
            return CacheReply::Busy;
        }
        let read = cx.now();
        let value = self.database.read(&key);
        cx.sleep(READ_LATENCY).await;
        // A concurrent write is safe: its invalidation is queued until this handler returns.
        self.values.insert(key, (value.clone(), read));
        CacheReply::Value(value)
    }

    /// Writes to the database, and invalidates the key here and, by broadcast, on other nodes.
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

/// Requests a permit from the rate limiter. Fails open if the limiter is unreachable.
async fn acquire_permit(cx: &AsyncContext) -> bool {
    match limiter(cx).await {
        Ok(limiter) => cx.call(&limiter, &(), Some(CALL_TIMEOUT)).await.unwrap_or(true),
        Err(_) => true,
    }
}

/// Finds the limiter of the cluster. Starts one if there is none.
async fn limiter(cx: &AsyncContext) -> Result<ServerRef<Limiter>, AnswerError> {
    let groups = GroupServer::on(cx.me().node);
    let name: ProcessName = process_name("cache-limiter");
    let holder = cx.call(&groups, &GroupCall::Whereis(name.clone()), Some(CALL_TIMEOUT)).await?;
    if let GroupReply::Taken(process) = holder {
        return Ok(process.into());
    }
    let process = cx.with(|cx| cx.spawn(Box::new(ServerProcess::new(Limiter::default())))).await;
    let register = GroupCall::Register(name, process);
    match cx.call(&groups, &register, Some(CALL_TIMEOUT)).await? {
        // Another cache registered its limiter first, so stop this one and use that.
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
        // This fails only if the node has no group server. The cache then cannot be discovered.
        _ = cx.call(&GroupServer::on(cx.me().node), &join, None).await;
    }

    async fn handle_call(&mut self, call: CacheCall, cx: &AsyncContext) -> CacheReply {
        match call {
            CacheCall::Get(key) => self.get(key, cx).await,
            CacheCall::Put(key, value) => self.put(key, value, cx),
            CacheCall::Caches => {
                let call = GroupCall::Processes(server_name());
                match cx.call(&GroupServer::on(cx.me().node), &call, Some(CALL_TIMEOUT)).await {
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

/// A rate limiter that allows at most [`LIMIT`] reads per second.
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
            self.second = second;
            self.allowed = 0;
        }
        self.allowed += 1;
        CallResult::reply(self.allowed <= LIMIT)
    }

    fn handle_cast(&mut self, never: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match never {}
    }
}
