//! Servers as broadcast stores: each query to the store becomes a call to the server.

use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::interface::{ExchangeResult, Fetched};
use partisan_proto::processes::behaviour::{StoreAnswer, StoreProtocol, StoreQuestion};
use partisan_proto::types::MessageId;
use partisan_proto::wire::BroadcastMessage;

use crate::api::Node;
use crate::api::behaviour::ServerHandle;
use crate::api::broadcasts::{BroadcastHandler, Exchange, HandlerError, Registration};
use crate::api::calls::{CallOptions, RequestError};
use crate::types::error::NodeError;

/// # Servers as broadcast stores
impl Node {
    /// Registers a server as the store for a handler's broadcasts. The node queries it with calls.
    /// The same server also works in the simulator.
    ///
    /// # Errors
    /// As [`Node::keep_broadcasts`].
    pub fn keep_broadcasts_by<P: StoreProtocol>(
        &self,
        handler: &str,
        server: ServerHandle<P>,
    ) -> Result<Registration, NodeError> {
        // This store runs none of the application's code, so it need not stay on the caller's runtime.
        let _entered = self.driver.runtime.enter();
        self.keep_broadcasts(handler, ServerStore(server))
    }
}

/// A broadcast store that forwards every query to a server.
struct ServerStore<P>(ServerHandle<P>);

impl<P: StoreProtocol> ServerStore<P> {
    /// Calls have no timeout, because the caller enforces its own deadline.
    fn options(&self) -> CallOptions {
        CallOptions { timeout: None, ..self.0.options() }
    }

    async fn query(
        server: &ServerHandle<P>,
        question: StoreQuestion,
        options: CallOptions,
    ) -> Result<StoreAnswer, RequestError> {
        let reply = server.call_untraced(&question.into(), options).await?;
        Ok(reply.try_into().unwrap_or(StoreAnswer::Failed))
    }
}

impl<P: StoreProtocol> BroadcastHandler for ServerStore<P> {
    async fn merge(&mut self, message: Arc<BroadcastMessage>) -> Result<bool, HandlerError> {
        let key = message.key.to_vec();
        let payload = message.payload.to_vec();
        let question = StoreQuestion::Merge { key, payload };
        match Self::query(&self.0, question, self.options()).await? {
            StoreAnswer::New => Ok(true),
            StoreAnswer::Stale => Ok(false),
            answer => Err(format!("the server replied {answer:?}").into()),
        }
    }

    async fn is_stale(&mut self, _: MessageId, key: Bytes) -> bool {
        let question = StoreQuestion::IsStale { key: key.to_vec() };
        let answer = Self::query(&self.0, question, self.options()).await;
        answer.is_ok_and(|answer| answer == StoreAnswer::Stale)
    }

    async fn fetch(&mut self, _: MessageId, key: Bytes) -> Fetched {
        let question = StoreQuestion::Fetch { key: key.to_vec() };
        let answer = Self::query(&self.0, question, self.options()).await;
        answer.map_or(Fetched::Missing, StoreAnswer::fetched)
    }

    fn exchange(
        &mut self,
        exchange: Exchange,
    ) -> impl Future<Output = ExchangeResult> + Send + 'static {
        let server = self.0.clone();
        let options = self.options();
        let question = StoreQuestion::Exchange { peer: exchange.peer };
        async move {
            let answer = Self::query(&server, question, options).await;
            answer.map_or(ExchangeResult::Failed, |answer| answer.ended())
        }
    }
}
