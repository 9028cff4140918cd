//! A simulated node and its environment: disk, wake-up timer, and the application's observations.
//!
//! Each simulated node runs the complete core, with its own connections, timers and views. This
//! costs memory: about 9 KB per node under HyParView.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::interface::{Delivery, ExchangeId, QuestionId};
use partisan_proto::membership::Manager;
use partisan_proto::messaging::interposition::Interposers;
use partisan_proto::types::{ConfigError, Tag, Ticket};
use partisan_proto::wire::BroadcastMessage;
use partisan_proto::{
    Address, Answer, CommandError, Config, Contact, Event, Incarnation, Instant, Node, NodeName,
    NodeOptions, Notification,
};

use crate::world::process_host::Processes;
use crate::world::store::Store;

/// Creates the manager of a node at each of its starts.
pub type ManagerMaker = Rc<dyn Fn() -> Box<dyn Manager>>;

/// Creates the manager of a node from the options of each of its starts.
pub(crate) type ManagerStarter = Rc<dyn Fn(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError>>;

/// What the application on a node observed.
#[derive(Debug, Default)]
pub struct Observed {
    /// Delivered messages, with their times.
    pub deliveries: Vec<(Instant, Delivery)>,
    /// Delivered broadcasts, with their times.
    pub broadcasts: Vec<(Instant, Arc<BroadcastMessage>)>,
    /// Notifications, with their times.
    pub notifications: Vec<(Instant, Notification)>,
    /// Replies to commands.
    pub replies: BTreeMap<Ticket, Result<Answer, CommandError>>,
}

/// A node and its environment.
///
/// Only the fields that every event needs are inline, and the others are boxed. Two hosts then
/// share a cache line, which matters because cache misses dominate in a large cluster.
pub struct NodeHost {
    pub(crate) node: Option<Box<Node>>,
    /// The node's next wake-up; `FAR_FUTURE` if it has requested none.
    pub(crate) wake: Instant,
    pub(crate) wake_generation: u32,
    pub(crate) paused: bool,
    /// Whether `env.processes` is present.
    pub(crate) has_processes: bool,
    pub(crate) env: Box<Environment>,
}

const _: () = assert!(size_of::<NodeHost>() <= 32);

/// The rarely accessed part of a node's environment.
pub(crate) struct Environment {
    pub(crate) name: NodeName,
    pub(crate) config: Arc<Config>,
    pub(crate) manager: Option<ManagerStarter>,
    pub(crate) tags: Vec<Tag>,
    pub(crate) starts: u32,
    /// Whether the node ever knew another member.
    pub(crate) knew_members: bool,
    /// Whether a join was lost because the node was down at the time, or crashed during it.
    pub(crate) lost_join: bool,
    /// The leaves that have no reply yet. That comes after the node's handover.
    pub(crate) pending_leaves: Vec<Ticket>,
    /// The greatest incarnation in which the node has ever started.
    pub(crate) max_birth: Incarnation,
    /// The snapshot that the node persisted last.
    pub(crate) disk: Option<Bytes>,
    /// The events that arrived while the node was paused.
    pub(crate) backlog: VecDeque<Event>,
    /// The store of the node's application. It survives a restart, as the disk does.
    pub(crate) store: Store,
    /// The anti-entropy exchanges in progress, each with the query that requested it.
    pub(crate) exchanges: BTreeMap<ExchangeId, QuestionId>,
    /// The application's scheduled events, by ID.
    pub(crate) pending_events: BTreeMap<u64, Event>,
    /// The last ID used in `pending_events`.
    pub(crate) last_event_id: u64,
    pub(crate) observed: Option<Box<Observed>>,
    /// The incarnation that the node had when it last started.
    pub(crate) birth: Incarnation,
    /// Whether that incarnation came from a snapshot, and not from the clock.
    pub(crate) has_stored_birth: bool,
    /// The last incarnation that has begun a graceful shutdown.
    pub(crate) last_shutdown: Option<Incarnation>,
    /// The processes of the node, if it has had any since its start.
    pub(crate) processes: Option<Box<Processes>>,
    /// The interposers that see the node's messages.
    pub(crate) interposers: Option<Box<Interposers>>,
    /// Every address that the node was ever asked to join.
    pub(crate) contacts: Vec<Address>,
}

/// The maximum number of exchanges that an application tracks. The oldest is evicted, because the
/// node has probably timed it out long ago.
const MAX_EXCHANGES: usize = 64;

impl Environment {
    /// The record of what the application observes.
    pub(crate) fn observed(&mut self) -> &mut Observed {
        self.observed.get_or_insert_default()
    }

    pub(crate) fn begin_exchange(&mut self, exchange: ExchangeId, question: QuestionId) {
        self.exchanges.insert(exchange, question);
        if self.exchanges.len() > MAX_EXCHANGES {
            self.exchanges.pop_first();
        }
    }

    fn remember_contact(&mut self, contact: &Contact) {
        for address in contact.addresses.iter() {
            if !self.contacts.contains(address) {
                self.contacts.reserve_exact(1);
                self.contacts.push(address.clone());
            }
        }
    }
}

impl NodeHost {
    /// Records a join request. If the node is down, the join is lost.
    pub(crate) fn record_join(&mut self, contact: &Contact) {
        self.env.lost_join |= self.node().is_none();
        self.env.remember_contact(contact);
    }

    pub(crate) fn new(
        name: NodeName,
        config: Arc<Config>,
        manager: Option<ManagerStarter>,
    ) -> Self {
        let env = Environment {
            name,
            config,
            manager,
            tags: Vec::new(),
            starts: 0,
            knew_members: false,
            lost_join: false,
            pending_leaves: Vec::new(),
            max_birth: Incarnation::NONE,
            disk: None,
            backlog: VecDeque::new(),
            store: Store::default(),
            exchanges: BTreeMap::new(),
            pending_events: BTreeMap::new(),
            last_event_id: 0,
            observed: None,
            birth: Incarnation::NONE,
            has_stored_birth: false,
            last_shutdown: None,
            processes: None,
            interposers: None,
            contacts: Vec::new(),
        };

        Self {
            node: None,
            wake: Instant::FAR_FUTURE,
            wake_generation: 0,
            paused: false,
            has_processes: false,
            env: Box::new(env),
        }
    }

    /// Records that the node begins a graceful shutdown. Its incarnation may have risen since its start.
    pub(crate) fn on_shutdown(&mut self) {
        let incarnation = self.node().map_or(self.env.birth, |node| node.instance().incarnation);
        self.env.last_shutdown = Some(incarnation);
    }

    /// The node, if it is live.
    #[must_use]
    pub fn node(&self) -> Option<&Node> {
        self.node.as_deref()
    }

    /// The name of the node.
    #[must_use]
    pub const fn name(&self) -> &NodeName {
        &self.env.name
    }

    /// The node's start count: 1 after its first start, plus 1 for each restart.
    #[must_use]
    pub const fn starts(&self) -> u32 {
        self.env.starts
    }

    /// Whether the node is live but paused: it handles no events.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.paused
    }

    /// What the application observed while the world [recorded](crate::WorldOptions::record) it.
    #[must_use]
    pub fn observed(&self) -> &Observed {
        static NOTHING: Observed = Observed {
            deliveries: Vec::new(),
            broadcasts: Vec::new(),
            notifications: Vec::new(),
            replies: BTreeMap::new(),
        };
        self.env.observed.as_deref().unwrap_or(&NOTHING)
    }
}

impl fmt::Debug for NodeHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHost")
            .field("name", &self.env.name)
            .field("starts", &self.env.starts)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
