//! The task that asks a provider and joins what it finds.

use std::sync::Arc;
use std::time::Duration;

use partisan_proto::config::{ManagerConfig, StrategyConfig};
use partisan_proto::readiness::{DiscoveryId, Finding};
use partisan_proto::{Answer, Command, CommandError, Contact, Incarnation, NodeId, Notification};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until, timeout};

use super::Discover;
use super::ask::ask;
use super::search::{Known, Search};
use crate::api::Node;
use crate::api::events::{EventStream, NodeEvent};
use crate::config::discovery::DiscoveryConfig;
use crate::driver::event_loop::Request;
use crate::driver::shared::Shared;
use crate::types::error::{NodeError, StartError};
use crate::types::watch;

/// How long to try to join one contact.
const PATIENCE: Duration = Duration::from_secs(10);
/// How many contacts are joined at a time.
const MAX_TRIED: usize = 16;
/// The longest time between two looks at the members.
const CHECK: Duration = Duration::from_secs(30);

/// Keeps the discovery of nodes running until it is dropped.
#[derive(Debug)]
#[must_use = "discovery ends when this is dropped; `detach` lets it run on"]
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

impl Node {
    /// Finds other nodes through a provider and joins them, for as long as the returned guard
    /// lives: see [`discovery`](crate::discovery). Several providers can be in use at a time. Must
    /// be called within a tokio runtime.
    ///
    /// A failure of the provider is told as [`NodeEvent::DiscoveryFailed`].
    ///
    /// ```
    /// # fn doc(node: &partisan_tokio::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use partisan_tokio::discovery::Dns;
    ///
    /// node.discover(Dns::host(&"store.example:9000".parse()?)?).detach();
    /// # Ok(())
    /// # }
    /// ```
    pub fn discover(&self, provider: impl Discover + 'static) -> Discovery {
        self.start_discovery(Box::new(provider), Progress::new(&self.shared))
    }

    fn start_discovery(&self, provider: Box<dyn Discover>, progress: Progress) -> Discovery {
        let joiner =
            Joiner { shared: Arc::clone(&self.shared), requests: self.requests.downgrade() };
        // Subscribed now, so that no event between this call and the start of the task is lost.
        let events = self.shared.subscribe();
        let task = tokio::spawn(run(joiner, provider, events, progress));
        Discovery(Some(task.abort_handle()))
    }

    /// As [`Node::discover`], for all providers that the settings name.
    ///
    /// # Errors
    /// [`StartError::Discovery`] for a wrong name.
    pub fn discover_all(&self, config: &DiscoveryConfig) -> Result<Vec<Discovery>, StartError> {
        let providers = config.providers()?;
        // Readiness knows of all discoveries before the first one answers.
        let all: Vec<_> = providers.iter().map(|_| Progress::new(&self.shared)).collect();
        let start = |(provider, progress)| self.start_discovery(provider, progress);
        Ok(providers.into_iter().zip(all).map(start).collect())
    }
}

/// Tells the readiness of the node what one discovery finds, and when it ends.
pub(super) struct Progress {
    shared: Arc<Shared>,
    id: DiscoveryId,
}

impl Progress {
    fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), id: shared.readiness.lock().begin_discovery() }
    }

    pub(super) fn report(&self, finding: Finding) {
        self.shared.readiness.lock().on_finding(self.id, finding);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.shared.readiness.lock().end_discovery(self.id);
    }
}

async fn run(joiner: Joiner, provider: Box<dyn Discover>, events: EventStream, progress: Progress) {
    let (answers, found) = watch::channel(None);
    let shared = Arc::clone(&joiner.shared);
    tokio::select! {
        biased;
        () = ask(provider, &shared, answers, &progress) => {}
        () = join_found(joiner, found, events, &progress) => {}
    }
}

/// Joins contacts until the node has left its cluster or stopped.
async fn join_found(
    joiner: Joiner,
    mut found: watch::Receiver<Option<Vec<Contact>>>,
    mut events: EventStream,
    progress: &Progress,
) {
    let mut is_answered = false;
    let mut search = Search::default();
    let mut stay = Stay::new(&joiner.shared);
    let sees_all = sees_all(&joiner.shared.config.manager);
    let mut tried = JoinSet::new();
    let mut look_at = Instant::now();
    loop {
        tokio::select! {
            biased;
            event = events.next() => {
                match event {
                    None => return,
                    Some(NodeEvent::Notification(Notification::NodeUp { .. })) => stay.joined = true,
                    Some(NodeEvent::Notification(Notification::MemberLeft { node })) if sees_all => {
                        search.on_left(node);
                    }
                    Some(_) => {}
                }
                continue;
            }
            changed = found.changed() => {
                if changed.is_err() {
                    return;
                }
                let own = Arc::clone(&joiner.shared.published.load().view.spec);
                if let Some(contacts) = &*found.borrow_and_update() {
                    is_answered = true;
                    search.update(contacts, &own, Instant::now());
                }
            }
            Some(ended) = tried.join_next(), if !tried.is_empty() => {
                if let Ok((contact, result)) = ended {
                    search.on_joined(&contact, &result, Instant::now());
                }
            }
            () = sleep_until(look_at) => {}
        }
        let now = Instant::now();
        let published = joiner.shared.published.load_full();
        if stay.is_over(published.view.instance.incarnation) {
            tracing::info!("discovery has ended, because the node has left its cluster");
            return;
        }
        let known = Known::of(&published.view);
        while tried.len() < MAX_TRIED
            && let Some(contact) = search.next(&known, now)
        {
            tracing::debug!(?contact, "joining a found contact");
            let joiner = joiner.clone();
            tried.spawn(async move {
                let result = joiner.join(contact.clone()).await;
                (contact, result)
            });
        }
        if is_answered {
            progress.report(search.finding());
        }
        look_at = search.wake_at().map_or(now + CHECK, |at| at.min(now + CHECK));
        if tried.len() >= MAX_TRIED {
            look_at = now + CHECK;
        }
    }
}

/// Whether a node that is no member any longer has left the cluster or was removed. In a partial
/// view it may just have made room for another one.
const fn sees_all(manager: &ManagerConfig) -> bool {
    match manager {
        ManagerConfig::Pluggable(pluggable) => matches!(pluggable.strategy, StrategyConfig::Full),
        ManagerConfig::Static(_) => true,
        _ => false,
    }
}

/// The stay of the node in its cluster.
struct Stay {
    incarnation: Incarnation,
    /// Whether the node has been connected in this incarnation.
    joined: bool,
}

impl Stay {
    fn new(shared: &Shared) -> Self {
        let published = shared.published.load();
        let view = &published.view;
        let joined = view.routes().peers().next().is_some();
        Self { incarnation: view.instance.incarnation, joined }
    }

    /// Whether the node has left its cluster, or was removed from it. A node that returns and
    /// learns that it was removed while it was away has not joined yet, so it goes on.
    fn is_over(&mut self, incarnation: Incarnation) -> bool {
        let is_new = incarnation != self.incarnation;
        self.incarnation = incarnation;
        is_new && self.joined
    }
}

/// Gives commands to a node without keeping it running.
#[derive(Clone)]
struct Joiner {
    shared: Arc<Shared>,
    requests: mpsc::WeakSender<Request>,
}

impl Joiner {
    async fn join(&self, contact: Contact) -> Result<NodeId, NodeError> {
        let attempt = Command::TryJoin { contact: contact.clone(), deadline: PATIENCE };
        match self.command(attempt).await {
            Ok(Answer::Joined(node)) => Ok(node),
            // A manager of the application may know only the commands of the first release.
            Err(NodeError::Command(CommandError::NotSupported(_))) => {
                let join = Command::SyncJoin { contact, deadline: PATIENCE };
                match self.command(join).await? {
                    Answer::Joined(node) => Ok(node),
                    _ => Err(CommandError::NotSupported("sync_join").into()),
                }
            }
            Ok(_) => Err(CommandError::NotSupported("try_join").into()),
            Err(error) => Err(error),
        }
    }

    async fn command(&self, command: Command) -> Result<Answer, NodeError> {
        let (reply, answer) = oneshot::channel();
        let requests = self.requests.upgrade().ok_or(NodeError::Stopped)?;
        let sent = requests.send(Request::Command(command, reply)).await;
        sent.map_err(|_| NodeError::Stopped)?;
        drop(requests);
        // A manager of the application may never answer.
        let answer = timeout(PATIENCE * 2, answer).await.map_err(|_| NodeError::Deadline)?;
        Ok(answer.map_err(|_| NodeError::Stopped)??)
    }
}
