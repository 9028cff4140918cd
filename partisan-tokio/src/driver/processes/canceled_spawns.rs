//! The names that canceled remote spawns may still hold on other nodes.
//!
//! A caller often retries at once. Its request must wait until the first process has been told to
//! exit, or it would find the name taken.

use std::sync::Arc;

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::{NodeId, ProcessName};
use tokio_util::sync::CancellationToken;

use crate::types::sync::Mutex;

type Names = Mutex<OrderedMap<(NodeId, ProcessName), CancellationToken>>;

/// Each name is listed for at most the timeout of its spawn, and the wait for capacity that
/// follows.
#[derive(Debug, Default)]
pub(crate) struct CanceledSpawns(Arc<Names>);

/// Lists a name until this is dropped.
pub(crate) struct NameInUse {
    names: Arc<Names>,
    key: (NodeId, ProcessName),
    freed: CancellationToken,
}

impl CanceledSpawns {
    pub(crate) fn add(&self, node: NodeId, name: ProcessName) -> NameInUse {
        let key = (node, name);
        let freed = CancellationToken::new();
        self.0.lock().insert(key.clone(), freed.clone());
        NameInUse { names: Arc::clone(&self.0), key, freed }
    }

    /// Waits while a canceled spawn may hold this name.
    pub(crate) async fn await_name(&self, node: NodeId, name: Option<&ProcessName>) {
        let freed = name.and_then(|name| self.0.lock().get(&(node, name.clone())).cloned());
        if let Some(freed) = freed {
            freed.cancelled().await;
        }
    }
}

impl Drop for NameInUse {
    fn drop(&mut self) {
        self.freed.cancel();
        // The entry may belong to a spawn that was canceled later.
        let mut names = self.names.lock();
        if names.get(&self.key).is_some_and(CancellationToken::is_cancelled) {
            names.remove(&self.key);
        }
    }
}
