//! Counts the frames of a cluster and their bytes, by kind.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::internals::wire::{OnDemandMessage, PlumtreeMessage};
use partisan_proto::processes::groups::GROUP_SERVER;
use partisan_proto::wire::{self, ControlMessage, Frame};

use crate::network::rules::Verdict;
use crate::world::World;

/// The purpose of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Frames that open a session, or take one into the overlay.
    Handshakes,
    Overlay,
    Broadcasts,
    Announcements,
    /// Plumtree heartbeats, grafts, prunes and anti-entropy.
    Trees,
    /// Messages of group servers to their peers.
    Groups,
    GroupsRelayed,
    /// All other messages and calls to peers.
    Topics,
    TopicsRelayed,
    RelayNotices,
    Monitors,
}

impl Kind {
    /// Classifies a frame. Returns `None` for pings and pongs, which are not counted.
    fn of(frame: &Frame) -> Option<Self> {
        Some(match frame {
            Frame::Control(message) => match message {
                ControlMessage::Ping { .. } | ControlMessage::Pong { .. } => return None,
                ControlMessage::Confirm(_) | ControlMessage::Accept(_) => Self::Handshakes,
                ControlMessage::OnDemand(it) if matches!(**it, OnDemandMessage::Knock { .. }) => {
                    Self::Handshakes
                }
                ControlMessage::Plumtree(PlumtreeMessage::IHave(_)) => Self::Announcements,
                ControlMessage::Plumtree(_) => Self::Trees,
                ControlMessage::Relay(_) => Self::RelayNotices,
                ControlMessage::Process(_) => Self::Monitors,
                _ => Self::Overlay,
            },
            Frame::Hello(_) | Frame::Refuse(_) => Self::Handshakes,
            Frame::Broadcast(_) => Self::Broadcasts,
            Frame::Signal(_) => Self::Monitors,
            Frame::App { destination, .. } if destination.as_name() == Some(GROUP_SERVER) => {
                Self::Groups
            }
            Frame::Relayed { header, .. } => match header.destination.as_name() {
                Some(GROUP_SERVER) => Self::GroupsRelayed,
                _ => Self::TopicsRelayed,
            },
            _ => Self::Topics,
        })
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Handshakes => "handshakes",
            Self::Overlay => "overlay",
            Self::Broadcasts => "broadcasts",
            Self::Announcements => "announcements",
            Self::Trees => "trees",
            Self::Groups => "groups",
            Self::GroupsRelayed => "groups, relayed",
            Self::Topics => "topics",
            Self::TopicsRelayed => "topics, relayed",
            Self::RelayNotices => "relay notices",
            Self::Monitors => "monitors",
        }
    }
}

/// The frames and bytes of each kind.
#[derive(Debug, Default)]
pub(super) struct Traffic(OrderedMap<Kind, (f64, f64)>);

impl Traffic {
    pub(super) fn kinds(&self) -> impl Iterator<Item = (Kind, f64, f64)> {
        self.0.iter().map(|(kind, (frames, bytes))| (*kind, *frames, *bytes))
    }

    pub(super) fn has_handshakes(&self) -> bool {
        self.0.contains_key(&Kind::Handshakes)
    }

    pub(super) fn has_broadcasts(&self) -> bool {
        [Kind::Broadcasts, Kind::Trees].iter().any(|kind| self.0.contains_key(kind))
    }

    pub(super) fn times(&self, factor: f64) -> Self {
        let scale = |(kind, frames, bytes)| (kind, (frames * factor, bytes * factor));
        Self(self.kinds().map(scale).collect())
    }

    pub(super) fn add(&mut self, other: &Self) {
        other.kinds().for_each(|(kind, frames, bytes)| self.count(kind, frames, bytes));
    }

    fn count(&mut self, kind: Kind, frames: f64, bytes: f64) {
        let sum = self.0.entry(kind).or_default();
        *sum = (sum.0 + frames, sum.1 + bytes);
    }
}

/// Observes and counts every frame in a world.
#[derive(Debug)]
pub(super) struct Meter {
    traffic: Rc<RefCell<Traffic>>,
    /// If set, only the frames from and to this node are counted.
    pub(super) node: Rc<Cell<Option<usize>>>,
}

impl Meter {
    pub(super) fn attach(world: &mut World) -> Self {
        let traffic = Rc::<RefCell<Traffic>>::default();
        let mut buffer = Vec::new();
        let node = Rc::<Cell<Option<usize>>>::default();
        let counted = traffic.clone();
        let only = node.clone();

        world.rule(move |sent| {
            let counts = only.get().is_none_or(|node| sent.from == node || sent.to == node);
            if counts && let Some(kind) = Kind::of(sent.frame) {
                buffer.clear();
                wire::encode(sent.frame, &mut buffer);
                counted.borrow_mut().count(kind, 1.0, buffer.len() as f64);
            }
            Verdict::Pass
        });
        Self { traffic, node }
    }

    /// Returns the traffic since the last call, and resets the counts.
    pub(super) fn take(&self) -> Traffic {
        self.traffic.take()
    }
}
