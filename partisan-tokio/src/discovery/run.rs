//! The task that drives the core's discovery [`Policy`]: it polls a provider, and sends the
//! resulting join commands to the event loop.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse};
use partisan_proto::config::ManagerConfig;
use partisan_proto::driver::discovery::{Discovery as Policy, JoinId, NodeState, Step};
use partisan_proto::driver::readiness::{DiscoveryId, Finding};
use partisan_proto::{Answer, Command, CommandError, Incarnation};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::{Discover, DiscoveryError, Found};
use crate::driver::Driver;
use crate::driver::event_loop::LoopRequest;
use crate::driver::events::{EventStream, NodeEvent};
use crate::driver::first_join::ContactSource;
use crate::driver::view::Published;
use crate::io::TaskKind;
use crate::types::panics::{catch, caught};

/// A guard that keeps discovery running until it is dropped.
#[derive(Debug)]
#[must_use = "discovery ends when this is dropped; `detach` keeps it running"]
pub struct Discovery(Option<AbortHandle>);

impl Discovery {
    /// Lets discovery run until the node leaves its cluster or stops.
    pub fn detach(mut self) {
        self.0 = None;
    }
}

impl Drop for Discovery {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

type Reply = Result<Answer, CommandError>;
/// A lookup in progress. It holds the provider, and returns it with the result.
type Lookup = Fuse<BoxFuture<'static, (Box<dyn Discover>, Result<Found, DiscoveryError>)>>;

/// The discovery task for one provider. It does not keep its node running.
pub(crate) struct Task {
    policy: Policy,
    /// `None` for a host name of the `join` setting. The join of that name reports its failures,
    /// and determines readiness.
    id: Option<DiscoveryId>,
    /// The incarnation at the last poll.
    incarnation: Incarnation,
    name: String,
    /// `None` during a lookup.
    provider: Option<Box<dyn Discover>>,
    lookup: Lookup,
    replies: Vec<(JoinId, oneshot::Receiver<Reply>)>,
    events: EventStream,
    /// `None` once each contact has been tried.
    source: Option<ContactSource>,
    driver: Arc<Driver>,
}

impl Task {
    pub(crate) fn new(driver: &Arc<Driver>, provider: Box<dyn Discover>) -> Self {
        let mut task = Self::with_policy(driver, provider, Policy::new);
        task.id = Some(driver.readiness.lock().begin_discovery());
        task
    }

    /// The task for a long list in the `join` setting.
    #[cfg(feature = "service")]
    pub(crate) fn of_list(driver: &Arc<Driver>, contacts: Vec<partisan_proto::Contact>) -> Self {
        let mut task = Self::with_policy(driver, Box::new(contacts), Policy::of_list);
        task.id = Some(driver.readiness.lock().begin_discovery());
        task
    }

    /// The task that joins the addresses of a host name once.
    #[cfg(feature = "service")]
    pub(crate) fn once(driver: &Arc<Driver>, address: partisan_proto::Address) -> Self {
        let machine = driver.machine.clone();
        let every = crate::settings::DiscoveryConfig::default().every;
        Self::with_policy(
            driver,
            Box::new(super::HostName { machine, address, every }),
            Policy::once,
        )
    }

    fn with_policy(
        driver: &Arc<Driver>,
        provider: Box<dyn Discover>,
        create: fn(&ManagerConfig, &NodeState<'_>) -> Policy,
    ) -> Self {
        let driver = Arc::clone(driver);
        // Subscribe before reading the view, so that a change in between is not missed.
        let events = driver.subscribe();
        let published = driver.published.load_full();
        Self {
            policy: create(&driver.config.manager, &state_of(&published)),
            id: None,
            incarnation: published.instance.incarnation,
            name: provider.name(),
            provider: Some(provider),
            lookup: Fuse::terminated(),
            replies: Vec::new(),
            events,
            source: Some(ContactSource::new(&driver)),
            driver,
        }
    }

    pub(crate) fn spawn(mut self) -> Discovery {
        let machine = self.driver.machine.clone();
        let runtime = self.driver.runtime.clone();
        // The provider is dropped outside the vital part, so a panic of its `Drop` ends only this task.
        let task = async move { Arc::clone(&self.driver).run_vital("discovery", self.run()).await };
        Discovery(Some(runtime.spawn(machine.task(TaskKind::Node, task)).abort_handle()))
    }

    /// Runs until the node has left its cluster or stopped.
    async fn run(&mut self) {
        self.driver.ask_loop(LoopRequest::AnnounceDiscovery).await;
        while let Some(wake_at) = self.policy.wake_at() {
            tokio::select! {
                biased;
                event = self.events.next() => match event {
                    Some(NodeEvent::Notification(notification)) => {
                        self.policy.on_notification(&notification);
                    }
                    Some(_) => {}
                    None => return,
                },
                (provider, result) = &mut self.lookup => {
                    self.provider = Some(provider);
                    self.on_lookup(result);
                }
                (id, reply) = poll_fn(|cx| poll_replies(&mut self.replies, cx)) => {
                    tracing::debug!(?id, ?reply, "the join of a found contact has ended");
                    self.policy.on_reply(self.driver.clock(), id, &reply);
                }
                () = sleep(wake_at.since(self.driver.clock())) => self.poll().await,
            }
        }
    }

    fn on_lookup(&mut self, result: Result<Found, DiscoveryError>) {
        let now = self.driver.clock();
        let had_failed = self.policy.has_failed();
        match result {
            Ok(Found { contacts, again }) => self.policy.on_found(now, contacts, again),
            Err(error) => {
                // The error may be the application's, and so may its `Display` and its `Drop`.
                let reason = caught(move || error.to_string());
                let reason = reason.unwrap_or_else(|| DiscoveryError::Panicked.to_string());
                self.policy.on_failure(now, reason);
            }
        }
        if had_failed && !self.policy.has_failed() && self.id.is_some() {
            tracing::info!(provider = self.name, "discovery works again");
        }
    }

    async fn poll(&mut self) {
        let published = self.driver.published.load_full();
        let incarnation = published.instance.incarnation;
        // Race: the event loop publishes a new incarnation before the notifications that explain it.
        // They are out once it has answered a request, and `run` reads them before it polls again.
        if std::mem::replace(&mut self.incarnation, incarnation) != incarnation {
            self.driver.ask_loop(LoopRequest::Calls).await;
            return;
        }

        for step in self.policy.poll(self.driver.clock(), &state_of(&published)) {
            match step {
                Step::LookUp { timeout } => {
                    if let Some(provider) = self.provider.take() {
                        self.lookup = look_up(provider, timeout).boxed().fuse();
                    }
                }
                Step::Join { id, command } => self.join(id, command).await,
                Step::Report(finding) => self.report(finding),
                Step::End => self.on_end(),
                _ => {}
            }
        }

        // Stop waiting for the replies to joins that the policy has abandoned.
        self.replies.retain(|(id, _)| self.policy.is_joining(*id));
        if self.source.is_some() && !self.policy.has_untried_contacts() {
            // A barrier: the node must have the last contact before it learns that none follows.
            self.driver.ask_loop(LoopRequest::Calls).await;
            self.source = None;
        }
    }

    async fn join(&mut self, id: JoinId, command: Command) {
        tracing::debug!(?id, ?command, "joining a found contact");
        let (sender, reply) = oneshot::channel();
        if let Some(requests) = self.driver.requests.upgrade()
            && self.driver.send_gate.send(&requests, LoopRequest::JoinSeed(command, sender)).await
        {
            self.replies.push((id, reply));
        }
    }

    fn on_end(&self) {
        let warning = self.id.and_then(|id| self.driver.readiness.lock().on_discovery_ended(id));
        if let Some(text) = warning.filter(|_| !self.driver.is_stopping()) {
            tracing::warn!(target: "partisan::cluster", "{text}");
            self.driver.overviews.expect_concerns();
            self.driver.emit(NodeEvent::DiscoveryEnded { text: text.into() });
        }
    }

    /// Passes a finding to the readiness check. A failure is also logged and emitted as an event.
    fn report(&mut self, finding: Finding) {
        let Some(id) = self.id else { return };
        let Finding::Failed(error) = finding else {
            self.driver.readiness.lock().on_finding(id, finding);
            // The node may be ready now.
            return self.driver.operations.wake();
        };

        let provider = self.name.clone();
        tracing::warn!(provider, error, "discovery failed; trying again");
        let finding = Finding::Failed(format!("{provider}: {error}"));
        self.driver.readiness.lock().on_finding(id, finding);
        self.driver.emit(NodeEvent::DiscoveryFailed { provider, error });
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.driver.readiness.lock().end_discovery(id);
            self.driver.operations.wake();
        }
    }
}

fn state_of(published: &Published) -> NodeState<'_> {
    NodeState {
        spec: &published.spec,
        incarnation: published.instance.incarnation,
        members: published.members.by_name(),
        is_connected: published.routes.peers().next().is_some(),
    }
}

/// Runs one lookup, turning a panic or timeout into an error, and hands the provider back.
async fn look_up(
    mut provider: Box<dyn Discover>,
    limit: Duration,
) -> (Box<dyn Discover>, Result<Found, DiscoveryError>) {
    // The block drops a lookup that has timed out, so a panic of that drop is caught too.
    let result = match catch(async { timeout(limit, provider.discover()).await }).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(DiscoveryError::Slow),
        Err(_) => Err(DiscoveryError::Panicked),
    };
    (provider, result)
}

/// Removes and returns the first reply that has arrived.
fn poll_replies(
    replies: &mut Vec<(JoinId, oneshot::Receiver<Reply>)>,
    cx: &mut Context<'_>,
) -> Poll<(JoinId, Reply)> {
    for index in 0..replies.len() {
        let (_, receiver) = &mut replies[index];
        if let Poll::Ready(reply) = Pin::new(receiver).poll(cx) {
            // A dropped sender means that the node is stopping.
            let reply = reply.unwrap_or(Err(CommandError::Stopping));
            let (join, _) = replies.remove(index);
            return Poll::Ready((join, reply));
        }
    }
    Poll::Pending
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::Discovering;

    #[tokio::test(start_paused = true)]
    async fn slow_and_panicking_providers_are_errors() {
        struct Stuck;
        impl Discover for Stuck {
            fn discover(&mut self) -> Discovering<'_> {
                Box::pin(std::future::pending())
            }
        }
        struct Broken;
        impl Discover for Broken {
            fn discover(&mut self) -> Discovering<'_> {
                panic!("a bug of the application")
            }
        }

        let limit = Duration::from_secs(30);
        assert!(matches!(look_up(Box::new(Stuck), limit).await.1, Err(DiscoveryError::Slow)));
        assert!(matches!(look_up(Box::new(Broken), limit).await.1, Err(DiscoveryError::Panicked)));
    }
}
