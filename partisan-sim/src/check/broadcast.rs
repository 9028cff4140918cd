//! Checks broadcasts: invariants at each step, and convergence after all faults are healed.
//!
//! This checks the messages of the [workload](crate::run::workload), which carry a [`Notice`], and
//! those of the applications' [stores](crate::world::store).

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::config::{BroadcastConfig, ManagerConfig, StoreConfig};
use partisan_proto::interface::{BroadcastTimer, Merged, Question, QuestionId, Response, Timer};
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::{HandlerId, HandlerName, Instance, MessageId};
use partisan_proto::wire::BroadcastMessage;
use partisan_proto::{Action, Duration, Event, Instant, Node, NodeId};

use super::payloads::Notice;
use super::{Checker, Violation, ViolationKind};
use crate::measure::Overlay;
use crate::world::store::{self, Entry};
use crate::world::{Step, World};

/// In larger clusters the links of broadcast trees are not checked at each step.
const MAX_CHECKED_NODES: usize = 32;

/// A delivery of a message to one node.
#[derive(Clone, Copy, Debug)]
struct Received {
    /// The receiver's start count at the time of the delivery.
    start: u32,
    instance: Instance,
    at: Instant,
}

/// A request to the store of one node to merge a message.
#[derive(Clone, Copy, Debug)]
struct Merge {
    /// The node's start count at the time of the request.
    start: u32,
    question: QuestionId,
    /// The earliest time at which the node may retry. `None` once the store has responded
    /// without a failure.
    retry_from: Option<Instant>,
}

/// Records which node received which broadcast. Clones share their state: one is added to the
/// world, and the other is queried.
#[doc(alias = "delivery log")]
#[derive(Clone, Debug, Default)]
pub struct Ledger(Rc<RefCell<LedgerState>>);

#[derive(Debug, Default)]
struct LedgerState {
    /// The newest delivery for each message and node.
    received: OrderedMap<MessageId, OrderedMap<usize, Received>>,
    /// The latest merge request, for each node and message.
    merges: OrderedMap<(usize, MessageId), Merge>,
    /// The message of each pending merge request, by node and query.
    questions: OrderedMap<(usize, QuestionId), MessageId>,
    handlers: OrderedMap<MessageId, HandlerId>,
    /// The message identifier of each numbered notice or entry.
    ids: OrderedMap<u64, MessageId>,
}

/// Checks the broadcast invariants at each step.
///
/// Between two restarts, a node delivers each message at most once, unchanged and to the right
/// handler. It repeats a merge request to a store only after a failure or a timeout. The links of a
/// tree match the neighbors, and each is either eager or lazy.
#[doc(alias = "broadcast checker")]
#[derive(Debug, Default)]
pub struct Watch(Ledger);

impl Watch {
    /// Creates a checker that records the deliveries in `ledger`.
    #[must_use]
    pub const fn new(ledger: Ledger) -> Self {
        Self(ledger)
    }
}

impl Checker for Watch {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let mut report = |(kind, text)| {
            found.push(Violation::new(kind, step.now, Some(step.node), text));
        };

        let mut state = self.0.0.borrow_mut();
        if let Some(Event::Answered { id, response: Response::Merge(merged) }) = step.told {
            state.on_merged(step, *id, *merged);
        }

        for action in step.actions {
            let (message, question) = match action {
                Action::DeliverBroadcast(message) => (message, None),
                Action::Ask { id, question: Question::Merge(message) } => (message, Some(*id)),
                _ => continue,
            };
            let stored = question.is_some();
            if state.record_delivery(step, world, message, question).is_none() {
                let text = format!("{} was delivered twice", message.id);
                report((ViolationKind::Duplicate, text));
            }
            if let Some(text) = state.integrity_error(world, message, stored) {
                report((ViolationKind::Altered, text));
            }
        }

        if world.hosts().len() <= MAX_CHECKED_NODES
            && let Some(text) = world.hosts()[step.node].node().and_then(link_error)
        {
            report((ViolationKind::Tree, text));
        }
    }
}

impl LedgerState {
    /// Records a delivery. Returns `None` if the node already had the message since its start.
    /// `question` is the request to merge it, if the delivery is to a store.
    fn record_delivery(
        &mut self,
        step: &Step<'_>,
        world: &World,
        message: &BroadcastMessage,
        question: Option<QuestionId>,
    ) -> Option<()> {
        let host = &world.hosts()[step.node];
        let start = host.starts();
        // While a node is starting, its host does not hold it yet.
        let instance = host.node().map_or(message.id.origin, Node::instance);
        self.handlers.entry(message.id).or_insert(message.handler);

        let Some(question) = question else {
            let nodes = self.received.entry(message.id).or_default();
            let before = nodes.insert(step.node, Received { start, instance, at: step.now });
            return before.is_none_or(|before| before.start != start).then_some(());
        };

        // A merge may be repeated only after a restart, or once its retry is due.
        let retry_from = Some(step.now + host.env.config.broadcast.question_timeout);
        self.questions.insert((step.node, question), message.id);
        let merge = Merge { start, question, retry_from };
        let before = self.merges.insert((step.node, message.id), merge);
        let is_due = before.is_none_or(|before| {
            before.start != start || before.retry_from.is_some_and(|from| from <= step.now)
        });
        // The origin must never merge its own message, because its store already has the entry.
        (is_due && message.id.origin != instance).then_some(())
    }

    /// Records a store's response to a merge request.
    fn on_merged(&mut self, step: &Step<'_>, question: QuestionId, merged: Merged) {
        let Some(id) = self.questions.remove(&(step.node, question)) else { return };
        if let Some(merge) = self.merges.get_mut(&(step.node, id))
            && merge.question == question
        {
            // A failed merge may be retried at once, and any other must never be repeated.
            let retry_from = merge.retry_from.filter(|_| merged == Merged::Failed);
            merge.retry_from = retry_from.map(|timeout| timeout.min(step.now));
        }
    }

    /// Returns an error if a message is corrupted or was delivered to the wrong handler.
    fn integrity_error(
        &mut self,
        world: &World,
        message: &BroadcastMessage,
        stored: bool,
    ) -> Option<String> {
        let id = message.id;
        let payload = &message.payload;
        let is_for_store = message.handler == store::handler();
        if stored != message.stored || (is_for_store && !stored) {
            return Some(format!("{id} was delivered to the wrong handler, {}", message.handler));
        }
        // Only the payloads of the simulator's own store have a known format.
        if stored && !is_for_store {
            return None;
        }

        let (from, number) = if stored {
            let entry = Entry::of_subject(&message.key);
            let entry = entry.filter(|entry| entry.payload() == *payload);
            (None, entry.map(|entry| entry.version))
        } else {
            let notice = Notice::read(payload);
            (notice.map(|notice| notice.from), notice.map(|notice| notice.number))
        };
        // Tests may broadcast other payloads, which are not checked.
        let number = match number {
            Some(number) => number,
            None if stored || payload.starts_with(&Notice::MAGIC) => {
                return Some(format!("{id} was corrupted in transit: {payload:?}"));
            }
            None => return None,
        };

        let origin = world.number(id.origin.node);
        if origin.is_none() || from.is_some_and(|from| origin != Some(from as usize)) {
            return Some(format!("{id} was sent by node {from:?}"));
        }
        let first = *self.ids.entry(number).or_insert(id);
        (first != id).then(|| format!("{id} has the same content as {first}"))
    }
}

/// Returns an error if a node's eager and lazy links overlap or do not match its neighbors.
fn link_error(node: &Node) -> Option<String> {
    let tree = node.broadcast_tree(node.instance().node);
    let all = || tree.eager.iter().chain(&tree.lazy);
    // A node without broadcasts has no trees.
    all().next()?;
    let distinct: OrderedSet<&NodeId> = all().collect();
    if distinct.len() < all().count() {
        return Some(format!("is eager and lazy to the same neighbor: {tree:?}"));
    }
    let neighbors: OrderedSet<NodeId> = node.neighbors().iter().map(|other| other.node).collect();
    if let Some(non_neighbor) = all().find(|link| !neighbors.contains(link)) {
        return Some(format!("has a link to {non_neighbor}, which is not a neighbor"));
    }
    let config = node.config();
    // In a full mesh with more than `max_links` neighbors, not every neighbor needs a link.
    let needs_all_links =
        !config.manager.is_full_mesh() || neighbors.len() <= config.broadcast.max_links;
    let missing = neighbors.iter().find(|node| !distinct.contains(node));
    missing.filter(|_| needs_all_links).map(|node| format!("has no link to its neighbor {node}"))
}

/// The connected components of the overlay, each with its live nodes.
#[must_use]
pub fn components(world: &World) -> Vec<Vec<usize>> {
    let overlay = Overlay::of(world);
    let mut parts: Vec<Vec<usize>> = Vec::new();
    for (place, component) in overlay.component_of_each().into_iter().enumerate() {
        let component = component as usize;
        parts.resize(parts.len().max(component + 1), Vec::new());
        parts[component].push(overlay.node(place));
    }
    parts.retain(|component| !component.is_empty());
    parts
}

/// Checks that broadcasts have converged. Returns the first missing delivery or diverged store.
///
/// A message that one node still holds must reach every node of its connected component. A node
/// holds a message if it received it in its current incarnation and still has it in its cache.
#[must_use]
pub fn problem(world: &World, ledger: &Ledger) -> Option<Violation> {
    let state = ledger.0.borrow();
    let violation = |node, text| {
        let kind = ViolationKind::Undelivered;
        Some(Violation::new(kind, world.now(), Some(node), text))
    };

    for component in components(world) {
        // Every node must have each message that a node of its component holds.
        for (id, received) in &state.received {
            let holder = component.iter().find(|node| is_held(world, **node, received.get(node)));
            let Some(holder) = holder else { continue };
            let handler = state.handlers.get(id).copied();
            let lacks = |node: &&usize| {
                let start = world.hosts()[**node].starts();
                let handles = handler.is_some_and(|handler| handles(world, **node, handler));
                // A node that lost its state and whose clock went back may reuse an earlier
                // incarnation. It then treats the messages of that incarnation as its own.
                let running = world.hosts()[**node].node();
                let is_origin = running.is_some_and(|node| node.instance() == id.origin);
                handles
                    && !is_origin
                    && received.get(*node).is_none_or(|received| received.start != start)
            };
            if let Some(node) = component.iter().find(lacks) {
                return violation(*node, format!("lacks {id}, which node {holder} has"));
            }
        }

        // All stores of a component must be equal.
        let first = component.first().copied().unwrap_or_default();
        let other = component.iter().find(|node| world.store(**node) != world.store(first));
        if let Some(node) = other
            && has_store(world, first)
        {
            let node_store = world.store(*node);
            let first_store = world.store(first);
            let text = format!("stores {node_store:?}, but node {first} stores {first_store:?}");
            return violation(*node, text);
        }
    }
    None
}

/// Whether a node has this handler.
fn handles(world: &World, number: usize, handler: HandlerId) -> bool {
    let node = world.hosts()[number].node();
    let default = BroadcastConfig::DEFAULT_HANDLER.parse().ok();
    node.is_some_and(|node| {
        let named = node.config().broadcast.handlers.keys().chain(&default);
        named.into_iter().any(|name: &HandlerName| HandlerId::of(name) == handler)
    })
}

/// Whether a node will keep a message in its cache long enough to disseminate it.
fn is_held(world: &World, number: usize, received: Option<&Received>) -> bool {
    let host = &world.hosts()[number];
    let Some((node, received)) = host.node().zip(received) else {
        return false;
    };
    let age = world.now().since(received.at);
    let max_age = node.config().broadcast.cache.age;
    received.start == host.starts()
        && received.instance == node.instance()
        && age + MAX_DISSEMINATION_TIME < max_age
}

/// How long the last copy of a message may take to reach all nodes.
const MAX_DISSEMINATION_TIME: Duration = Duration::from_secs(100);

/// Whether the application on a node stores messages.
fn has_store(world: &World, number: usize) -> bool {
    let node = world.hosts()[number].node();
    node.is_some_and(|node| {
        let mut handlers = node.config().broadcast.handlers.values();
        handlers.any(|options| options.store == StoreConfig::Application)
    })
}

/// How long after the last message a node may keep broadcast state. After that, its caches must be
/// empty, its trees expired and its heartbeats stopped.
#[must_use]
pub fn forgotten_after(config: &BroadcastConfig) -> Duration {
    let longest = config.idle_timeout.max(config.cache.age);
    let heartbeats = config.heartbeat_interval * 5;
    // A node requests a missing message twice before it abandons the message.
    (longest + longest / 4) * 2 + heartbeats + config.exchange.deadline
}

/// Returns broadcast state that a node still has after [`forgotten_after`]: a per-sender tree, or
/// any timer except the one for anti-entropy exchanges.
#[must_use]
pub fn leak(world: &World) -> Option<Violation> {
    let leaked_state = |number: usize| {
        let node = world.hosts()[number].node()?;
        let text = leaked_state(world, node)?;
        Some(Violation::new(ViolationKind::Leak, world.now(), Some(number), text))
    };
    world.live().find_map(leaked_state)
}

/// Describes a broadcast timer or per-sender tree that `node` still has. A node with a store may
/// keep its exchange timer.
fn leaked_state(world: &World, node: &Node) -> Option<String> {
    let has_store = has_store(world, world.number(node.instance().node)?);
    let timer = node.timers().find(|(_, timer)| match timer {
        Timer::Broadcast(BroadcastTimer::Exchange) => !has_store,
        Timer::Broadcast(_) => true,
        _ => false,
    });
    if let Some((at, timer)) = timer {
        return Some(format!("{timer:?} is still set, for {at}"));
    }

    let roots = world.hosts().iter().map(|host| host.name().id());
    let stale_root = roots.into_iter().find(|root| node.broadcast_tree(*root).own);
    stale_root.map(|root| format!("still has a tree for {root}"))
}

/// Whether nodes replace neighbors by cheaper ones from time to time (X-BOT). The new neighbor
/// takes over the link's role in the trees. Until the next heartbeat a tree may therefore have a
/// gap or a cycle. Announcements reach the nodes that the tree misses.
#[must_use]
pub fn exchanges_neighbors(world: &World) -> bool {
    world.hosts().iter().any(|host| match &host.env.config.manager {
        ManagerConfig::HyParView(config) => config.xbot.is_some(),
        _ => false,
    })
}

/// Checks that the eager links for `root` form a spanning tree of its connected component.
///
/// Call it in a quiescent cluster, after several broadcasts. Each eager link must be eager at both
/// ends. Without heartbeats, a link may be eager only toward the sender, because no message travels
/// that way. In that case this checks nothing, and callers check only the copies per message.
#[doc(alias = "check spanning tree")]
#[must_use]
pub fn crooked(world: &World, root: usize) -> Option<Violation> {
    let component = components(world).into_iter().find(|component| component.contains(&root))?;
    let id = world.hosts()[root].name().id();
    world.hosts()[root].node()?.broadcast_tree(id).root?;

    let mut links = OrderedSet::new();
    for number in &component {
        let node = world.hosts()[*number].node()?;
        for eager in node.broadcast_tree(id).eager {
            links.insert((*number, world.number(eager)?));
        }
    }

    let violation =
        |node, text| Some(Violation::new(ViolationKind::Tree, world.now(), Some(node), text));
    if let Some((a, b)) = links.iter().find(|(a, b)| !links.contains(&(*b, *a))) {
        return violation(*a, format!("is eager to node {b} for {root}, but not vice versa"));
    }

    // A spanning tree of n nodes has n - 1 edges, and `links` holds each in both directions.
    if links.len() != 2 * (component.len() - 1) {
        let text =
            format!("{} nodes have {} eager links: {links:?}", component.len(), links.len() / 2);
        return violation(root, text);
    }

    // The eager links must also reach every node from the root.
    let mut reached = OrderedSet::from_iter([root]);
    let mut frontier = vec![root];
    while let Some(node) = frontier.pop() {
        let next = links.range((node, 0)..=(node, usize::MAX)).map(|(_, next)| *next);
        frontier.extend(next.filter(|next| reached.insert(*next)));
    }
    let cut_off = component.iter().find(|node| !reached.contains(node))?;
    violation(*cut_off, format!("is not in the tree of node {root}"))
}

/// An upper bound on the frames that idle nodes send for anti-entropy within `seconds`.
#[must_use]
pub fn frames_at_rest(world: &World, seconds: u64) -> u64 {
    let stores = world.live().filter(|node| has_store(world, *node)).count() as u64;
    // At most one exchange every 5 s, with one request and one reply.
    stores * (seconds / 5 + 1) * 2
}
