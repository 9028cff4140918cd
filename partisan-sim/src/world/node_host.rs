//! A simulated node and its environment: its disk, its wake-up time, what its application observed.
//!
//! A simulated node is a whole node, with both ends of its connections, their timers and its views.
//! The price is memory: under HyParView about 9 KB for each.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::messaging::interposition::Interposers;
use partisan_proto::wire::BroadcastMessage;
use partisan_proto::{
    Address, Answer, CommandError, Config, ConfigError, Contact, Delivery, Event, ExchangeId,
    Incarnation, Instant, Manager, Node, NodeName, NodeOptions, Notification, QuestionId, Tag,
    Ticket,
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
/// Only the fields that every event needs are stored here, the others behind a pointer. In a large
/// cluster most time goes to cache misses, and in this way two hosts share a cache line.
pub struct NodeHost {
    pub(crate) node: Option<Box<Node>>,
    /// When the node is called next; `FAR_FUTURE` if it has not asked for a call.
    pub(crate) wake: Instant,
    pub(crate) wake_generation: u32,
    pub(crate) paused: bool,
    /// Whether `rest.processes` is present.
    pub(crate) has_processes: bool,
    pub(crate) rest: Box<Rest>,
}

const _: () = assert!(size_of::<NodeHost>() <= 32);

/// The part of a node's environment that few events need.
pub(crate) struct Rest {
    pub(crate) name: NodeName,
    pub(crate) config: Arc<Config>,
    pub(crate) manager: Option<ManagerStarter>,
    pub(crate) tags: Vec<Tag>,
    pub(crate) starts: u32,
    /// Whether the node ever knew another member.
    pub(crate) knew_members: bool,
    /// Whether the node was dead when it should have joined, or died during a join.
    pub(crate) lost_join: bool,
    /// The newest known incarnation of the node.
    pub(crate) incarnation: Incarnation,
    /// The bytes that the node asked to store last.
    pub(crate) disk: Option<Bytes>,
    pub(crate) backlog: VecDeque<Event>,
    /// The store of the node's application. It survives a restart, as the disk does.
    pub(crate) store: Store,
    /// The anti-entropy exchanges that the application started, with the question that asked for
    /// each.
    pub(crate) exchanges: BTreeMap<ExchangeId, QuestionId>,
    /// What the application is going to do, by number; and the last number.
    pub(crate) intended: BTreeMap<u64, Event>,
    pub(crate) intentions: u64,
    pub(crate) observed: Option<Box<Observed>>,
    /// The incarnation with which the current run started.
    pub(crate) birth: Incarnation,
    /// The processes of the node, if it has had any since its start.
    pub(crate) processes: Option<Box<Processes>>,
    /// The interposers that see the node's messages.
    pub(crate) interposers: Option<Box<Interposers>>,
    /// The addresses that the node was told to join.
    pub(crate) contacts: Vec<Address>,
}

/// How many exchanges an application remembers. The node may have ended most of them long ago.
const EXCHANGES: usize = 64;

impl Rest {
    /// The record of what the application observes.
    pub(crate) fn observed(&mut self) -> &mut Observed {
        self.observed.get_or_insert_default()
    }

    pub(crate) fn begin_exchange(&mut self, exchange: ExchangeId, question: QuestionId) {
        self.exchanges.insert(exchange, question);
        if self.exchanges.len() > EXCHANGES {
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
    /// Notes that the node is asked to join through a contact. A dead node does not do it later.
    pub(crate) fn note_join(&mut self, contact: &Contact) {
        self.rest.lost_join |= self.node().is_none();
        self.rest.remember_contact(contact);
    }

    pub(crate) fn new(
        name: NodeName,
        config: Arc<Config>,
        manager: Option<ManagerStarter>,
    ) -> Self {
        let rest = Rest {
            name,
            config,
            manager,
            tags: Vec::new(),
            starts: 0,
            knew_members: false,
            lost_join: false,
            incarnation: Incarnation::NONE,
            disk: None,
            backlog: VecDeque::new(),
            store: Store::default(),
            exchanges: BTreeMap::new(),
            intended: BTreeMap::new(),
            intentions: 0,
            observed: None,
            birth: Incarnation::NONE,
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
            rest: Box::new(rest),
        }
    }

    /// The node, if it is live.
    #[must_use]
    pub fn node(&self) -> Option<&Node> {
        self.node.as_deref()
    }

    /// The name of the node.
    #[must_use]
    pub const fn name(&self) -> &NodeName {
        &self.rest.name
    }

    /// How often the node was started.
    #[must_use]
    pub const fn starts(&self) -> u32 {
        self.rest.starts
    }

    /// The same as [`NodeHost::starts`].
    #[deprecated(note = "it is called `starts`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn births(&self) -> u32 {
        self.starts()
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
        self.rest.observed.as_deref().unwrap_or(&NOTHING)
    }
}

impl fmt::Debug for NodeHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHost")
            .field("name", &self.rest.name)
            .field("starts", &self.rest.starts)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
