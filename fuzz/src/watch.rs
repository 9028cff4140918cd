//! A wrapper around a node that checks its invariants after every event.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::BytesMut;
use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig, Secret,
    StaticConfig, StrategyConfig, XBotConfig,
};
use partisan_proto::driver::DriverOptions;
use partisan_proto::interface::{Snapshot, Timer};
use partisan_proto::types::{
    CloseReason, ClusterName, ConfigError, ConnectionId, Epoch, Instance, MessageId, Tag, Ticket,
};
use partisan_proto::wire::{Decoded, Frame, decode, encode};
use partisan_proto::{
    Action, Address, ChannelId, ChannelName, ChannelOptions, Channels, Command, Config, Duration,
    Event, Incarnation, Instant, Node, NodeId, NodeName, NodeOptions, NodeSpec, Notification,
    Outbox,
};

/// A node within the limits of [`config`] never needs more timers than this.
const MAX_TIMERS: usize = 256;
const MAX_CONNECTIONS: usize = 32;
const MAX_MEMBERS: usize = 6;
const MAX_REMOVALS: usize = 8;
const MAX_JOINS: usize = 3;
/// Contacts are dialed for joins. HyParView also dials them again when it can reach no other node.
const MAX_CONTACTS: usize = MAX_JOINS + 8;
const MAX_NEIGHBORS: usize = 2;

/// Small limits, so that a script reaches them.
pub(crate) fn config(secret: bool) -> Arc<Config> {
    let bulk = ChannelName::new("bulk").expect("a good name");
    let channels = Channels::new([(bulk, ChannelOptions::lanes(2))]);
    let mut config = Config {
        cluster: ClusterName::new("a").expect("a good name"),
        secret: secret.then(|| Secret("sixteen bytes or more".into())),
        channels: channels.expect("good channels"),
        manager: ManagerConfig::Pluggable(PluggableConfig {
            max_members: MAX_MEMBERS,
            max_removals: MAX_REMOVALS,
            max_joins: MAX_JOINS,
            ..PluggableConfig::default()
        }),
        ..Config::default()
    };
    config.connections.max_pending = 4;
    config.connections.max_connections = MAX_CONNECTIONS;
    Arc::new(config)
}

/// The manager that `number` selects, with the same limits, and the tags of the two nodes.
pub(crate) fn manager(number: u8) -> (ManagerConfig, [&'static str; 2]) {
    let scamp = ScampConfig { max_view: MAX_MEMBERS - 1, ..ScampConfig::default() };
    let pluggable = |strategy| {
        ManagerConfig::Pluggable(PluggableConfig {
            strategy,
            max_members: MAX_MEMBERS,
            max_removals: MAX_REMOVALS,
            max_joins: MAX_JOINS,
            ..PluggableConfig::default()
        })
    };

    let star = ManagerConfig::ClientServer(ClientServerConfig {
        max_members: MAX_MEMBERS,
        max_removals: MAX_REMOVALS,
        max_joins: MAX_JOINS,
        ..ClientServerConfig::default()
    });

    let fixed = StaticConfig {
        refuse_unlisted: number & 8 != 0,
        max_peers: MAX_MEMBERS - 1,
        max_joins: MAX_JOINS,
        ..StaticConfig::default()
    };

    let hyparview = |xbot| {
        // This manager stores as many nodes as the other managers have members.
        ManagerConfig::from(HyParViewConfig {
            active_size: MAX_NEIGHBORS,
            passive_size: 2,
            remembered: 2,
            max_removals: MAX_REMOVALS,
            max_joins: MAX_JOINS,
            max_strangers: 4,
            xbot,
            ..HyParViewConfig::default()
        })
    };
    let eager = XBotConfig { least_gain: 0, least_saving: 0, ..XBotConfig::default() };

    match number % 8 {
        0 => (pluggable(StrategyConfig::ScampV1(scamp)), [""; 2]),
        1 => (pluggable(StrategyConfig::ScampV2(scamp)), [""; 2]),
        2 => (ManagerConfig::Static(fixed), [""; 2]),
        3 => (star, ["server", "server"]),
        4 => (star, ["server", "client"]),
        5 => (star, ["client", "client"]),
        6 => (hyparview(None), [""; 2]),
        _ => (hyparview(Some(eager)), [""; 2]),
    }
}

/// The tags of a node with a role of [`manager`].
pub(crate) fn tags(role: &str) -> Vec<Tag> {
    Tag::new(role).into_iter().collect()
}

/// An address on this machine.
pub(crate) fn address(port: u16) -> Address {
    std::net::SocketAddr::from(([127, 0, 0, 1], port)).into()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Opening,
    Open,
}

/// What a command may wait for before it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Waits {
    No,
    Join,
    Acknowledgement,
}

impl Waits {
    const fn of(command: &Command) -> Self {
        match command {
            Command::SyncJoin { .. } | Command::TryJoin { .. } => Self::Join,
            Command::SendReliable(_) => Self::Acknowledgement,
            _ => Self::No,
        }
    }
}

/// A node under test, and the state that is tracked from its events and actions.
#[derive(Debug)]
pub(crate) struct Watched {
    pub(crate) node: Node,
    outbox: Outbox,
    connections: BTreeMap<ConnectionId, State>,
    used: BTreeSet<ConnectionId>,
    up: BTreeSet<NodeId>,
    /// All nodes that were ever connected.
    ever_connected: BTreeSet<NodeId>,
    /// Whether the current event is a received frame.
    is_receiving: bool,
    /// How many causal messages were waiting for their predecessors before the current event.
    waited: usize,
    /// Whether the node was holding messages for unregistered names before the current event.
    was_starting: bool,
    channels_up: BTreeSet<(NodeId, ChannelId)>,
    /// The last session with each node that the watched node still remembers.
    epochs: BTreeMap<NodeId, (Instance, Epoch)>,
    incarnation: Incarnation,
    /// All broadcasts that were delivered.
    broadcasts: BTreeSet<MessageId>,
    tickets: u64,
    unanswered: BTreeMap<Ticket, Waits>,
}

/// Whether the manager evicts some peers when their sessions close, for example clients and former
/// neighbors.
fn forgets_peers(manager: &ManagerConfig) -> bool {
    match manager {
        ManagerConfig::Pluggable(pluggable) => pluggable.strategy != StrategyConfig::Full,
        ManagerConfig::Static(_) => false,
        _ => true,
    }
}

impl Watched {
    /// Starts the node called `name`, and returns its first actions.
    pub(crate) fn start(name: &str, port: u16, secret: bool) -> (Self, Vec<Action>) {
        Self::start_as(name, port, config(secret), Vec::new())
    }

    /// As [`Watched::start`], with a configuration and tags.
    pub(crate) fn start_as(
        name: &str,
        port: u16,
        config: Arc<Config>,
        tags: Vec<Tag>,
    ) -> (Self, Vec<Action>) {
        Self::start_at(name, vec![address(port)], Incarnation(1), config, tags)
    }

    /// As [`Watched::start_as`], without tags, for a driver that handles batches of broadcasts.
    pub(crate) fn start_batching(
        name: &str,
        port: u16,
        config: Arc<Config>,
    ) -> (Self, Vec<Action>) {
        let name = NodeName::new(name).expect("a good name");
        let mut driver = DriverOptions::default();
        driver.has_broadcast_batches = true;
        Self::try_start(name, vec![address(port)], Incarnation(1), None, config, Vec::new(), driver)
            .expect("a good configuration")
    }

    /// As [`Watched::start_as`], with addresses and an incarnation.
    pub(crate) fn start_at(
        name: &str,
        addresses: Vec<Address>,
        incarnation: Incarnation,
        config: Arc<Config>,
        tags: Vec<Tag>,
    ) -> (Self, Vec<Action>) {
        let name = NodeName::new(name).expect("a good name");
        Self::try_start(name, addresses, incarnation, None, config, tags, DriverOptions::default())
            .expect("a good configuration")
    }

    /// As [`Watched::start_as`], from stored state.
    pub(crate) fn restore(
        snapshot: Snapshot,
        port: u16,
        config: Arc<Config>,
        tags: Vec<Tag>,
    ) -> Result<(Self, Vec<Action>), ConfigError> {
        let name = snapshot.name.clone();
        let incarnation = snapshot.incarnation.at_restart(Duration::ZERO);
        let driver = DriverOptions::default();
        Self::try_start(
            name,
            vec![address(port)],
            incarnation,
            Some(snapshot),
            config,
            tags,
            driver,
        )
    }

    fn try_start(
        name: NodeName,
        addresses: Vec<Address>,
        incarnation: Incarnation,
        snapshot: Option<Snapshot>,
        config: Arc<Config>,
        tags: Vec<Tag>,
        driver: DriverOptions,
    ) -> Result<(Self, Vec<Action>), ConfigError> {
        let seed = [name.as_str().as_bytes()[0] & 0x0f; 32];
        let spec = NodeSpec::new(name, addresses, &config.channels, tags);
        let spec = spec.expect("a good spec");
        let options = NodeOptions { spec, incarnation, seed, snapshot, manager: None };
        let mut outbox = Outbox::default();
        let node = Node::start_with(Instant::ZERO, options, driver, config, &mut outbox)?;
        let mut watched = Self {
            node,
            outbox,
            connections: BTreeMap::new(),
            used: BTreeSet::new(),
            up: BTreeSet::new(),
            ever_connected: BTreeSet::new(),
            is_receiving: false,
            waited: 0,
            was_starting: false,
            channels_up: BTreeSet::new(),
            epochs: BTreeMap::new(),
            incarnation,
            broadcasts: BTreeSet::new(),
            tickets: 0,
            unanswered: BTreeMap::new(),
        };
        let actions = watched.check(Instant::ZERO, false);
        Ok((watched, actions))
    }

    /// When the node wants to be woken.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        self.outbox.wake_at.map(|(at, _)| at)
    }

    /// Whether the driver has an open connection with this ID.
    pub(crate) fn is_open(&self, connection: ConnectionId) -> bool {
        self.connections.get(&connection) == Some(&State::Open)
    }

    /// Whether a dial with this ID is in flight.
    pub(crate) fn is_opening(&self, connection: ConnectionId) -> bool {
        self.connections.get(&connection) == Some(&State::Opening)
    }

    /// An unused ID for the next connection that the node accepts.
    pub(crate) fn fresh_connection(&self) -> ConnectionId {
        (0..)
            .map(ConnectionId::accepted)
            .find(|connection| !self.used.contains(connection))
            .unwrap_or(ConnectionId::accepted(u64::MAX >> 1))
    }

    /// Passes an event to the node, and checks the actions. Skips an event that no correct driver
    /// would send in this state, such as a reused connection ID, or `OpenFailed` for an open
    /// connection.
    pub(crate) fn handle(&mut self, now: Instant, mut event: Event) -> Vec<Action> {
        if !self.is_admissible(&event) {
            return Vec::new();
        }
        if let Event::Command { ticket, .. }
        | Event::SendFrom { ticket, .. }
        | Event::JoinSeed { ticket, .. }
        | Event::CancelJoin { ticket, .. } = &mut event
        {
            // A driver never reuses a ticket.
            self.tickets += 1;
            *ticket = Ticket(self.tickets);
        }
        self.record(&event);
        let woken = event == Event::Wake;
        self.is_receiving = matches!(event, Event::Received { .. });
        self.waited = self.node.deliveries().1;
        self.was_starting = self.node.is_starting();
        match event {
            // Every other join is that of a seed, so that the targets without forged events have some too.
            Event::Command {
                ticket,
                command: command @ (Command::Join(_) | Command::TryJoin { .. }),
            } if ticket.0.is_multiple_of(2) => {
                let command = Box::new(command);
                self.node.handle(now, Event::JoinSeed { ticket, command }, &mut self.outbox);
            }
            Event::Opened { connection } if connection.as_u64().is_multiple_of(3) => {
                self.node.handle(now, event, &mut self.outbox);
                let dialed = Event::DialedAddress { connection, address: address(9) };
                self.node.handle(now, dialed, &mut self.outbox);
            }
            _ => self.node.handle(now, event, &mut self.outbox),
        }
        self.check(now, woken)
    }

    fn is_admissible(&self, event: &Event) -> bool {
        match event {
            Event::Accepted { connection } | Event::AcceptedFrom { connection, .. } => {
                !connection.is_dialled() && !self.used.contains(connection)
            }
            Event::Opened { connection } | Event::OpenFailed { connection, .. } => {
                !self.is_open(*connection)
            }
            Event::Closed { connection, .. } | Event::Received { connection, .. } => {
                !self.is_opening(*connection)
            }
            _ => true,
        }
    }

    fn record(&mut self, event: &Event) {
        match event {
            Event::Accepted { connection } | Event::AcceptedFrom { connection, .. } => {
                self.used.insert(*connection);
                self.connections.insert(*connection, State::Open);
            }
            Event::Opened { connection } => {
                if let Some(state) = self.connections.get_mut(connection) {
                    *state = State::Open;
                }
            }
            Event::OpenFailed { connection, .. } | Event::Closed { connection, .. } => {
                self.connections.remove(connection);
            }
            Event::Command { ticket, command } => {
                self.unanswered.insert(*ticket, Waits::of(command));
            }
            Event::JoinSeed { ticket, command } => {
                self.unanswered.insert(*ticket, Waits::of(command));
            }
            Event::SendFrom { ticket, .. } | Event::CancelJoin { ticket, .. } => {
                self.unanswered.insert(*ticket, Waits::No);
            }
            _ => {}
        }
    }

    fn check(&mut self, now: Instant, woken: bool) -> Vec<Action> {
        let actions = std::mem::take(&mut self.outbox.actions);
        for action in &actions {
            self.check_action(action);
        }
        self.check_state();
        if woken {
            let due = |at: &Instant| *at <= now && *at != Instant::FAR_FUTURE;
            let late = self.wake_at().filter(due).is_some();
            assert!(!late, "a timer stays due: {:?}", self.outbox.wake_at);
        }
        actions
    }

    fn check_action(&mut self, action: &Action) {
        match action {
            Action::Open { connection, .. } => {
                assert!(
                    connection.is_dialled(),
                    "{connection:?} is a number for accepted connections"
                );
                assert!(self.used.insert(*connection), "{connection:?} was used before");
                self.connections.insert(*connection, State::Opening);
            }
            Action::Send { connection, frame } => {
                assert!(self.is_open(*connection), "{connection:?} is not open for {frame:?}");
                check_readable(frame);
            }
            Action::Close { connection, .. } => {
                let known = self.connections.remove(connection).is_some();
                assert!(known, "{connection:?} is closed already, or never existed");
            }
            Action::Deliver(delivery) => {
                let own = delivery.from == self.node.instance().node;
                // The origin of a relayed message need not be connected.
                let relayed = delivery.relayed && self.is_receiving;
                // A causal message may be delivered after its session has closed, because it was
                // waiting for its predecessors.
                let late = self.waited > 0 && self.ever_connected.contains(&delivery.from);
                // Sessions on demand are not reported as up.
                let on_demand = self.is_receiving && self.node.config().on_demand.enabled;
                // A starting node releases what it has held, even if the session has closed since.
                let released = self.was_starting
                    && (delivery.relayed || self.ever_connected.contains(&delivery.from));
                let is_up = self.up.contains(&delivery.from);
                let known = own || relayed || late || on_demand || released || is_up;
                assert!(known, "a message from a node that is not connected: {delivery:?}");
            }
            Action::Reply { ticket, .. } => {
                let waited = self.unanswered.remove(ticket);
                assert!(waited.is_some(), "{ticket:?} is answered twice, or was never used");
            }
            Action::Notify(notification) => self.check_notification(notification),
            // Not checked, because a process may exit in the step in which it gets a signal.
            Action::Ask { .. } | Action::Signal { .. } | Action::Serve(_) => {}
            Action::End { process, .. } => {
                assert!(self.node.process(*process).is_none(), "{process:?} still exists");
            }
            Action::DeliverBroadcast(message) => {
                for message in message.unbatch() {
                    assert!(!message.is_batch(), "a malformed batch is delivered");
                    let first = self.broadcasts.insert(message.id);
                    assert!(first, "{} is delivered twice", message.id);
                }
            }
            Action::Persist(bytes) => {
                let stored = Snapshot::decode(bytes).expect("a node can read what it stored");
                let entries = stored.entries.len();
                assert!(entries <= MAX_MEMBERS + MAX_REMOVALS, "{entries} entries");
            }
        }
    }

    /// Stops the node. Afterwards no timers, sessions or unanswered commands may be left.
    pub(crate) fn stop(&mut self, now: Instant) {
        let ticket = Ticket(0);
        let command = Command::Stop;
        self.handle(now, Event::Command { ticket, command });
        assert!(self.unanswered.is_empty(), "commands without an answer: {:?}", self.unanswered);
        assert!(self.up.is_empty(), "still up: {:?}", self.up);
        let left: Vec<_> = self.node.timers().collect();
        assert!(left.is_empty(), "timers outlive the node: {left:?}");
    }

    fn has_member(&self, node: NodeId) -> bool {
        self.node.members().iter().any(|member| member.spec.id() == node)
    }

    fn check_notification(&mut self, notification: &Notification) {
        if let Notification::NodeUp { instance, epoch, .. } = notification {
            self.ever_connected.insert(instance.node);
            let last = self.epochs.insert(instance.node, (*instance, *epoch));
            assert_ne!(last, Some((*instance, *epoch)), "two sessions of one epoch");
        }
        if let Notification::NodeDown { instance, reason, .. } = notification
            && (forgets_peers(&self.node.config().manager) || !self.has_member(instance.node))
            && *reason != CloseReason::Replaced
        {
            // The node may evict a peer when its session closes, and even redial it in the same
            // step. The epochs of an evicted peer start over.
            self.epochs.remove(&instance.node);
        }
        if let Notification::NodeDown { instance, reason: CloseReason::NotWanted, .. } =
            notification
            && self.node.config().on_demand.enabled
        {
            // The session may continue outside the overlay, and rejoin it with the same epoch.
            self.epochs.remove(&instance.node);
        }
        let right = match notification {
            Notification::NodeUp { instance, .. } => self.up.insert(instance.node),
            Notification::NodeDown { instance, .. } => self.up.remove(&instance.node),
            Notification::ChannelUp { node, channel } => self.channels_up.insert((*node, *channel)),
            Notification::ChannelDown { node, channel } => {
                self.channels_up.remove(&(*node, *channel))
            }
            _ => true,
        };
        assert!(right, "up and down do not alternate: {notification:?}");
    }

    fn check_state(&mut self) {
        let connections = self.node.connections();
        let mut seen = BTreeSet::new();
        for info in &connections {
            assert!(self.is_open(info.connection), "listed, yet not open: {info:?}");
            assert!(seen.insert(info.connection), "listed twice: {info:?}");
        }
        let routed: BTreeSet<_> =
            self.node.routes().peers().map(|peer| peer.instance.node).collect();
        // Only a subset, because a peer that disconnects gracefully loses its routes at once, but
        // stays up until its last messages have arrived.
        assert!(routed.is_subset(&self.up), "a node has routes and is not up");
        for peer in self.node.routes().peers() {
            for connection in peer.connections() {
                assert!(seen.contains(&connection), "routed, yet not listed: {connection:?}");
            }
        }
        for (node, channel) in &self.channels_up {
            assert!(self.up.contains(node), "{channel:?} is up, {node:?} is down");
        }
        assert!(self.connections.len() <= MAX_CONNECTIONS, "too many connections");
        self.check_bounds();
    }

    /// Checks that the active and passive views are disjoint and bounded, and exclude the local
    /// node, and that every neighbor has a session.
    fn check_views(&self) {
        if !matches!(self.node.config().manager, ManagerConfig::HyParView(_)) {
            return;
        }
        let views = self.node.views();
        let me = self.node.instance().node;
        assert!(views.active.len() <= MAX_NEIGHBORS && views.passive.len() <= 2, "{views:?}");
        let distinct: BTreeSet<_> = views.active.iter().chain(&views.passive).collect();
        assert_eq!(distinct.len(), views.active.len() + views.passive.len(), "{views:?}");
        assert!(!distinct.contains(&me), "the node is in its own view");
        assert!(views.active.iter().all(|node| self.up.contains(node)), "{views:?}");
        let neighbors = self.node.neighbors().iter().map(|neighbor| neighbor.node);
        assert!(
            neighbors.eq(views.active.iter().copied()),
            "the neighbors differ from the active view"
        );
    }

    fn check_bounds(&mut self) {
        self.check_views();

        // Skip the lanes' dial timers, because their number depends on the settings.
        let of_lane = |timer: &Timer| matches!(timer, Timer::Dial(_, channel, _) if *channel != ChannelId::MEMBERSHIP);
        let timers = self.node.timers().filter(|(_, timer)| !of_lane(timer)).count();
        assert!(timers <= MAX_TIMERS, "{timers} timers");

        let contacts =
            self.node.timers().filter(|(_, timer)| matches!(timer, Timer::DialContact(_)));
        assert!(contacts.count() <= MAX_CONTACTS, "too many contacts");

        assert!(
            self.unanswered.values().all(|waits| *waits != Waits::No),
            "not answered at once: {:?}",
            self.unanswered
        );
        let joins = self.unanswered.values().filter(|waits| **waits == Waits::Join);
        assert!(joins.count() <= MAX_JOINS, "too many joins wait");

        let sent = self.unanswered.values().filter(|waits| **waits == Waits::Acknowledgement);
        let (waiting, _) = self.node.deliveries();
        assert!(
            sent.count() <= waiting,
            "{waiting} wait for acknowledgement: {:?}",
            self.unanswered
        );

        let node = &self.node;
        self.epochs.retain(|id, _| node.peer(*id).is_some());

        let incarnation = self.node.instance().incarnation;
        assert!(incarnation >= self.incarnation && incarnation <= Incarnation::MAX);
        self.incarnation = incarnation;

        let me = self.node.instance().node;
        let members = self.node.members();
        assert!(members.len() <= MAX_MEMBERS, "too many members");
        assert!(
            members.iter().any(|member| member.spec.id() == me),
            "a node is always a member of its own cluster"
        );

        if self.node.is_stopping() {
            let left = &self.connections;
            assert!(left.is_empty(), "connections outlive the node: {left:?}");
        }
    }
}

/// Checks that a peer can decode the frame.
fn check_readable(frame: &Frame) {
    if matches!(frame, Frame::App { .. }) {
        return;
    }
    let mut bytes = Vec::new();
    encode(frame, &mut bytes);
    let decoded = decode(&mut BytesMut::from(&bytes[..]), 1 << 20);
    assert_eq!(decoded, Ok(Decoded::Frame(frame.clone())), "unreadable");
}
