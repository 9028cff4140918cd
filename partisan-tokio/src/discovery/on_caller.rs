//! Keeps the lookups of an application's provider on the runtime that registered it.
//!
//! The task of discovery runs on the node's runtime, which a provider that blocks its thread would
//! stall. The node's runtime does a lookup only if the caller's has ended or is not running.

use std::any::TypeId;
use std::sync::Arc;
use std::time::Duration;

use partisan_proto::Contact;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{ContactFile, Discover, Discovering, DiscoveryError, Dns, Found};
use crate::io::NodeRuntime;

/// How long the caller's runtime may take to begin a lookup. A current-thread runtime begins none
/// outside of `block_on`.
const START_TIMEOUT: Duration = Duration::from_secs(1);

/// A provider of the application, with the runtime that registered it.
struct OnCaller {
    name: String,
    provider: Arc<Mutex<Box<dyn Discover>>>,
    caller: Handle,
    /// A task holds a clone while it waits in the caller's run queue.
    queued: Arc<()>,
}

/// Boxes a provider. If it is the application's own, its lookups stay on the caller's runtime.
pub(crate) fn place<P: Discover + 'static>(provider: P, node: &NodeRuntime) -> Box<dyn Discover> {
    let built_in = [TypeId::of::<Dns>(), TypeId::of::<ContactFile>(), TypeId::of::<Vec<Contact>>()];
    let provider: Box<dyn Discover> = Box::new(provider);
    match node.of_caller() {
        Some(caller) if !built_in.contains(&TypeId::of::<P>()) => Box::new(OnCaller {
            name: provider.name(),
            provider: Arc::new(Mutex::new(provider)),
            caller,
            queued: Arc::default(),
        }),
        _ => provider,
    }
}

impl OnCaller {
    /// Returns `None` if the caller's runtime does not begin the lookup, or ends during it.
    async fn look_up_on_caller(&self) -> Option<Result<Found, DiscoveryError>> {
        // The task of an earlier lookup is still queued, and more would pile up behind it.
        if Arc::strong_count(&self.queued) > 1 {
            return None;
        }
        // A lookup that has timed out may still block the caller's runtime.
        drop(self.provider.lock().await);

        let provider = Arc::clone(&self.provider);
        let queued = Arc::clone(&self.queued);
        let (begin, begun) = oneshot::channel();
        let lookup = async move {
            drop(queued);
            begin.send(()).ok()?;
            Some(provider.lock().await.discover().await)
        };
        // Dropping the set aborts the lookup.
        let mut task = JoinSet::new();
        task.spawn_on(lookup, &self.caller);
        timeout(START_TIMEOUT, begun).await.ok()?.ok()?;
        match task.join_next().await? {
            Ok(result) => result,
            Err(error) => error.is_panic().then_some(Err(DiscoveryError::Panicked)),
        }
    }
}

impl Discover for OnCaller {
    fn discover(&mut self) -> Discovering<'_> {
        Box::pin(async move {
            match self.look_up_on_caller().await {
                Some(result) => result,
                None => self.provider.lock().await.discover().await,
            }
        })
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}
