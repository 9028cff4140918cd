//! A chat backend: a keyed server, a topic and a group for each room.

use std::fmt::Debug;
use std::time::Duration;

use partisan_tokio::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess, Protocol};
use partisan_tokio::{Activation, Keyed, KeyedOptions, LeaseOptions, Node, NodeName};
use partisan_tokio::{Subscriber, TopicEvent};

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

/// The server of one room. It numbers, stores and publishes the lines.
#[derive(Debug)]
struct Room<D> {
    activation: Activation,
    node: Node,
    database: D,
    count: usize,
}

impl<D: Database> Protocol for Room<D> {
    type Call = String;
    type Reply = usize;
    type Cast = ();
}

impl<D: Database> AsyncServer for Room<D> {
    async fn started(&mut self, _: &AsyncContext) {
        self.count = self.database.open(&self.activation).await.expect("the room opens");
    }

    async fn handle_call(&mut self, line: String, _: &AsyncContext) -> usize {
        let topic = self.node.topic(&self.activation.key).await.expect("a key is a topic");
        let numbered = (self.count, line);
        self.database.append(&self.activation, &numbered.1).await.expect("the line is stored");
        topic.publish(&numbered).await.expect("the line is published");
        self.count += 1;
        numbered.0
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
    /// Runs this node's share of the rooms. Give all nodes the same voters.
    pub async fn start(node: &Node, voters: &[NodeName], database: D) -> Result<Self> {
        let leases = node.leases(LeaseOptions::new(voters).length(Duration::from_secs(3))).await?;
        let shared = (node.clone(), database.clone());
        let create = move |activation| {
            let (node, database) = shared.clone();
            AsyncServerProcess::of_async(Room { activation, node, database, count: 0 })
        };
        let rooms = Keyed::start(&leases, KeyedOptions::new("rooms")?, create).await?;
        Ok(Self { node: node.clone(), database, rooms })
    }

    /// Says a line in a room, on whichever node the room runs. Returns the number of the line.
    pub async fn say(&self, room: &str, user: &str, text: &str) -> Result<usize> {
        Ok(self.rooms.call(room, &format!("{user}: {text}")).await?)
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
    subscriber: Subscriber<(usize, String)>,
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
                    TopicEvent::Message((number, line)) if number == self.count => lines.push(line),
                    _ => self.is_behind = true, // `Missed`, `Gap`, or a line out of turn
                }
            }
        }
        self.count += lines.len();
        Ok(lines)
    }
}
