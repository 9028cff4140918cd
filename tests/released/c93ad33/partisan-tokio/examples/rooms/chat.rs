//! A chat backend: a keyed server, a topic and a group for each room.

use std::fmt::Debug;

use partisan_tokio::prelude::*;

pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Your database. It refuses an activation once it has seen a greater `fence` for that key.
pub trait Database: Clone + Debug + Send + Sync + 'static {
    /// Returns the number of lines of a room.
    fn open(&self, room: &Activation) -> impl Future<Output = Result<usize>> + Send;
    /// Adds a line to a room.
    fn append(&self, room: &Activation, line: &str) -> impl Future<Output = Result<()>> + Send;
    /// Returns the lines of a room from this number on.
    fn read(&self, room: &str, from: usize) -> impl Future<Output = Result<Vec<String>>> + Send;
}

self_describing! {
    /// A call to a room.
    #[derive(Debug)]
    struct Say {
        user: String,
        text: String,
    }

    /// A publication of a room.
    #[derive(Debug)]
    pub struct Line {
        number: usize,
        text: String,
    }
}

/// The server of one room. It numbers, stores and publishes the lines.
#[derive(Debug)]
struct Room<D> {
    activation: Activation,
    node: Node,
    database: D,
    count: usize,
}

impl<D: Database> Protocol for Room<D> {
    type Call = Say;
    type Reply = usize;
    type Cast = ();
}

impl<D: Database> AsyncServer for Room<D> {
    async fn before_start(&mut self, _: &AsyncContext) -> Result<()> {
        self.count = self.database.open(&self.activation).await?;
        Ok(())
    }

    async fn handle_call(&mut self, Say { user, text }: Say, _: &AsyncContext) -> usize {
        let topic = self.node.topic(&self.activation.key).await.expect("a key is a topic");
        let line = Line { number: self.count, text: format!("{user}: {text}") };
        self.database.append(&self.activation, &line.text).await.expect("the line is stored");
        topic.publish(&line).await.expect("the line is published");
        self.count += 1;
        line.number
    }
}

/// The backend on one node.
#[derive(Clone, Debug)]
pub struct Chat<D> {
    node: Node,
    database: D,
    rooms: Keyed<Room<D>>,
}

impl<D: Database> Chat<D> {
    /// Runs this node's share of the rooms.
    pub async fn start(service: &Service, database: D) -> Result<Self> {
        let node = service.node().clone();
        let shared = (node.clone(), database.clone());
        let create = move |activation| {
            let (node, database) = shared.clone();
            Room { activation, node, database, count: 0 }
        };
        let rooms = Keyed::start(service.leases()?, KeyedOptions::new("rooms")?, create).await?;
        Ok(Self { node, database, rooms })
    }

    /// Says a line in a room, on whichever node the room runs. Returns the number of the line.
    pub async fn say(&self, room: &str, user: &str, text: &str) -> Result<usize> {
        Ok(self.rooms.call(room, &Say { user: user.into(), text: text.into() }).await?)
    }

    /// Enters a room. The user is present until the guest is dropped or its node ends.
    pub async fn enter(&self, room: &str, user: &str) -> Result<Guest<D>> {
        let subscriber = self.node.topic(room).await?.subscribe().await?;
        self.node.group(room).await?.join_with(subscriber.id(), user).await?;
        let (room, database) = (room.into(), self.database.clone());
        Ok(Guest { room, database, subscriber, count: 0, is_behind: true })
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
                    _ => self.is_behind = true, // `Missed`, `Gap`, or a line out of turn
                }
            }
        }
        self.count += lines.len();
        Ok(lines)
    }
}
