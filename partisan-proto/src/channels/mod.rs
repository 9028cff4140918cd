//! The channels to one peer, as a state machine that needs no [`Node`](crate::Node).
//!
//! A *channel* is a named class of traffic. It has one or more *lanes*, each with a connection of
//! its own, so that bulk data does not block small messages. [`PeerChannels`] negotiates the lanes
//! of a session, tracks their connections, and reports when a channel is up. A `Node` has one for
//! each session, and you can run it on your own transport:
//!
//! ```
//! use partisan_proto::channels::{Input, LaneState, Output, PeerChannels};
//! use partisan_proto::types::ConnectionId;
//! use partisan_proto::{ChannelOptions, Channels, Config, Instant};
//!
//! // This node wants four lanes for `bulk`, and its peer two. They agree on two.
//! let ours = Channels::new([("bulk".parse()?, ChannelOptions::lanes(4))])?;
//! let theirs = Channels::new([("bulk".parse()?, ChannelOptions::lanes(2))])?;
//! let bulk = ours.id("bulk").unwrap();
//! let config = Config { channels: ours, ..Config::default() };
//! let is_dialer = true;
//! let mut channels = PeerChannels::new(&config, &theirs.specs(), is_dialer);
//!
//! // Open a connection for each lane: `membership`, `default`, and the two of `bulk`.
//! let mut outputs = Vec::new();
//! for (lane, number) in channels.lanes().to_vec().into_iter().zip(0..) {
//!     let input = Input::Opened { lane: lane.id, connection: ConnectionId::dialled(number) };
//!     channels.handle(Instant::ZERO, input, &mut outputs);
//! }
//! assert!(outputs.ends_with(&[Output::Complete]));
//!
//! // Messages with the ordering key 7 always take the same lane.
//! let lane = *channels.route(bulk, 7).unwrap();
//! let LaneState::Open(connection) = lane.state else { panic!("all lanes are open") };
//!
//! // If that lane breaks, they wait for its redial. The other lane keeps the channel up.
//! let now = Instant::from_secs(60);
//! channels.handle(now, Input::Closed { connection }, &mut outputs);
//! assert!(outputs.ends_with(&[Output::Redial { lane: lane.id, at: now }]));
//! assert_eq!(channels.route(bulk, 7).unwrap().state, LaneState::Closed);
//! assert!(channels.is_up(bulk));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Addresses, handshakes, keep-alive, backoff and send queues are up to the caller.
//! [`connections`](crate::connections) describes those of a `Node`.

pub(crate) mod routing;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::config::Config;
use crate::types::planted::Bug;
use crate::types::{ChannelId, ChannelSpec, ConnectionId, Duration, Instant, Refusal};

/// How often a lane is reopened at most within the minimum backoff. Without this limit, one that is
/// reset whenever it opens would be redialed in a tight loop. A growing backoff would do harm,
/// because a lane that is reset now and then still carries messages.
const MAX_REDIALS: u32 = 10;

/// The channels of one session with one peer.
///
/// A session has the channels that both nodes have, each with the smaller of their two numbers of
/// lanes. The `membership` channel always has one lane, because control messages need a single
/// order. The session lasts as long as that lane's connection, the *membership connection*. The node
/// that dialed it is the *dialer*, and dials all other lanes too.
///
/// # Calling contract
///
/// 1. Connect to the peer, and exchange [`Channels::specs`](crate::Channels::specs). On both nodes,
///    create the machine, and report that connection as [`Input::Opened`] for the first of its
///    [`lanes`](Self::lanes).
/// 2. Dial each lane for which [`can_dial`](Self::can_dial) holds. Tell the peer the lane's number
///    and the *name* of its channel, because a [`ChannelId`] is local to its node. The peer asks
///    [`check_accept`](Self::check_accept).
/// 3. Report what happens to each connection to [`handle`](Self::handle), and act on the outputs in
///    order. No two connections may have the same [`ConnectionId`] at once.
/// 4. Send each message on the lane that [`route`](Self::route) selects.
/// 5. When the membership connection closes, close and report the other connections, and drop the
///    machine. The next session gets a new one.
///
/// The machine has no timers. It ignores an input about an unknown lane or connection, and never
/// panics. Up and down outputs strictly alternate for each lane and for each channel.
#[derive(Clone, Debug)]
pub struct PeerChannels {
    /// Sorted by identifier.
    lanes: Box<[LaneInfo]>,
    /// The minimum time from a lane's opening to its redial. A `Duration` would take twice the space.
    redial_nanos: u64,
    /// The number of local channels, including those that the peer lacks.
    channel_count: u8,
    fallback: Option<ChannelId>,
    is_dialer: bool,
    is_draining: bool,
}

impl PeerChannels {
    /// Negotiates the lanes with a peer that has announced the channels `theirs`. All lanes begin
    /// closed. `is_dialer` says whether this node dialed the membership connection.
    ///
    /// Of `config`, only `channels`, `connections.channel_fallback` and `connections.retry_least`
    /// matter.
    #[must_use]
    pub fn new(config: &Config, theirs: &[ChannelSpec], is_dialer: bool) -> Self {
        let lanes = config.channels.iter().flat_map(|(channel, name, ours)| {
            let theirs = theirs.iter().find(|spec| spec.name == *name);
            let count = match channel {
                ChannelId::MEMBERSHIP => 1,
                _ => theirs.map_or(0, |theirs| theirs.parallelism.min(ours.parallelism)),
            };
            (0..count).map(move |number| LaneInfo::closed(LaneId { channel, number }))
        });

        let redial_interval = config.connections.retry_least / MAX_REDIALS;
        Self {
            lanes: lanes.collect(),
            redial_nanos: redial_interval.as_nanos().try_into().unwrap_or(u64::MAX),
            channel_count: config.channels.count(),
            fallback: config.connections.channel_fallback.then_some(ChannelId::DEFAULT),
            is_dialer,
            is_draining: false,
        }
    }

    /// Handles an input, and appends its consequences to `outputs`. `now` is the time on a monotonic
    /// clock.
    pub fn handle(&mut self, now: Instant, input: Input, outputs: &mut Vec<Output>) {
        match input {
            Input::Dialing { lane, connection } => self.on_dialing(lane, connection),
            Input::DialFailed { lane } => self.on_dial_failed(lane),
            Input::Opened { lane, connection } => self.on_opened(now, lane, connection, outputs),
            Input::Closed { connection } => self.on_closed(now, connection, outputs),
            Input::Drain => self.is_draining = true,
        }
    }

    /// All negotiated lanes, sorted by channel and number. The first is the membership lane.
    #[must_use]
    pub fn lanes(&self) -> &[LaneInfo] {
        &self.lanes
    }

    /// One lane, or `None` if it was not negotiated.
    #[must_use]
    pub fn lane(&self, lane: LaneId) -> Option<&LaneInfo> {
        self.index_of(lane).map(|index| &self.lanes[index])
    }

    /// The lane for the messages of a channel that have this ordering key. It stays the same for the
    /// whole session. While it is not open, a message must wait or fail, because on another lane it
    /// could overtake earlier ones.
    ///
    /// If the peer lacks the channel, this is a lane of `default`, unless
    /// [`channel_fallback`](crate::config::ConnectionsConfig::channel_fallback) is off. Returns
    /// `None` if there is no such lane, or if this node lacks the channel.
    #[must_use]
    pub fn route(&self, channel: ChannelId, key: u64) -> Option<&LaneInfo> {
        let lanes_of = |id: ChannelId| (id.0 < self.channel_count).then(|| self.lanes_of(id));
        let (_, lanes) = routing::select_channel(channel, self.fallback, lanes_of)?;
        lanes.get(routing::select_lane(key, lanes.len()))
    }

    /// Whether at least one of the channel's own lanes is open.
    #[must_use]
    pub fn is_up(&self, channel: ChannelId) -> bool {
        self.lanes_of(channel).iter().any(LaneInfo::is_open)
    }

    /// Whether this node may dial a lane: the lane is closed, this node is the dialer, and the session
    /// is not [draining](Input::Drain). The membership lane is never dialed within its session.
    #[must_use]
    pub fn can_dial(&self, lane: LaneId) -> bool {
        let is_closed = self.lane(lane).is_some_and(|lane| lane.state == LaneState::Closed);
        is_closed && self.is_dialer && !self.is_draining && lane.channel != ChannelId::MEMBERSHIP
    }

    /// Checks that the peer may open a lane. It may also replace the connection of an open one.
    ///
    /// # Errors
    /// - [`Refusal::NoSession`] if this node is the dialer, or the session is
    ///   [draining](Input::Drain).
    /// - [`Refusal::UnknownChannel`] if the lane was not negotiated, or is the membership lane, whose
    ///   new connection would begin a new session.
    pub fn check_accept(&self, lane: LaneId) -> Result<(), Refusal> {
        if self.is_dialer || self.is_draining {
            return Err(Refusal::NoSession);
        }
        let is_known = self.lane(lane).is_some() && lane.channel != ChannelId::MEMBERSHIP;
        if is_known { Ok(()) } else { Err(Refusal::UnknownChannel) }
    }

    pub(crate) const fn is_dialer(&self) -> bool {
        self.is_dialer
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.lanes.iter().all(LaneInfo::is_open)
    }

    pub(crate) fn lanes_of(&self, channel: ChannelId) -> &[LaneInfo] {
        let start = self.lanes.partition_point(|lane| lane.id.channel < channel);
        let end = self.lanes.partition_point(|lane| lane.id.channel <= channel);
        &self.lanes[start..end]
    }

    fn on_dialing(&mut self, id: LaneId, connection: ConnectionId) {
        if let Some(index) = self.index_of(id)
            && !self.lanes[index].is_open()
        {
            self.lanes[index].state = LaneState::Dialing(connection);
        }
    }

    fn on_dial_failed(&mut self, id: LaneId) {
        let Some(index) = self.index_of(id) else { return };
        let lane = &mut self.lanes[index];
        lane.failures = lane.failures.saturating_add(1);
        if !lane.is_open() {
            lane.state = LaneState::Closed;
        }
    }

    fn on_opened(
        &mut self,
        now: Instant,
        id: LaneId,
        connection: ConnectionId,
        outputs: &mut Vec<Output>,
    ) {
        let Some(index) = self.index_of(id) else { return };
        // The dialer would not dial a lane that it still has, so an old connection is dead.
        self.close(index, outputs);

        let was_up = self.is_up(id.channel);
        let lane = &mut self.lanes[index];
        lane.state = LaneState::Open(connection);
        lane.failures = 0;
        lane.earliest_redial = now + Duration::from_nanos(self.redial_nanos);

        outputs.push(Output::LaneUp { lane: id, connection });
        if !was_up {
            outputs.push(Output::ChannelUp { channel: id.channel });
        }
        if self.is_complete() && !self.is_draining {
            outputs.push(Output::Complete);
        }
    }

    fn on_closed(&mut self, now: Instant, connection: ConnectionId, outputs: &mut Vec<Output>) {
        let is_its_lane = |lane: &LaneInfo| lane.state == LaneState::Open(connection);
        let Some(index) = self.lanes.iter().position(is_its_lane) else { return };
        self.close(index, outputs);

        let LaneInfo { id, earliest_redial, .. } = self.lanes[index];
        self.is_draining |= id.channel == ChannelId::MEMBERSHIP;
        if self.can_dial(id) {
            outputs.push(Output::Redial { lane: id, at: earliest_redial.max(now) });
        }
    }

    /// Closes a lane if it is open.
    fn close(&mut self, index: usize, outputs: &mut Vec<Output>) {
        let LaneInfo { id, state: LaneState::Open(connection), .. } = self.lanes[index] else {
            return;
        };
        self.lanes[index].state = LaneState::Closed;

        outputs.push(Output::LaneDown { lane: id, connection });
        if !self.is_up(id.channel) || Bug::ChannelDownWithOpenLane.is_planted() {
            outputs.push(Output::ChannelDown { channel: id.channel });
        }
    }

    fn index_of(&self, id: LaneId) -> Option<usize> {
        self.lanes.iter().position(|lane| lane.id == id)
    }
}

/// What has happened to a session's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum Input {
    /// This node has begun to dial a lane. The dial ends with [`Input::Opened`] or
    /// [`Input::DialFailed`]. Ignored if the lane is open.
    Dialing {
        /// The lane.
        lane: LaneId,
        /// The connection that is being opened.
        connection: ConnectionId,
    },
    /// A dial could not start, or has failed before the end of its handshake. Dial again after a
    /// backoff that grows with [`LaneInfo::failures`]. An open lane stays open.
    DialFailed {
        /// The lane.
        lane: LaneId,
    },
    /// A dialed or accepted connection has completed its handshake. If the lane is open already, its
    /// old connection goes [down](Output::LaneDown) first.
    Opened {
        /// The lane.
        lane: LaneId,
        /// Its new connection.
        connection: ConnectionId,
    },
    /// The connection of an open lane has closed. Ignored for any other connection, such as one that
    /// was replaced. Report a connection that closes during its dial as [`Input::DialFailed`].
    Closed {
        /// The connection.
        connection: ConnectionId,
    },
    /// The session is ending, so no further lane may be dialed or accepted. Open lanes stay open, so
    /// that the peer's last messages arrive. A lane whose handshake completes afterward still opens.
    /// The close of the membership connection implies this input.
    Drain,
}

/// A consequence of an [`Input`]. Those of one lane come in this order: the lane, its channel, and
/// then [`Complete`](Output::Complete) or [`Redial`](Output::Redial).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output {
    /// A lane can carry messages.
    LaneUp {
        /// The lane.
        lane: LaneId,
        /// Its connection.
        connection: ConnectionId,
    },
    /// A lane has lost its connection, and possibly the messages in flight on it.
    LaneDown {
        /// The lane.
        lane: LaneId,
        /// Its former connection. Close it if it is still open.
        connection: ConnectionId,
    },
    /// A channel that had no open lane has one.
    ChannelUp {
        /// The channel.
        channel: ChannelId,
    },
    /// The last open lane of a channel has closed.
    ChannelDown {
        /// The channel.
        channel: ChannelId,
    },
    /// All lanes are open, for the first time or again. A draining session does not report this.
    Complete,
    /// Dial a lane that has closed, if [`PeerChannels::can_dial`] still holds at that time.
    Redial {
        /// The lane.
        lane: LaneId,
        /// The earliest time for the dial: now, but no sooner than a tenth of
        /// [`retry_least`](crate::config::ConnectionsConfig::retry_least) after the lane opened.
        at: Instant,
    },
}

/// Identifies a lane within its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LaneId {
    /// The channel, as this node numbers it.
    pub channel: ChannelId,
    /// The number of the lane within its channel, from 0. It is the same on both nodes.
    pub number: u8,
}

/// Draws small numbers, because a fuzzer would otherwise rarely hit a lane that exists.
#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for LaneId {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        Ok(Self { channel: ChannelId(u.int_in_range(0..=4)?), number: u.int_in_range(0..=3)? })
    }
}

/// A negotiated lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneInfo {
    /// Its channel and number.
    pub id: LaneId,
    /// Whether it has a connection.
    pub state: LaneState,
    /// How many of its dials have failed since it last opened.
    pub failures: u32,
    earliest_redial: Instant,
}

impl LaneInfo {
    const fn closed(id: LaneId) -> Self {
        Self { id, state: LaneState::Closed, failures: 0, earliest_redial: Instant::ZERO }
    }

    pub(crate) const fn connection(&self) -> Option<ConnectionId> {
        if let LaneState::Open(connection) = self.state { Some(connection) } else { None }
    }

    pub(crate) const fn is_open(&self) -> bool {
        self.connection().is_some()
    }
}

/// The state of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LaneState {
    /// The lane has no connection.
    Closed,
    /// This node is opening this connection.
    Dialing(ConnectionId),
    /// This connection carries the lane's messages.
    Open(ConnectionId),
}
