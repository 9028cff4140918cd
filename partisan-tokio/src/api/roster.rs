//! The roster: all live nodes of the cluster.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt};
use partisan_proto::processes::client::{Request, Source};
use partisan_proto::processes::groups::{GROUP_SERVER, GroupServer, RosterEntry, RosterEvent};
use partisan_proto::wire::Destination;

use super::groups::to_group_error;
use crate::behaviour::ServerStartError;
use crate::process::{Process, SpawnOptions};
use crate::{GroupError, Node, SendOptions};

/// How many events wait for a reader. Further changes are merged into their net difference.
const MAX_QUEUED_EVENTS: usize = 16;

/// The events of the roster: see [`Node::roster_events`]. It is also a [`Stream`].
#[derive(Debug)]
pub struct RosterEvents(Process);

/// # The roster
impl Node {
    /// Lists all live nodes that have the setting `config.roster` on, this one included, sorted by
    /// name. It works under every overlay, and causes no network traffic. `partisan ctl roster` prints the same list,
    /// and an `Endpoint` has `roster` and `roster_events` too.
    ///
    /// The list is eventually consistent. The first read waits for
    /// [the first join](crate::manual::membership#the-first-join), and then up to 3 s for the entries (4.5 s on slow
    /// links).
    ///
    /// ```
    /// use partisan_tokio::{Node, Settings};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let settings = |name| Settings::from_toml(&format!("name = '{name}'\nconfig.roster = true"));
    /// let alice = Node::start(settings("alice@localhost")?).await?;
    /// let bob = Node::start(settings("bob@localhost")?).await?;
    /// bob.join(alice.spec().as_ref()).await?;
    ///
    /// for node in bob.roster().await? {
    ///     println!("{} has the tags {:?}", node.name(), node.tags());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Late and false reports
    ///
    /// The manual has the usual [time to notice a departure](crate::manual::membership#time-to-notice-a-departure).
    /// These cases differ:
    ///
    /// - A node without any peer lists only itself, and reports the others as `Failed`. It does so 15 s after its last
    ///   session has closed, or 10 s after that session's ping timeout. When it reconnects, the others are not declared
    ///   dead on its word alone: they first get time to prove that they are alive.
    /// - That includes the clients of a star whose only server is down. Their reconnect backoff counts toward the
    ///   timeout, so the report can come after a shorter outage, when the server is already back.
    /// - For 30 s after its start (the manager's `retry_most`), a server does not suspect the clients that have not
    ///   dialed it yet, because they may still be in their reconnect backoff. So a dead client can stay listed for up
    ///   to 50 s after that start.
    /// - If a crashed node restarts at once, its old group members leave as soon as it is back, but the roster says
    ///   `Failed` only about 2 s later.
    /// - News of a node must cross the whole overlay before a timeout. In a static chain of 28 nodes, the roster
    ///   reports healthy nodes as failed, while a chain of 11 is safe. Add links to shorten a long chain.
    ///
    /// # Errors
    /// [`GroupError::RosterOff`], or another [`GroupError`] if the node is stopping.
    #[doc(alias("live nodes", "all members", "memberlist"))]
    pub async fn roster(&self) -> Result<Vec<RosterEntry>, GroupError> {
        self.start_roster().await?;
        self.call_groups(Request::roster(self.config())).await
    }

    /// Follows the [roster](Node::roster): first a [`RosterEvent::Joined`] for each current entry,
    /// then each change. A reader that falls more than 16 events behind gets the net difference, in
    /// which a restart is still a departure and a join.
    ///
    /// # Errors
    /// As [`Node::roster`].
    pub async fn roster_events(&self) -> Result<RosterEvents, GroupError> {
        let with_entries = true;
        self.follow_roster(with_entries).await
    }

    pub(crate) async fn follow_roster(
        &self,
        with_entries: bool,
    ) -> Result<RosterEvents, GroupError> {
        let source = Source::roster(self.config(), with_entries).map_err(to_group_error)?;
        self.start_roster().await?;

        let options = SpawnOptions::default().mailbox(MAX_QUEUED_EVENTS, usize::MAX);
        let process = self.attach_handle(options).await.map_err(ServerStartError::from)?;
        self.call_groups(source.feed(process.id())).await?;
        Ok(RosterEvents(process))
    }

    /// Starts the group server, if the roster is on.
    pub(super) async fn start_roster(&self) -> Result<(), ServerStartError> {
        if self.config().roster { self.start_groups().await } else { Ok(()) }
    }

    pub(super) fn refresh_roster_tags(&self) {
        if self.config().roster
            && let Some(destination) = Destination::name(GROUP_SERVER)
        {
            let options = SendOptions::default().with_destination(destination);
            // The server also asks for the tags periodically.
            _ = self.try_send_bytes(self.id(), &GroupServer::tags_changed(), &options);
        }
    }
}

impl RosterEvents {
    /// The next event. Returns `None` once the node has stopped, or its shutdown
    /// [has begun to stop processes](crate::manual::shutdown#when-a-node-stops).
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no event is lost.
    pub async fn recv(&mut self) -> Option<RosterEvent> {
        self.next().await
    }
}

impl Stream for RosterEvents {
    type Item = RosterEvent;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<RosterEvent>> {
        while let Some(input) = ready!(pin!(self.0.receive()).poll(cx)) {
            if let Some(event) = input.payload().and_then(|it| RosterEvent::read(it)) {
                return Poll::Ready(Some(event));
            }
        }
        Poll::Ready(None)
    }
}
