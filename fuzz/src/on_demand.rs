//! Two nodes with sessions on demand. Their session moves into and out of the overlay while the
//! script forges on-demand messages. In the end they must agree on whether it is in the overlay.

use std::sync::Arc;

use arbitrary::Arbitrary;
use bytes::Bytes;
use partisan_proto::config::OnDemandConfig;
use partisan_proto::driver::queues::Room;
use partisan_proto::internals::wire::OnDemandMessage;
use partisan_proto::types::Ticket;
use partisan_proto::wire::{ControlMessage, Destination, Frame, ProcessMessage};
use partisan_proto::{ChannelId, Command, Config, Duration, Event, NodeId, Send};

use crate::arena::{Arena, Outcome};
use crate::watch::{Watched, config, manager, tags};

/// The nodes must agree for this many consecutive ticks, so that a flapping link fails the check.
const MIN_STREAK: u32 = 8;
const MAX_STEPS: usize = 100;
const TICK: Duration = Duration::from_millis(250);
/// Longer than a graceful disconnect, the idle timeout and failure detection take.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Arbitrary)]
pub(crate) struct Script {
    manager: u8,
    #[arbitrary(with = crate::steps::decode)]
    steps: Vec<Step>,
}

/// One fuzzer step. A leading boolean selects the node.
#[derive(Debug, Arbitrary)]
enum Step {
    /// In units of 10 ms.
    Wait(u8),
    /// This many pending frames and dials are handled, in order.
    Run(u8),
    Settle,
    Cut(u8),
    Join(bool),
    Remove(bool),
    Leave(bool),
    Send(bool),
    /// The driver reports that a sender requires (`true`) or prefers (`false`) a session.
    Want(bool, bool),
    /// A node gets a message that its peer did not send.
    Stray(bool, OnDemandMessage),
    /// A node gets an end marker that its peer did not send, on one of the lanes.
    StrayMarker(bool, u8, u8),
    Room(bool, u8, Room),
}

pub(crate) fn run(script: &Script) -> Outcome {
    let (manager, roles) = manager(script.manager);
    let on_demand = OnDemandConfig { idle: 2 * TICK, max_sessions: 1, ..OnDemandConfig::enabled() };
    let config = Arc::new(Config { manager, on_demand, ..Config::clone(&config(false)) });
    let start = |node: usize| {
        Watched::start_as(["a", "b"][node], 1 + node as u16, config.clone(), tags(roles[node]))
    };
    let mut arena = Arena::new([start(0), start(1)]);
    arena.join(false);
    arena.settle();
    script.steps.iter().take(MAX_STEPS).for_each(|next| apply(&mut arena, next));
    let mut streak = 0;
    let agrees = |_| {
        arena.wait(TICK);
        arena.settle();
        streak = if session_state(&arena, 0) == session_state(&arena, 1) { streak + 1 } else { 0 };
        streak == MIN_STREAK
    };
    assert!(
        (0..AGREEMENT_TIMEOUT.div_duration_f64(TICK) as u32).any(agrees),
        "the session is one-sided"
    );
    arena.end()
}

fn peer_of(arena: &Arena, node: usize) -> NodeId {
    arena.nodes[1 - node].node.instance().node
}

/// Whether a node has a session with its peer, and whether that is in the overlay.
fn session_state(arena: &Arena, node: usize) -> (bool, bool) {
    let routes = arena.nodes[node].node.routes();
    let peer = peer_of(arena, node);
    (routes.session(peer).is_some(), routes.peer(peer).is_some())
}

fn apply(arena: &mut Arena, next: &Step) {
    let node = match *next {
        Step::Wait(span) => return arena.wait(Duration::from_millis(10) * span.into()),
        Step::Run(times) => return (0..times % 16).for_each(|_| arena.proceed()),
        Step::Settle => return arena.settle(),
        Step::Cut(link) => return arena.cut(link),
        Step::Join(node) => return arena.join(node),
        Step::Remove(node)
        | Step::Leave(node)
        | Step::Send(node)
        | Step::Want(node, _)
        | Step::Stray(node, _)
        | Step::StrayMarker(node, ..)
        | Step::Room(node, ..) => usize::from(node),
    };
    if let Some(event) = event(arena, node, next) {
        arena.handle(node, event);
    }
}

fn event(arena: &Arena, node: usize, next: &Step) -> Option<Event> {
    let peer = peer_of(arena, node);
    let session = arena.nodes[node].node.routes().session(peer);
    let lane = |pick: u8| session?.connections().nth(1 + usize::from(pick % 3));
    let command = |command| Event::Command { ticket: Ticket(0), command };
    Some(match *next {
        Step::Remove(_) => command(Command::Remove(peer)),
        Step::Leave(_) => command(Command::Leave),
        Step::Send(_) => command(Command::Send(Send {
            to: peer,
            channel: ChannelId::DEFAULT,
            key: None,
            destination: Destination::Inbox,
            relay: false,
            payload: Bytes::new(),
        })),
        Step::Want(_, true) => Event::SessionWanted { node: peer },
        Step::Want(_, false) => Event::SessionPreferred { node: peer },
        Step::Stray(_, message) => {
            let frame = Frame::Control(ControlMessage::OnDemand(Box::new(message)));
            Event::Received { connection: session?.anchor, frame }
        }
        Step::StrayMarker(_, pick, round) => {
            let marker = ProcessMessage::Settle { number: u64::from(round % 3) };
            Event::Received { connection: lane(pick)?, frame: Frame::Signal(Box::new(marker)) }
        }
        Step::Room(_, pick, room) => Event::Room { connection: lane(pick)?, room },
        _ => return None,
    })
}
