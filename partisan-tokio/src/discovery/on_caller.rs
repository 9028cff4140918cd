//! Keeps the lookups of an application's provider on the runtime that registered it.
//!
//! The task of discovery runs on the node's runtime, which a provider that blocks its thread would
//! stall. The node's runtime does a lookup only if the caller's has ended.

use std::any::TypeId;
use std::sync::Arc;

use partisan_proto::Contact;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::{ContactFile, Discover, Discovering, DiscoveryError, Found};
use crate::io::NodeRuntime;

/// A provider of the application, with the runtime that registered it.
struct OnCaller {
    name: String,
    provider: Arc<Mutex<Box<dyn Discover>>>,
    caller: Handle,
}

/// Boxes a provider. If it is the application's own, its lookups stay on the caller's runtime.
pub(crate) fn place<P: Discover + 'static>(provider: P, node: &NodeRuntime) -> Box<dyn Discover> {
    let built_in = [
        #[cfg(feature = "dns")]
        TypeId::of::<super::Dns>(),
        TypeId::of::<ContactFile>(),
        TypeId::of::<Vec<Contact>>(),
    ];
    let provider: Box<dyn Discover> = Box::new(provider);
    match node.of_caller() {
        Some(caller) if !built_in.contains(&TypeId::of::<P>()) => Box::new(OnCaller {
            name: provider.name(),
            provider: Arc::new(Mutex::new(provider)),
            caller,
        }),
        _ => provider,
    }
}

impl OnCaller {
    /// Returns `None` if the caller's runtime has ended, or ends during the lookup.
    async fn look_up_on_caller(&self) -> Option<Result<Found, DiscoveryError>> {
        // The task holds the lock from the start, so that no more pile up on an idle runtime.
        let mut provider = Arc::clone(&self.provider).lock_owned().await;
        // Dropping the set aborts the lookup.
        let mut task = JoinSet::new();
        task.spawn_on(async move { provider.discover().await }, &self.caller);
        match task.join_next().await? {
            Ok(result) => Some(result),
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
