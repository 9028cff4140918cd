//! The routing table, which maps a node, channel and ordering key to a connection.
//!
//! Only the core changes this table. A driver can give clones to senders, which then find their
//! connections without involving the node.
//!
//! Rendezvous hashing maps an ordering key to one of all negotiated lanes, open or not. Most keys
//! keep their lane even if a later session has a different number of lanes. If its lane is down, a
//! message waits instead of failing over, because on another lane or channel it could overtake
//! messages that the receiver is still reading from the lost one.

mod awaited;
mod gates;

pub(crate) use self::gates::Gate;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::ops::Index;

use self::awaited::AwaitedLane;
use self::gates::Gates;
use super::held::HeldReceivers;
use crate::channels::routing::{select_channel, select_lane};
use crate::types::planted::Bug;
use crate::types::shared_map::SharedMap;
use crate::types::{
    ChannelId, Channels, CommandError, Compression, ConnectionId, Epoch, HandlerId, Instance,
    Instant, NodeId,
};
use crate::wire::{Destination, Frame, ReceiverId};

/// The lanes to every peer. Clones share their memory, so they are cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    peers: SharedMap<NodeId, Route>,
    /// The channel to use when a peer lacks the requested one.
    fallback: Option<ChannelId>,
    version: u64,
    /// The nodes that an injected partition separates from this node, in ascending order.
    partitioned: Vec<NodeId>,
    held: HeldReceivers,
    /// `None` if sessions on demand are disabled.
    gates: Option<Box<Gates>>,
    /// The lanes that are about to open, each with the time until which senders wait for it.
    awaited: SharedMap<AwaitedLane, Instant>,
    /// Whether this node's driver handles batches of broadcasts.
    pub(crate) has_broadcast_batches: bool,
    /// See [`Node::is_joining`](crate::Node::is_joining).
    pub(crate) is_joining: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Route {
    /// This node wants a session with the peer and has not had one yet.
    Awaited,
    /// This node wants a session with the peer and had one before.
    Lost,
    /// There is a session. `anchor` is a copy of [`PeerRoutes::anchor`], because every control
    /// message needs it. `features` holds the low feature bits of the peer's hello. `was_full` is
    /// set once all lanes have been open at the same time.
    Up {
        features: u32,
        is_overlay: bool,
        was_full: bool,
        /// See [`Channels::common_with`].
        common_channels: u8,
        anchor: ConnectionId,
        routes: Arc<PeerRoutes>,
    },
}

const _: () = assert!(size_of::<(NodeId, Route)>() <= 32);
const _: () = assert!(size_of::<PeerRoutes>() <= 72);

/// The lanes to one peer during one session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PeerRoutes {
    /// The peer and its incarnation.
    pub instance: Instance,
    /// The epoch of the session.
    pub epoch: Epoch,
    /// The longest frame that the peer accepts, in bytes.
    pub max_frame: u32,
    /// The membership connection. The session ends with it.
    pub anchor: ConnectionId,
    /// The lanes of each channel, by [`ChannelId`]. `None` stands for a lane that is being dialed.
    /// A channel that was not negotiated has no lanes.
    pub channels: Lanes,
}

/// The lanes of each channel of a session, by [`ChannelId`]. It behaves like a list of lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lanes {
    /// The lanes of all channels, one channel after the other.
    all: Box<[Option<ConnectionId>]>,
    /// For each channel, the exclusive end of its range in `all`.
    ends: Box<[u16]>,
}

impl Lanes {
    /// Creates a list with this number of lanes for each channel. All lanes are closed.
    #[must_use]
    pub fn none_open(counts: impl IntoIterator<Item = u8>) -> Self {
        let mut end = 0;
        let ends = counts.into_iter().map(|count| {
            end += u16::from(count);
            end
        });
        let ends: Box<[_]> = ends.collect();
        Self { all: (0..end).map(|_| None).collect(), ends }
    }

    /// The number of channels.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there are no channels.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The lanes of one channel, in order, or `None` if there is no such channel.
    #[must_use]
    pub fn get(&self, channel: usize) -> Option<&[Option<ConnectionId>]> {
        self.range(channel).map(|range| &self.all[range])
    }

    /// The lanes of each channel.
    pub fn iter(&self) -> impl Iterator<Item = &[Option<ConnectionId>]> {
        (0..self.len()).map(|channel| &self[channel])
    }

    fn range(&self, channel: usize) -> Option<core::ops::Range<usize>> {
        let end = *self.ends.get(channel)?;
        let start = channel.checked_sub(1).map_or(0, |before| self.ends[before]);
        Some(usize::from(start)..usize::from(end))
    }

    fn lane_mut(&mut self, channel: ChannelId, lane: u8) -> Option<&mut Option<ConnectionId>> {
        let range = self.range(usize::from(channel.0))?;
        self.all[range].get_mut(usize::from(lane))
    }
}

impl From<Vec<Vec<Option<ConnectionId>>>> for Lanes {
    fn from(channels: Vec<Vec<Option<ConnectionId>>>) -> Self {
        // A channel's lane count (`parallelism`) is a `u8`, so any further lanes are ignored.
        let within = |lanes: Vec<_>| lanes.into_iter().take(usize::from(u8::MAX));
        let count = |lanes: &Vec<_>| u8::try_from(lanes.len()).unwrap_or(u8::MAX);
        let mut lanes = Self::none_open(channels.iter().map(count));
        for (slot, connection) in lanes.all.iter_mut().zip(channels.into_iter().flat_map(within)) {
            *slot = connection;
        }
        lanes
    }
}

impl Index<usize> for Lanes {
    type Output = [Option<ConnectionId>];

    fn index(&self, channel: usize) -> &Self::Output {
        self.get(channel).expect("no such channel in this session")
    }
}

impl Hash for Lanes {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // The same hash as that of a list of lists. It does not depend on the memory layout.
        state.write_usize(self.len());
        self.iter().for_each(|lanes| lanes.hash(state));
    }
}

impl PeerRoutes {
    /// Whether all negotiated lanes are open.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.channels.all.iter().all(Option::is_some)
    }

    /// Whether the driver compresses frames with payloads on this channel, if that makes them
    /// shorter. It uses [`wire::compress_frame`](crate::wire::compress_frame).
    #[must_use]
    pub fn compresses(&self, channels: &Channels, channel: ChannelId) -> bool {
        let options = channels.options(channel);
        options.is_some_and(|options| options.compression == Compression::Lz4)
    }

    fn fits(&self, frame: usize) -> Result<(), CommandError> {
        let most = self.max_frame as usize;
        if frame > most {
            return Err(CommandError::PayloadTooLarge { bytes: frame, most });
        }
        Ok(())
    }

    /// All open connections.
    pub fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.channels.all.iter().copied().flatten()
    }
}

impl Routes {
    /// Creates an empty table. `fallback` is [`ConnectionsConfig::channel_fallback`].
    ///
    /// [`ConnectionsConfig::channel_fallback`]: crate::config::ConnectionsConfig::channel_fallback
    #[must_use]
    pub const fn new(fallback: bool) -> Self {
        Self {
            has_broadcast_batches: false,
            is_joining: false,
            peers: SharedMap::new(),
            fallback: if fallback { Some(ChannelId::DEFAULT) } else { None },
            version: 0,
            partitioned: Vec::new(),
            held: HeldReceivers::new(),
            gates: None,
            awaited: SharedMap::new(),
        }
    }

    /// Creates an empty table for sessions whose membership connection carries broadcasts too.
    pub(crate) fn with_one_lane() -> Self {
        Self { fallback: Some(ChannelId::MEMBERSHIP), ..Self::new(false) }
    }

    pub(crate) fn has_one_lane(&self) -> bool {
        self.fallback == Some(ChannelId::MEMBERSHIP)
    }

    /// A number that increases at every change. A driver compares it to find out when it must give
    /// a new clone to its senders.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// The lanes to a peer, or `None` if the overlay has no session with it. See also
    /// [`Routes::session`].
    #[must_use]
    pub fn peer(&self, node: NodeId) -> Option<&Arc<PeerRoutes>> {
        match self.peers.get(node)? {
            Route::Up { routes, is_overlay, .. } => is_overlay.then_some(routes),
            Route::Awaited | Route::Lost => None,
        }
    }

    /// The connected nodes, and those with which this one wants a session.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.peers.keys().copied()
    }

    /// The lanes to all peers in the overlay, sorted by identifier.
    pub fn peers(&self) -> impl Iterator<Item = &Arc<PeerRoutes>> {
        self.peers.values().filter_map(|route| match route {
            Route::Up { routes, is_overlay, .. } => is_overlay.then_some(routes),
            Route::Awaited | Route::Lost => None,
        })
    }

    /// The nodes whose routes, awaited lanes or [`Routes::awaits_session`] state may differ from
    /// `before`, sorted by identifier. For drivers.
    #[doc(hidden)]
    #[must_use]
    pub fn changed_since(&self, before: &Self) -> Vec<NodeId> {
        let mut nodes: Vec<_> = self.peers.changed_keys(&before.peers).collect();
        nodes.extend(self.awaited.changed_keys(&before.awaited).map(|(node, ..)| node));
        if let (Some(gates), Some(before)) = (&self.gates, &before.gates) {
            nodes.extend(gates.nodes.changed_keys(&before.nodes));
        }

        // A partitioned node always counts as changed.
        nodes.extend(self.partitioned.iter().chain(&before.partitioned));
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// The membership connection to a peer, or `None` if the overlay has no session with it.
    #[must_use]
    pub fn membership_connection(&self, node: NodeId) -> Option<ConnectionId> {
        match self.peers.get(node)? {
            Route::Up { anchor, is_overlay, .. } => is_overlay.then_some(*anchor),
            Route::Awaited | Route::Lost => None,
        }
    }

    fn set(&mut self, node: NodeId, route: Route) {
        self.version += 1;
        self.peers.insert(node, route);
    }

    /// Finds the connection for a message whose frame has `frame` bytes.
    ///
    /// A message with a key takes the lane that a rendezvous hash of the key selects among all
    /// negotiated lanes, open or not. So messages with the same key stay in order, even when lanes
    /// close and open again. A message without a key takes the open lane with the smallest `load`.
    ///
    /// # Errors
    /// [`CommandError`] `ReservedChannel`, `Partitioned`, `UnknownNode`,
    /// `NotYetConnected`, `Disconnected`, `UnknownChannel`, `NoSuchChannel`, `LaneDown` or
    /// `PayloadTooLarge`.
    pub fn lane(
        &self,
        node: NodeId,
        channel: ChannelId,
        key: Option<u64>,
        frame: usize,
        load: impl FnMut(ConnectionId) -> usize,
    ) -> Result<ConnectionId, CommandError> {
        // The peer would treat the message as misbehavior and end the session.
        if channel == ChannelId::MEMBERSHIP {
            return Err(CommandError::ReservedChannel);
        }
        let routes = self.check(node)?;
        let lanes = self.lanes(routes, channel)?;
        routes.fits(frame)?;
        if self.is_paused(node) {
            return Err(CommandError::LaneDown(node));
        }

        let lane = match key {
            Some(key) if Bug::KeyAmongOpenLanes.is_planted() => {
                lanes.iter().copied().flatten().cycle().nth(select_lane(key, lanes.len()))
            }
            Some(key) => lanes[select_lane(key, lanes.len())],
            None => least_loaded(lanes, load),
        };
        if Bug::FallsBackToDefault.is_planted() && lane.is_none() {
            return self.lanes(routes, ChannelId::DEFAULT)?[0].ok_or(CommandError::LaneDown(node));
        }
        lane.ok_or(CommandError::LaneDown(node))
    }

    /// The open lanes among which traffic without an ordering key can choose. There are none unless
    /// the channel has several.
    pub fn parallel_lanes(
        &self,
        node: NodeId,
        channel: ChannelId,
    ) -> impl Iterator<Item = ConnectionId> {
        let lanes = self.session(node).and_then(|routes| self.lanes(routes, channel).ok());
        lanes.filter(|lanes| lanes.len() > 1).unwrap_or_default().iter().copied().flatten()
    }

    /// The channel whose lanes carry the traffic of `channel` to a peer.
    pub(crate) fn used_channel(&self, node: NodeId, channel: ChannelId) -> Option<ChannelId> {
        Some(self.negotiated(self.session(node)?, channel).ok()?.0)
    }

    /// Whether the traffic of a channel uses `default`, because the peer lacks that channel.
    pub(crate) fn falls_back(&self, node: NodeId, channel: ChannelId) -> bool {
        channel != ChannelId::DEFAULT
            && self.used_channel(node, channel) == Some(ChannelId::DEFAULT)
    }

    /// The lane for this ordering key, if it is open. Ignores injected partitions.
    pub(crate) fn keyed_lane(
        &self,
        node: NodeId,
        channel: ChannelId,
        key: u64,
    ) -> Option<ConnectionId> {
        let lanes = self.lanes(self.reachable(node).ok()?, channel).ok()?;
        lanes[select_lane(key, lanes.len())]
    }

    /// Whether a node accepts a frame of this size now. For frames whose lane is already known.
    pub(crate) fn fits(&self, node: NodeId, frame: usize) -> Result<(), CommandError> {
        self.check(node)?.fits(frame)
    }

    /// The lanes for a channel. The result is never empty.
    fn lanes<'a>(
        &self,
        routes: &'a PeerRoutes,
        channel: ChannelId,
    ) -> Result<&'a [Option<ConnectionId>], CommandError> {
        self.negotiated(routes, channel).map(|(_, lanes)| lanes)
    }

    /// Like [`Routes::lanes`], and also returns the channel that those lanes belong to.
    #[inline]
    fn negotiated<'a>(
        &self,
        routes: &'a PeerRoutes,
        channel: ChannelId,
    ) -> Result<(ChannelId, &'a [Option<ConnectionId>]), CommandError> {
        // A decoded reference numbers its channel as another node does.
        let channel = match channel.foreign_number() {
            Some(_) => channel.resolve(self.common_channels(routes.instance.node).unwrap_or(0)),
            None => channel,
        };

        let lanes_of = |channel: ChannelId| routes.channels.get(usize::from(channel.0));
        select_channel(channel, self.fallback, lanes_of).ok_or_else(|| match lanes_of(channel) {
            Some(_) => CommandError::NoSuchChannel(routes.instance.node),
            None => CommandError::UnknownChannel(channel.0),
        })
    }

    /// The local channel for a message from `me` to `to`. It differs from `channel` only if that
    /// comes from a decoded reference, and the message need not wait for a session. For drivers.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn resolve_channel(
        &self,
        me: NodeId,
        to: NodeId,
        channel: ChannelId,
        channels: &Channels,
    ) -> ChannelId {
        if channel.foreign_number().is_none() || (to != me && self.awaits_session(to)) {
            return channel;
        }
        channel.resolve(self.common_channels(to).unwrap_or_else(|| channels.count()))
    }

    pub(crate) fn common_channels(&self, node: NodeId) -> Option<u8> {
        match self.peers.get(node)? {
            Route::Up { common_channels, .. } => Some(*common_channels),
            Route::Awaited | Route::Lost => None,
        }
    }

    pub(crate) fn set_common_channels(&mut self, node: NodeId, count: u8) {
        if let Some(Route::Up { common_channels, .. }) = self.peers.get_mut(node) {
            *common_channels = count;
        }
    }

    /// The lanes to a node, if messages can be sent to it.
    ///
    /// # Errors
    /// [`CommandError`] `Partitioned`, `UnknownNode`, `NotYetConnected` or `Disconnected`.
    pub fn check(&self, node: NodeId) -> Result<&Arc<PeerRoutes>, CommandError> {
        if self.is_partitioned(node) {
            return Err(CommandError::Partitioned(node));
        }
        self.reachable(node)
    }

    /// Whether an injected partition separates this node from the other one. See
    /// [`partitions`](crate::messaging::partitions).
    #[must_use]
    pub fn is_partitioned(&self, node: NodeId) -> bool {
        self.partitioned.binary_search(&node).is_ok()
    }

    /// Sets the nodes that injected partitions separate from this node, in ascending order. This
    /// counts as a change even if the nodes stay the same, so that the driver also publishes the
    /// start and end of overlapping partitions.
    pub(crate) fn partition(&mut self, nodes: Vec<NodeId>) {
        self.partitioned = nodes;
        self.version += 1;
    }

    /// Like [`Routes::check`], but ignores injected partitions.
    pub(crate) fn reachable(&self, node: NodeId) -> Result<&Arc<PeerRoutes>, CommandError> {
        match self.peers.get(node) {
            None => Err(CommandError::UnknownNode(node)),
            Some(Route::Awaited) => Err(CommandError::NotYetConnected(node)),
            Some(Route::Lost) => Err(CommandError::Disconnected(node)),
            Some(Route::Up { routes, .. }) => Ok(routes),
        }
    }

    /// Returns `false` if the node has a route already.
    pub(crate) fn await_peer(&mut self, node: NodeId) -> bool {
        let is_new = !self.peers.contains(node);
        if is_new {
            self.set(node, Route::Awaited);
        }
        is_new
    }

    /// Adds the routes of a new session. `features` are those of the peer's hello.
    pub(crate) fn up(&mut self, routes: PeerRoutes, features: u64) {
        let node = routes.instance.node;
        let anchor = routes.anchor;
        self.held.forget(node);
        let features = features as u32;
        let was_full = routes.is_full();
        let routes = Arc::new(routes);
        self.set(
            node,
            Route::Up { features, is_overlay: true, was_full, common_channels: 0, anchor, routes },
        );
    }

    pub(crate) fn down(&mut self, node: NodeId) {
        self.held.forget(node);
        self.set(node, Route::Lost);
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.version += 1;
        self.held.forget(node);
        self.peers.remove(node);
    }

    /// Whether there is a session with the peer, and its hello has this bit.
    pub(crate) fn has_feature(&self, node: NodeId, feature: u64) -> bool {
        debug_assert!(feature <= u64::from(u32::MAX), "routes keep only 32 bits");
        match self.peers.get(node) {
            Some(Route::Up { features, .. }) => u64::from(*features) & feature != 0,
            _ => false,
        }
    }

    /// Whether the peer reads the ordering key of a request to a function.
    #[doc(hidden)]
    #[must_use]
    pub fn reads_ordering_keys(&self, node: NodeId) -> bool {
        self.has_feature(node, crate::wire::FEATURES_OF_0_3)
    }

    /// An ordering key for each lane of a channel. There is none without a session.
    pub(crate) fn key_of_each_lane(&self, node: NodeId, channel: ChannelId) -> Vec<u64> {
        let lanes = self.session(node).and_then(|routes| self.lanes(routes, channel).ok());
        let count = lanes.map_or(0, <[_]>::len);
        let key_of = |lane| (0..).find(|key| select_lane(*key, count) == lane);
        (0..count).filter_map(key_of).collect()
    }

    /// Records that the peer has retracted one feature bit of its hello, and set another.
    pub(crate) fn replace_feature(&mut self, node: NodeId, old: u64, new: u64) {
        if let Some(Route::Up { features, .. }) = self.peers.get_mut(node) {
            *features = *features & !(old as u32) | new as u32;
            self.version += 1;
        }
    }

    /// Whether there is a session with the peer, in the overlay or on demand.
    pub(crate) fn has_session(&self, node: NodeId) -> bool {
        matches!(self.peers.get(node), Some(Route::Up { .. }))
    }

    /// Whether the receiver at this destination applies backpressure.
    #[must_use]
    pub fn is_held(&self, node: NodeId, destination: &Destination) -> bool {
        !self.held.is_empty() && self.held.contains(node, ReceiverId::of(destination))
    }

    pub(crate) fn holds_any(&self, node: NodeId) -> bool {
        self.held.has_any(node)
    }

    pub(super) const fn held(&self) -> &HeldReceivers {
        &self.held
    }

    /// Whether the receiver of this frame applies backpressure.
    pub(crate) fn holds(&self, node: NodeId, frame: &Frame) -> bool {
        !self.held.is_empty()
            && frame.mailbox(node).is_some_and(|destination| self.is_held(node, destination))
    }

    /// Whether the peer's subscribers to this broadcast handler apply backpressure.
    #[must_use]
    pub fn is_handler_held(&self, node: NodeId, handler: HandlerId) -> bool {
        !self.held.is_empty() && self.held.contains(node, ReceiverId::of_handler(handler))
    }

    pub(crate) fn hold(&mut self, node: NodeId, receiver: ReceiverId) {
        if self.reachable(node).is_ok() && self.held.hold(node, receiver) {
            self.version += 1;
        }
    }

    /// Returns `false` if the receiver was not held.
    pub(crate) fn resume(&mut self, node: NodeId, receiver: ReceiverId) -> bool {
        let resumed = self.held.resume(node, receiver);
        self.version += u64::from(resumed);
        resumed
    }

    pub(crate) fn set_lane(
        &mut self,
        node: NodeId,
        channel: ChannelId,
        lane: u8,
        connection: Option<ConnectionId>,
    ) {
        let Some(Route::Up { routes, was_full, .. }) = self.peers.get_mut(node) else {
            return;
        };
        if let Some(slot) = Arc::make_mut(routes).channels.lane_mut(channel, lane) {
            *slot = connection;
            // Remember that all lanes have been open once, even if one closes later.
            *was_full = *was_full || routes.is_full();
            self.version += 1;
        }
    }
}

fn least_loaded(
    lanes: &[Option<ConnectionId>],
    mut load: impl FnMut(ConnectionId) -> usize,
) -> Option<ConnectionId> {
    if let [only] = lanes {
        return *only;
    }
    lanes.iter().copied().flatten().min_by_key(|connection| load(*connection))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;
    use alloc::vec;

    fn node(number: u64) -> NodeId {
        NodeId::from_u64(number)
    }

    fn connection(number: u64) -> ConnectionId {
        ConnectionId::dialled(number)
    }

    fn routes(lanes: Vec<Option<ConnectionId>>) -> Routes {
        let mut routes = Routes::new(true);
        let instance = Instance { node: node(1), incarnation: Incarnation(1) };
        let channels =
            vec![vec![Some(connection(0))], vec![Some(connection(1))], lanes, Vec::new()];
        let channels = channels.into();
        let epoch = Epoch(1);
        let anchor = connection(0);
        let max_frame = 1024;
        routes.up(
            PeerRoutes { instance, epoch, max_frame, anchor, channels },
            crate::wire::BASELINE_FEATURES,
        );
        routes
    }

    fn lane(routes: &Routes, key: u64) -> Result<ConnectionId, CommandError> {
        routes.lane(node(1), ChannelId(2), Some(key), 64, |_| 0)
    }

    #[test]
    fn lanes_behave_like_a_list_of_lists() {
        let mut lanes = Lanes::none_open([1, 0, 2]);
        *lanes.lane_mut(ChannelId(2), 1).unwrap() = Some(connection(7));

        let lists: Vec<_> = lanes.iter().map(<[_]>::to_vec).collect();
        assert_eq!(lists, [vec![None], vec![], vec![None, Some(connection(7))]]);
        assert_eq!(Lanes::from(lists.clone()), lanes);
        assert_eq!(lanes.get(3), None);

        for (channel, lane) in [(0, 1), (1, 0), (2, 2), (3, 0)] {
            assert_eq!(lanes.lane_mut(ChannelId(channel), lane), None);
        }

        let hash = |of: &dyn Fn(&mut crate::wire::StableHasher)| {
            let mut hasher = crate::wire::StableHasher::default();
            of(&mut hasher);
            hasher.finish()
        };
        assert_eq!(hash(&|h| lanes.hash(h)), hash(&|h| lists.hash(h)));
    }

    #[test]
    fn a_key_keeps_its_lane_and_keys_use_all_lanes() {
        let four = routes((2..6).map(|n| Some(connection(n))).collect());
        let mut used: Vec<_> = (0..100).map(|key| lane(&four, key).unwrap()).collect();
        let again: Vec<_> = (0..100).map(|key| lane(&four, key).unwrap()).collect();
        assert_eq!(used, again);
        used.sort();
        used.dedup();
        assert_eq!(used.len(), 4);
    }

    #[test]
    fn a_closed_lane_stops_only_its_own_keys() {
        // Lanes 0 to 3 are the connections 2 to 5.
        let mut four = routes((2..6).map(|n| Some(connection(n))).collect());
        let before: Vec<_> = (0..100).map(|key| lane(&four, key).unwrap()).collect();

        four.set_lane(node(1), ChannelId(2), 0, None);
        for (key, before) in before.into_iter().enumerate() {
            let now = lane(&four, key as u64);
            match before == connection(2) {
                true => assert_eq!(now, Err(CommandError::LaneDown(node(1)))),
                false => assert_eq!(now, Ok(before)),
            }
        }
    }

    #[test]
    fn a_message_without_a_key_takes_the_least_loaded_open_lane() {
        // Three lanes, of which the second is closed.
        let three = routes(vec![Some(connection(2)), None, Some(connection(4))]);
        let load = |c: ConnectionId| if c == connection(2) { 10 } else { 5 };
        assert_eq!(three.lane(node(1), ChannelId(2), None, 64, load), Ok(connection(4)));

        let none = routes(vec![None]);
        let error = none.lane(node(1), ChannelId(2), None, 64, |_| 0);
        assert_eq!(error, Err(CommandError::LaneDown(node(1))));
    }

    #[test]
    fn a_channel_that_the_peer_lacks_falls_back_only_if_allowed() {
        // The peer lacks channel 3, and this node has no channel 4. Connection 1 is the lane of the
        // default channel.
        let mut routes = routes(vec![None]);
        let send = |routes: &Routes| routes.lane(node(1), ChannelId(3), None, 64, |_| 0);
        assert_eq!(send(&routes), Ok(connection(1)));

        routes.fallback = None;
        assert_eq!(send(&routes), Err(CommandError::NoSuchChannel(node(1))));
        let unknown = routes.lane(node(1), ChannelId(4), None, 64, |_| 0);
        assert_eq!(unknown, Err(CommandError::UnknownChannel(4)));
    }

    #[test]
    fn a_peer_without_the_default_channel_gets_no_messages() {
        let mut routes = Routes::new(true);
        let instance = Instance { node: node(1), incarnation: Incarnation(1) };
        let channels = vec![vec![Some(connection(0))], Vec::new(), Vec::new()].into();
        let epoch = Epoch(1);
        let anchor = connection(0);
        let max_frame = 1024;
        routes.up(
            PeerRoutes { instance, epoch, max_frame, anchor, channels },
            crate::wire::BASELINE_FEATURES,
        );

        for channel in [ChannelId::DEFAULT, ChannelId(2)] {
            for key in [None, Some(7)] {
                let error = routes.lane(node(1), channel, key, 64, |_| 0);
                assert_eq!(error, Err(CommandError::NoSuchChannel(node(1))));
            }
        }
    }

    #[test]
    fn a_receiver_is_held_until_it_resumes_or_its_session_ends() {
        let mut routes = routes(vec![None]);
        let inbox = Destination::Inbox;
        let named = Destination::name("n").unwrap();

        routes.hold(node(1), ReceiverId::of(&named));
        assert!(routes.is_held(node(1), &named) && !routes.is_held(node(1), &inbox));
        assert!(routes.resume(node(1), ReceiverId::of(&named)));
        assert!(!routes.is_held(node(1), &named));

        routes.hold(node(1), ReceiverId::of(&inbox));
        routes.hold(node(2), ReceiverId::of(&inbox));
        assert!(!routes.is_held(node(2), &inbox), "a node without a session cannot hold");
        routes.down(node(1));
        assert!(!routes.is_held(node(1), &inbox));
    }

    #[test]
    fn each_reason_for_not_being_connected_has_its_own_error() {
        // Only node 1 has a session.
        let mut routes = routes(vec![None]);
        let send = |routes: &Routes, to| routes.lane(node(to), ChannelId(1), None, 64, |_| 0);
        assert_eq!(send(&routes, 2), Err(CommandError::UnknownNode(node(2))));
        routes.await_peer(node(2));
        assert_eq!(send(&routes, 2), Err(CommandError::NotYetConnected(node(2))));
        routes.down(node(1));
        assert_eq!(send(&routes, 1), Err(CommandError::Disconnected(node(1))));
    }

    #[test]
    fn a_frame_beyond_the_limit_of_the_peer_is_refused_by_the_sender() {
        let routes = routes(vec![None]);
        let error = routes.lane(node(1), ChannelId(1), None, 1025, |_| 0);
        assert_eq!(error, Err(CommandError::PayloadTooLarge { bytes: 1025, most: 1024 }));
    }
}
