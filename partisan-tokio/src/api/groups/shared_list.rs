//! The process behind [`Group::follow_shared`]. It keeps one list for all followers of a group on its node.
//!
//! Each follower has a watch channel of its own, because the receivers of one channel wake in random order.

use std::iter;
use std::sync::Arc;
use std::time::Duration;

use partisan_proto::ProcessId;
use partisan_proto::Signal;
use partisan_proto::internals::types::ordered::OrderedSet;
use partisan_proto::processes::client;
use partisan_proto::processes::groups::{GroupServer, MemberChange};
use tokio::sync::{oneshot, watch};
use tokio::task::coop;

use super::{Group, GroupError};
use crate::behaviour::ServerStartError;
use crate::calls::RequestError;
use crate::driver::services::{MemberList, NewFollower, NewFollowers};
use crate::process::{Input, Process};

/// The updates are rate-limited if there are more members and followers than this.
const LARGE_GROUP: usize = 1 << 10;
/// The delay after an update, for each member and each follower.
const UPDATE_DELAY: Duration = Duration::from_nanos(500);
/// More than the size of any change, with its member's value.
const MAX_CHANGE_BYTES: usize = 8 << 10;

impl Group {
    /// Returns a watch channel with the group's current processes, sorted by identifier. All such
    /// followers on a node share one list, so each costs only a few hundred bytes.
    ///
    /// A slow follower skips to the latest list, and delays nobody. The channel closes when the node
    /// or its group server stops. Updates of a large group are rate-limited, to one every 10 ms at
    /// 10,000 members and as many followers.
    ///
    /// Call this once per task, because clones of one receiver wake in random order, which makes
    /// simulations nondeterministic. Clone the list out of the channel at once, and never hold its
    /// borrow across an `.await`, because that blocks the updates of all followers.
    ///
    /// ```
    /// # async fn doc(group: partisan_tokio::Group) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut online = group.follow_shared().await?;
    /// loop {
    ///     let processes = online.borrow_and_update().clone();
    ///     println!("{} are online", processes.len());
    ///     online.changed().await?;
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn follow_shared(&self) -> Result<watch::Receiver<Arc<[ProcessId]>>, GroupError> {
        let node = self.pubsub.node()?;
        loop {
            let (follower, receiver) = oneshot::channel();
            if let Some(queue) = node.driver.services.queue_follower(&self.name, follower) {
                let (begin, started) = oneshot::channel();
                let group = self.group.clone();
                let spawned =
                    node.spawn(|process| SharedList::run(process, group, queue, begin)).await;
                spawned.map_err(ServerStartError::from)?;
                started.await.map_err(|_| RequestError::Stopped)??;
            }
            // The process may just have ended with its last follower.
            if let Ok(receiver) = receiver.await {
                return Ok(receiver);
            }
        }
    }
}

struct SharedList {
    process: Process,
    group: client::Group,
    members: OrderedSet<ProcessId>,
    /// The members as the followers have them, or `None` after a change.
    list: Option<MemberList>,
    followers: Vec<watch::Sender<MemberList>>,
    /// Whether the group server has exited. Its successor would not report that these members have left.
    is_orphaned: bool,
}

impl SharedList {
    async fn run(
        process: Process,
        group: client::Group,
        mut queue: NewFollowers,
        begin: oneshot::Sender<Result<(), GroupError>>,
    ) {
        let mut this = Self {
            process,
            group,
            members: OrderedSet::new(),
            list: None,
            followers: Vec::new(),
            is_orphaned: false,
        };
        this.process.monitor(GroupServer::on(this.process.id().node).target().clone()).await;
        if let Err(error) = this.catch_up().await {
            return drop(begin.send(Err(error)));
        }
        _ = begin.send(Ok(()));

        let mut first = None;
        loop {
            let queued = iter::from_fn(|| queue.receiver.try_recv().ok());
            this.update(first.take().into_iter().chain(queued).collect()).await;

            while this.followers.pop_if(|follower| follower.is_closed()).is_some() {}
            let Some(last) = this.followers.last().filter(|_| !this.is_orphaned) else { return };
            tokio::select! {
                biased;
                input = this.process.receive() => match input {
                    Some(input) => this.on_input(&input),
                    None => return,
                },
                follower = queue.receiver.recv() => first = follower,
                () = last.closed() => {}
            }
        }
    }

    /// Gives the current list to the new followers, and to the others if it has changed.
    async fn update(&mut self, new: Vec<NewFollower>) {
        // If the group server does not answer, the last list is the best that this node has.
        if new.is_empty() || self.catch_up().await.is_err() {
            self.drain_mailbox();
        }
        if self.is_orphaned {
            return;
        }

        let has_changed = self.list.is_none();
        let list = self.list.get_or_insert_with(|| self.members.iter().copied().collect());
        if has_changed || self.followers.len() + new.len() > self.followers.capacity() {
            self.followers.retain(|follower| !follower.is_closed());
            self.followers.reserve(self.followers.len());
        }
        for follower in self.followers.iter().take_while(|_| has_changed) {
            follower.send_replace(Arc::clone(list));
            coop::consume_budget().await;
        }
        for follower in new {
            let (sender, receiver) = watch::channel(Arc::clone(list));
            self.followers.push(sender);
            _ = follower.send(receiver);
        }

        let size = list.len() + self.followers.len();
        if has_changed && size > LARGE_GROUP {
            tokio::time::sleep(UPDATE_DELAY * size as u32).await;
        }
    }

    /// Applies all changes up to now. For each request, the server delivers as many as fit into the mailbox.
    async fn catch_up(&mut self) -> Result<(), GroupError> {
        self.drain_mailbox();
        let limits = &self.process.node().driver.limits;
        let capacity = limits.mailbox_messages.min(limits.mailbox_bytes / MAX_CHANGE_BYTES).max(1);
        let before = self.members.len();
        let mut total = 0;
        loop {
            self.process.node().call_groups(self.group.changes().feed(self.process.id())).await?;
            let count = self.drain_mailbox();
            total += count;
            // Each member has at most two pending changes, so the excess is from continuous churn.
            if count < capacity || total > before + 2 * self.members.len() {
                return Ok(());
            }
        }
    }

    fn drain_mailbox(&mut self) -> usize {
        iter::from_fn(|| self.process.try_receive().map(|input| self.on_input(&input))).count()
    }

    fn on_input(&mut self, input: &Input) {
        self.is_orphaned |= matches!(input, Input::Signal(Signal::Down { .. }));
        let has_changed = match input.payload().and_then(|payload| MemberChange::read(payload)) {
            Some((_, MemberChange::Joined(process, _))) => self.members.insert(process),
            Some((_, MemberChange::Left(process))) => self.members.remove(&process),
            _ => false,
        };
        self.list.take_if(|_| has_changed);
    }
}
