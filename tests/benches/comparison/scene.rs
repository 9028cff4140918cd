//! A scene, and its description in words.

use std::fmt;
use std::time::Duration;

use crate::common::Overlay;

/// All that happens in a run. Times count from the start of the first machine.
#[derive(Clone, Debug)]
pub(crate) struct Scene {
    pub(crate) overlay: Overlay,
    /// Whether the chain of a static overlay is closed.
    pub(crate) is_ring: bool,
    /// How many of the first machines are contacts, and the servers of a star.
    pub(crate) contacts: usize,
    pub(crate) has_sessions_on_demand: bool,
    /// When each machine starts.
    pub(crate) starts: Vec<Duration>,
    pub(crate) latency: Duration,
    pub(crate) limit: Option<Limit>,
    pub(crate) sites: Option<Sites>,
    /// The bytes per second that each machine can send in all.
    pub(crate) uplink: Option<u64>,
    /// Replaces the default `broadcast.cache.age`, so that a short scene outlasts it.
    pub(crate) cache_age: Option<Duration>,
    pub(crate) loads: Vec<Load>,
    pub(crate) faults: Vec<Fault>,
}

/// A limit on each connection of one machine, in both directions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(crate) machine: usize,
    pub(crate) bytes_per_second: u64,
}

/// Two sites, whose connections share one link. The machines from `first_far` on are at the second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sites {
    pub(crate) first_far: usize,
    pub(crate) bytes_per_second: u64,
}

/// Each sender sends a `burst` of items at once, and then `steady` ones, one in each `interval`.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    pub(crate) traffic: Traffic,
    pub(crate) senders: Vec<usize>,
    pub(crate) receivers: Vec<usize>,
    /// Without a time, the load begins at each start of its sender.
    pub(crate) begins: Option<Duration>,
    pub(crate) burst: u32,
    pub(crate) steady: u32,
    pub(crate) size: usize,
    pub(crate) interval: Duration,
    /// How many operations a sender keeps open.
    pub(crate) concurrency: u32,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Traffic {
    Messages {
        relay: bool,
    },
    Acknowledged {
        relay: bool,
        ordered: bool,
    },
    CausalMessages,
    LatestValues,
    Casts,
    Calls,
    FunctionCalls,
    Streams,
    Monitors,
    PoolCalls,
    KeyedCalls,
    Leases,
    Broadcasts,
    Publications,
    GroupMessages,
    /// The sender subscribes to a new topic, and a receiver then publishes to it.
    Subscriptions,
    /// The sender registers a name, and a receiver then looks it up.
    ClusterNames,
    Presences,
    Roster,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) at: Duration,
    pub(crate) machine: usize,
    pub(crate) kind: FaultKind,
    /// How long a pause, a cut or an outage lasts.
    pub(crate) span: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum FaultKind {
    Pause,
    /// Resets the connections with one machine, or with all.
    Reset(Option<usize>),
    /// Cuts the link to one machine, or to all.
    Cut(Option<usize>),
    /// Cuts the links between the earlier machines, and this and the later ones.
    Split,
    PowerLoss,
    Kill,
    Restart,
    /// The machine drops its subscriptions and other receivers.
    Unsubscribe,
}

impl Scene {
    pub(crate) fn nodes(&self) -> usize {
        self.starts.len()
    }

    pub(crate) fn has(&self, traffic: Traffic) -> bool {
        self.loads.iter().any(|load| load.traffic == traffic)
    }

    /// When the last machine has started, the last item is due and the last fault has ended.
    pub(crate) fn end(&self) -> Duration {
        let last_start = self.starts.iter().copied().max().unwrap_or_default();
        let loads = self.loads.iter().map(|it| it.begins.unwrap_or(last_start) + it.span());
        let faults = self.faults.iter().map(|it| it.at + it.span);
        loads.chain(faults).fold(last_start, Duration::max)
    }
}

impl Load {
    pub(crate) fn span(&self) -> Duration {
        self.interval * self.steady
    }

    /// When the item with this number is due, counted from the load's beginning.
    pub(crate) fn offset(&self, turn: u32) -> Duration {
        self.interval * (turn + 1).saturating_sub(self.burst)
    }
}

impl Traffic {
    /// Whether an item is for all receivers, and not for one of them.
    pub(crate) const fn is_for_all(self) -> bool {
        self.is_state()
            || matches!(self, Self::Broadcasts | Self::Publications | Self::GroupMessages)
    }

    /// Whether an item lasts as long as its sender, so that later receivers must get it too.
    pub(crate) const fn is_state(self) -> bool {
        matches!(self, Self::Presences | Self::Roster)
    }

    /// Whether an operation returns only after another node has replied.
    pub(crate) const fn awaits_reply(self) -> bool {
        !self.is_for_all()
            && !matches!(self, Self::Messages { .. } | Self::LatestValues | Self::Casts)
    }

    /// Whether it works between nodes that have no session.
    pub(crate) const fn is_relayed(self) -> bool {
        match self {
            Self::Messages { relay } | Self::Acknowledged { relay, .. } => relay,
            Self::Subscriptions | Self::ClusterNames => true,
            _ => self.is_for_all(),
        }
    }
}

impl fmt::Display for Scene {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  {} nodes ", self.nodes())?;
        match self.overlay {
            Overlay::Mesh => write!(f, "in a mesh")?,
            Overlay::HyParView => write!(f, "under HyParView")?,
            Overlay::Scamp => write!(f, "under SCAMP")?,
            Overlay::Star => write!(f, "in a star, of which the first {} serve", self.contacts)?,
            Overlay::Static if self.is_ring => write!(f, "in a ring")?,
            Overlay::Static => write!(f, "in a chain")?,
        }
        let on_demand = if self.has_sessions_on_demand { ", with sessions on demand" } else { "" };
        writeln!(f, ", {:.1?} one way{on_demand}", self.latency)?;
        writeln!(f, "  they start at {:.2?}", self.starts)?;

        if let Some(Limit { machine, bytes_per_second }) = self.limit {
            writeln!(f, "  the links of n{machine} carry {} kbit/s", bytes_per_second / 125)?;
        }
        if let Some(Sites { first_far, bytes_per_second }) = self.sites {
            let kilobits = bytes_per_second / 125;
            writeln!(f, "  the nodes from n{first_far} on share a link of {kilobits} kbit/s")?;
        }
        if let Some(bytes_per_second) = self.uplink {
            writeln!(f, "  each uplink carries {} kbit/s", bytes_per_second / 125)?;
        }
        if let Some(age) = self.cache_age {
            writeln!(f, "  broadcasts are cached for {age:?}")?;
        }
        for (number, load) in self.loads.iter().enumerate() {
            writeln!(f, "  load {number}: {load}")?;
        }
        self.faults.iter().try_for_each(|fault| writeln!(f, "  {fault}"))
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            traffic, senders, receivers, burst, steady, size, interval, concurrency, ..
        } = self;
        if *traffic == Traffic::Roster {
            return write!(f, "all nodes follow the roster");
        }
        match self.begins {
            Some(at) => write!(f, "from {at:.3?} on")?,
            None => write!(f, "from their start on")?,
        }
        write!(f, ", nodes {senders:?} each send {traffic:?} of {size} bytes to {receivers:?}: ")?;
        write!(
            f,
            "{burst} at once and {steady} more, {interval:.0?} apart, {concurrency} open at most"
        )
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, machine, kind, span } = *self;
        let whom = |other: Option<usize>| other.map_or_else(|| "all".into(), |it| format!("n{it}"));
        write!(f, "at {at:.3?}, n{machine} ")?;
        match kind {
            FaultKind::Pause => write!(f, "pauses for {span:.1?}"),
            FaultKind::Reset(other) => write!(f, "has its connections with {} reset", whom(other)),
            FaultKind::Cut(other) => write!(f, "is cut off from {} for {span:.1?}", whom(other)),
            FaultKind::Split => write!(f, "and the later nodes are split off for {span:.1?}"),
            FaultKind::PowerLoss => write!(f, "loses power for {span:.1?}"),
            FaultKind::Kill => write!(f, "is killed, and starts again after {span:.1?}"),
            FaultKind::Restart => write!(f, "shuts down, and starts again after {span:.1?}"),
            FaultKind::Unsubscribe => write!(f, "stops receiving"),
        }
    }
}
