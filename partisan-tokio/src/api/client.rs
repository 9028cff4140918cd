//! Sends the core's typed requests to the built-in services: groups, topics, leases, keyed servers.

use bytes::Bytes;
use futures_util::FutureExt;
use partisan_proto::internals::services::RunningTimeout;
use partisan_proto::processes::client::{Request, ServiceError};
use partisan_proto::processes::groups::GroupServer;
use partisan_proto::types::{CallError, Failure, Target};
use partisan_proto::{Duration, ProcessId};
use tokio::task::{JoinSet, coop};

use crate::calls::RequestError;
use crate::io::TaskKind;
use crate::types::boxed::Boxed;
use crate::{Node, SendOptions};

/// A guard that sends a request's [withdrawal](Request::withdrawal) on drop, unless it is released.
pub(super) struct WithdrawOnDrop<'a>(&'a Node, Option<(Target, Bytes)>);

impl Node {
    /// Reads the state of the group server, if it runs and is up to date.
    #[inline]
    pub(super) fn read_groups<T>(&self, read: impl FnOnce(&GroupServer) -> Option<T>) -> Option<T> {
        let has_peer = || self.driver.published.load().routes.peers().next().is_some();
        let server = self.driver.services.groups.get()?;
        let server = server.read();
        if server.is_behind_node(has_peer) { None } else { read(&server) }
    }

    /// Sends a request to a built-in service. The outer error comes from the tokio driver, and the
    /// inner one from the core.
    pub(super) async fn ask<T>(
        &self,
        mut request: Request<T>,
    ) -> Result<Result<T, ServiceError>, RequestError> {
        let is_down = |process| self.is_down(process);

        // Yield to the servers, in case the caller loops on requests that complete without waiting.
        coop::consume_budget().await;
        if self.driver.first_join.must_wait() && request.needs_cluster() {
            self.driver.first_join.wait().await;
        }

        // Fast path: answer a group query from the local server's shared state, without a call.
        if request.needs_turn()
            && let Some(server) = self.driver.services.groups.get()
        {
            request.take_turn_in(&mut server.write());
        }
        if request.is_about_groups()
            && let Some(outcome) = self.read_groups(|it| request.read_from(it, (self.id, &is_down)))
        {
            return Ok(outcome);
        }

        // A request may take several calls. `on_answer` returns `None` until it is complete.
        loop {
            let call = match request.write(self.id) {
                Ok((server, payload, timeout)) => match request.running_timeout() {
                    Some(timeout) => self.call_while_running(server, payload, timeout),
                    None => self.call_service(server, payload, timeout),
                },
                Err(error) => return Ok(Err(error)),
            };
            let answer = match call.await {
                Ok(answer) => Ok(answer),
                Err(RequestError::Call(error)) => Err(error),
                Err(error) => return Err(error),
            };
            if let Some(outcome) = request.on_answer(answer, (self.id, &is_down)) {
                return Ok(outcome);
            }
        }
    }

    /// Calls a service. The future is boxed to keep the futures of local reads small.
    fn call_service(
        &self,
        server: Target,
        payload: Bytes,
        timeout: Duration,
    ) -> Boxed<'_, Result<Bytes, RequestError>> {
        Boxed::new(self.call_untraced(server.into(), payload, timeout.into()))
    }

    /// Like [`Node::call_service`], with a timeout that does not count a pause of the node.
    fn call_while_running(
        &self,
        server: Target,
        payload: Bytes,
        mut timeout: RunningTimeout,
    ) -> Boxed<'_, Result<Bytes, RequestError>> {
        // A task of the node counts the steps, because the caller may have no timers, and a
        // simulated pause may not stop it. Dropping the set ends that task.
        let steps = self.driver.machine.task(TaskKind::Node, async move {
            let mut late = Duration::ZERO;
            while let Some(step) = timeout.next_step(late) {
                let end = tokio::time::Instant::now() + step;
                tokio::time::sleep_until(end).await;
                late = end.elapsed();
            }
        });
        let mut timer = JoinSet::new();
        let _runtime = self.driver.runtime.enter();
        timer.spawn(steps);

        Boxed::new(async move {
            tokio::select! {
                biased;
                answer = self.call_service(server, payload, Duration::MAX) => answer,
                Some(Ok(_)) = timer.join_next() => Err(CallError::Timeout.into()),
            }
        })
    }

    /// Whether a process is known to have exited. For a remote one, a monitor must have reported
    /// it.
    pub(super) fn is_down(&self, process: ProcessId) -> bool {
        let driver = &self.driver;
        match process.node == self.id {
            true => driver.has_stopped() || driver.mailboxes.of_process(&process.into()).is_none(),
            false => driver.services.downs.lock().contains(process, || driver.clock()),
        }
    }
}

impl<'a> WithdrawOnDrop<'a> {
    pub(super) fn new<T>(node: &'a Node, request: &Request<T>) -> Self {
        Self(node, request.withdrawal(node.id))
    }

    pub(super) fn release(mut self) {
        self.1 = None;
    }
}

impl Drop for WithdrawOnDrop<'_> {
    fn drop(&mut self) {
        let Some((server, payload)) = self.1.take() else { return };
        let node = self.0.clone();
        let mut send = Box::pin(coop::unconstrained(async move {
            _ = node.send_bytes_to(server, payload, &SendOptions::default()).await;
        }));
        // Try to send immediately, so that the withdrawal precedes the caller's next request.
        if send.as_mut().now_or_never().is_none() {
            self.0.driver.runtime.spawn(send);
        }
    }
}

/// Converts a service error that the handle's own error type has no variant for.
pub(super) fn of_call(error: ServiceError) -> RequestError {
    match error {
        ServiceError::Call(error) => error.into(),
        ServiceError::Encode(error) => RequestError::Encode(error),
        ServiceError::Decode(error) => RequestError::Decode(error),
        _ => CallError::Failed(Failure::NotUnderstood).into(),
    }
}
