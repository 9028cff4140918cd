//! A chat backend: a keyed server, a topic and a group for each room.

use std::fmt::Debug;

use partisan_tokio::behaviour::interface;
use partisan_tokio::prelude::*;
use partisan_tokio::{ExitReason, PubSub};

pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Your database. It refuses an activation once it has seen a greater `fence` for that key.
pub trait Database: Clone + Debug + Send + Sync + 'static {
    /// Returns the numbers of lines and of visits of a room.
    fn open(&self, room: &Activation) -> impl Future<Output = Result<(usize, u64)>> + Send;
    /// Stores the number of visits of a room.
    fn close(&self, room: &Activation, visits: u64) -> impl Future<Output = Result<()>> + Send;
    /// Adds a line to a room.
    fn append(&self, room: &Activation, line: &str) -> impl Future<Output = Result<()>> + Send;
    /// Returns the lines of a room from this number on.
    fn read(&self, room: &str, from: usize) -> impl Future<Output = Result<Vec<String>>> + Send;
}

/// What a caller can ask of a room.
#[interface]
pub trait Room {
    /// Adds a line, and returns its number.
    async fn say(&mut self, user: String, text: String) -> usize;
    /// Counts a visit, and returns the number of all visits.
    async fn visit(&mut self) -> u64;
}

self_describing! {
    /// A publication of a room.
    #[derive(Debug)]
    pub struct Line {
        pub number: usize,
        pub text: String,
    }
}

/// The server of one room. It numbers, stores and publishes the lines.
#[derive(Debug)]
pub struct RoomServer<D> {
    activation: Activation,
    pubsub: PubSub,
    database: D,
    count: usize,
    visits: u64,
}

impl<D> RoomServer<D> {
    pub const fn new(activation: Activation, pubsub: PubSub, database: D) -> Self {
        Self { activation, pubsub, database, count: 0, visits: 0 }
    }
}

#[interface]
impl<D: Database> Room for RoomServer<D> {
    async fn before_start(&mut self, _: &AsyncContext) -> Result<()> {
        (self.count, self.visits) = self.database.open(&self.activation).await?;
        Ok(())
    }

    async fn say(&mut self, user: String, text: String) -> usize {
        let topic = self.pubsub.topic(&self.activation.key).await.expect("a key is a topic");
        let line = Line { number: self.count, text: format!("{user}: {text}") };
        self.database.append(&self.activation, &line.text).await.expect("the line is stored");
        topic.publish(&line).await.expect("the line is published");
        self.count += 1;
        line.number
    }

    async fn visit(&mut self) -> u64 {
        self.visits += 1;
        self.visits
    }

    async fn terminate(&mut self, _: &ExitReason, _: &AsyncContext) {
        self.database.close(&self.activation, self.visits).await.expect("the visits are stored");
    }
}

/// The backend on one node.
#[derive(Clone, Debug)]
pub struct Chat<D> {
    node: Node,
    database: D,
    rooms: Keyed<RoomServer<D>>,
}

impl<D: Database> Chat<D> {
    /// Runs this node's share of the rooms.
    pub async fn start(service: &Service, database: D) -> Result<Self> {
        let node = service.node().clone();
        let pubsub = node.pubsub();
        let shared = database.clone();
        let create = move |activation| RoomServer::new(activation, pubsub.clone(), shared.clone());
        // The database has ten connections for each node. Further calls wait, or are shed.
        let options = KeyedOptions::new("rooms")?.max_concurrency(10);
        let rooms = Keyed::start(service.leases()?, options, create).await?;
        Ok(Self { node, database, rooms })
    }

    /// Says a line in a room, on whichever node the room runs. Returns the number of the line.
    pub async fn say(&self, room: &str, user: &str, text: &str) -> Result<usize> {
        Ok(self.rooms.client_for(room).say(user.into(), text.into()).await?)
    }

    /// Counts a visit to a room, and returns the number of all its visits.
    pub async fn visit(&self, room: &str) -> Result<u64> {
        Ok(self.rooms.client_for(room).visit().await?)
    }

    /// Enters a room. The user is present until the guest is dropped or its node ends.
    pub async fn enter(&self, room: &str, user: &str) -> Result<Guest<D>> {
        let subscriber = self.node.topic(room).await?.subscribe().await?;
        self.node.group(room).await?.join_with(subscriber.id(), user).await?;
        let database = self.database.clone();
        Ok(Guest { room: room.into(), database, subscriber, count: 0, is_behind: true })
    }

    /// Returns the users in a room, on all nodes.
    pub async fn who(&self, room: &str) -> Result<Vec<String>> {
        let members = self.node.group(room).await?.values().await?;
        Ok(members.into_iter().map(|(_, user)| user).collect())
    }
}

/// One user in one room.
#[derive(Debug)]
pub struct Guest<D> {
    room: String,
    database: D,
    subscriber: Subscriber<Line>,
    count: usize,
    is_behind: bool,
}

impl<D: Database> Guest<D> {
    /// Waits for the next lines: first the history, then each new line once and in order.
    pub async fn read(&mut self) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        while lines.is_empty() {
            if self.is_behind {
                lines = self.database.read(&self.room, self.count).await?;
                self.is_behind = false;
            } else {
                match self.subscriber.recv().await.ok_or("the node has stopped")? {
                    TopicEvent::Message(line) if line.number == self.count => lines.push(line.text),
                    // Another version has published a `Line` that this one cannot decode.
                    TopicEvent::Unreadable => self.is_behind = true,
                    _ => self.is_behind = true, // `Missed`, `Gap`, or a line out of turn
                }
            }
        }
        self.count += lines.len();
        Ok(lines)
    }
}
