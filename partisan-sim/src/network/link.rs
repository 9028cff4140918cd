//! One connection, with two ends and two directions.

use std::collections::VecDeque;
use std::sync::Arc;

use partisan_proto::types::{CloseReason, ConnectionId};
use partisan_proto::wire::Frame;
use partisan_proto::{Address, Duration, Instant};

/// A generational index into the network's connection table. It goes stale when its slot is reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkRef {
    pub(super) slot: u32,
    pub(super) generation: u32,
}

/// One of the two ends of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// The end that dialed.
    Dialler = 0,
    /// The end that accepted.
    Listener = 1,
}

impl Side {
    /// The end at which the connection has this identifier.
    pub(super) const fn of(id: ConnectionId) -> Self {
        match id.is_dialled() {
            true => Self::Dialler,
            false => Self::Listener,
        }
    }

    pub(super) const fn other(self) -> Self {
        match self {
            Self::Dialler => Self::Listener,
            Self::Listener => Self::Dialler,
        }
    }
}

/// A handle to a frame in flight: its slot in the network's frame slab.
#[doc(alias = "frame handle")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Parcel(u32);

/// A slab of the frames in flight.
///
/// Few frames are in flight at a time and freed slots are reused first, so the slab stays in the
/// CPU cache. Queued events stay small, because they hold only a slot index.
#[derive(Debug, Default)]
pub(super) struct FrameSlab {
    frames: Vec<Option<Frame>>,
    free: Vec<u32>,
}

impl FrameSlab {
    pub(super) fn put(&mut self, frame: Frame) -> Parcel {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.frames.push(None);
            (self.frames.len() - 1) as u32
        });
        self.frames[slot as usize] = Some(frame);
        Parcel(slot)
    }

    /// Takes a frame out. Each frame can be taken once.
    pub(super) fn take(&mut self, parcel: Parcel) -> Option<Frame> {
        let frame = self.frames[parcel.0 as usize].take()?;
        self.free.push(parcel.0);
        Some(frame)
    }
}

/// A scheduled event of a connection.
#[derive(Debug)]
pub(crate) enum Signal {
    /// A dial's first packet (TCP's SYN) reaches the address.
    #[doc(alias = "SYN")]
    Knock(LinkRef),
    /// The acceptance of a dial (TCP's SYN-ACK) reaches the dialing node.
    #[doc(alias = "SYN-ACK")]
    Answer(LinkRef),
    /// The current address failed, so the next one is tried.
    NextAddress(LinkRef, partisan_proto::types::OpenError),
    /// A frame reaches the end opposite to `from`.
    Arrive {
        /// The connection.
        link: LinkRef,
        /// The end that sent the frame.
        from: Side,
        /// The frame's sequence number in this direction, from 0.
        number: u32,
        /// The length of the frame in bytes.
        size: u32,
        /// The frame.
        frame: Parcel,
    },
    /// A part of a long frame has reached the end opposite to `from`.
    Part {
        /// The connection.
        link: LinkRef,
        /// The end that sends the frame.
        from: Side,
        /// When the last part arrives.
        until: Instant,
    },
    /// A close notification (TCP's FIN or RST) reaches the end opposite to `from`.
    Notice {
        /// The connection.
        link: LinkRef,
        /// The end that closed the connection or disappeared.
        from: Side,
        /// The reason that is reported to the other end.
        reason: CloseReason,
    },
    /// The next stalled frame from this side is delivered.
    Release(LinkRef, Side),
    /// The retransmission timeout expires: the sender closes if its frames are still stuck.
    #[doc(alias = "retransmission timeout")]
    GiveUp(LinkRef, Side),
    /// The send buffer on this side is full, so the sender must pause.
    Congested(LinkRef, Side),
    /// The sender on this side may send again.
    Drained(LinkRef, Side),
}

/// The state of a connection at one end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndState {
    /// The connection is not established yet.
    Dialing,
    Open,
    Closed,
}

#[derive(Debug)]
pub(super) struct End {
    pub(super) node: u32,
    pub(super) id: ConnectionId,
    pub(super) state: EndState,
}

/// A frame or close notification that a fault is holding back.
#[derive(Debug)]
pub(super) enum Held {
    Frame { number: u32, size: u32, frame: Frame },
    Notice(CloseReason),
}

/// One direction of a connection.
#[derive(Debug)]
pub(super) struct Direction {
    /// When the last frame or close notification arrives. Later ones must not overtake it.
    pub(super) last_arrival: Instant,
    /// How many frames were sent.
    pub(super) sent: u32,
    /// How many frames arrived.
    pub(super) arrived: u32,
    /// Frames with this sequence number or a higher one are lost.
    pub(super) cut: u32,
    /// Bytes that were sent and have not arrived.
    pub(super) in_flight: u32,
    pub(super) congested: bool,
    /// Whether the close notification is lost too.
    pub(super) close_lost: bool,
    /// Whether a [`Signal::Release`] is scheduled.
    pub(super) releasing: bool,
    /// Whether a [`Signal::GiveUp`] is scheduled.
    pub(super) timeout_armed: bool,
}

impl Default for Direction {
    fn default() -> Self {
        Self {
            last_arrival: Instant::ZERO,
            sent: 0,
            arrived: 0,
            // The connection is not cut, so no frame is lost.
            cut: u32::MAX,
            in_flight: 0,
            congested: false,
            close_lost: false,
            releasing: false,
            timeout_armed: false,
        }
    }
}

/// Rarely needed connection state, which is boxed to keep [`Link`] small.
#[derive(Debug, Default)]
pub(super) struct ColdState {
    dial: Option<Dial>,
    /// For each sending side: when it finishes transmitting, if its bandwidth is limited.
    busy_until: [Instant; 2],
    /// For each sending side: the frames and close notifications that a fault is holding back.
    held: [VecDeque<Held>; 2],
}

impl ColdState {
    pub(super) fn of(dial: Dial) -> Self {
        Self { dial: Some(dial), ..Self::default() }
    }
}

/// A dial in progress.
#[derive(Debug)]
pub(super) struct Dial {
    pub(super) addresses: Arc<[Address]>,
    pub(super) timeout: Duration,
    /// The index of the address that is being tried.
    pub(super) attempt: usize,
    pub(super) began: Instant,
}

/// One connection in two cache lines: the first has the ends, the second the frames in flight.
#[derive(Debug)]
#[repr(C, align(64))]
pub(super) struct Link {
    pub(super) generation: u32,
    pub(super) packets: u32,
    /// An input to every random choice about this connection. It is independent of the other events
    /// in the run.
    pub(super) key: u64,
    pub(super) ends: [End; 2],
    pub(super) cold: Option<Box<ColdState>>,
    /// For each sending side.
    pub(super) directions: [Direction; 2],
}

const _: () = assert!(size_of::<Link>() <= 128);

impl Link {
    pub(super) fn dial(&self) -> Option<&Dial> {
        self.cold.as_ref()?.dial.as_ref()
    }

    pub(super) fn dial_mut(&mut self) -> Option<&mut Dial> {
        self.cold.as_mut()?.dial.as_mut()
    }

    /// Clears the dial state after success or failure, and frees the [`ColdState`] if it is unused.
    pub(super) fn end_dial(&mut self) {
        if let Some(cold) = &mut self.cold {
            cold.dial = None;
            let held = cold.held.iter().any(|held| !held.is_empty());
            if !held && cold.busy_until == [Instant::ZERO; 2] {
                self.cold = None;
            }
        }
    }

    /// Whether a fault is holding back frames from this side.
    pub(super) fn is_held(&self, from: Side) -> bool {
        self.cold.as_ref().is_some_and(|cold| !cold.held[from as usize].is_empty())
    }

    pub(super) fn hold(&mut self, from: Side, item: Held) {
        self.cold.get_or_insert_default().held[from as usize].push_back(item);
    }

    /// Pops the first held frame or close notification from this side.
    pub(super) fn next_held(&mut self, from: Side) -> Option<Held> {
        self.cold.as_mut()?.held[from as usize].pop_front()
    }

    /// When this side finishes transmitting, if its bandwidth is limited.
    pub(super) fn busy_until_mut(&mut self, from: Side) -> &mut Instant {
        &mut self.cold.get_or_insert_default().busy_until[from as usize]
    }

    pub(super) const fn end(&self, side: Side) -> &End {
        &self.ends[side as usize]
    }

    pub(super) const fn end_mut(&mut self, side: Side) -> &mut End {
        &mut self.ends[side as usize]
    }

    pub(super) const fn direction_mut(&mut self, from: Side) -> &mut Direction {
        &mut self.directions[from as usize]
    }

    pub(super) fn is_closed(&self) -> bool {
        self.ends.iter().all(|end| end.state == EndState::Closed)
    }
}
