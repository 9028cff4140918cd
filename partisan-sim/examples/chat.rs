//! A chat room without a central server, on three nodes over TCP. One node is killed halfway and
//! restarts.
//!
//!     cargo run --release -p partisan-sim --features examples --example chat
//!
//! The rooms come from `partisan_sim::showcase::applications::chat`, which the simulator also
//! tests. The example checks its results and exits with code 1 if one is wrong.

mod common;

use std::process::ExitCode;

use common::{DEADLINE, Failure, Say, conclude, demand, eventually};
use partisan_proto::processes::behaviour::ServerProcess;
use partisan_sim::showcase::applications::chat::{self, ChatCall, ChatReply, Line, Room};
use partisan_tokio::Node;
use partisan_tokio::behaviour::{ServerHandle, StartOptions};
use partisan_tokio::messaging::Registration;
use partisan_tokio::process::{Input, Process, SpawnOptions};

#[tokio::main]
async fn main() -> ExitCode {
    conclude(run(&|text| println!("{text}")).await)
}

/// A guest, with the replica of the room on the guest's node.
struct Guest {
    nick: &'static str,
    room: ServerHandle<Room>,
    _registration: Registration,
    listener: Process,
}

impl Guest {
    /// Starts a replica of the room and enters it.
    async fn enter(node: &Node, nick: &'static str) -> Result<Self, Failure> {
        let options = StartOptions::default().name(chat::server_name());
        let room = node.start_server_with(options, ServerProcess::new(Room::default())).await?;
        let _registration = node.keep_broadcasts_by(chat::NAME, room.clone())?;
        let listener = node.attach(SpawnOptions::default()).await?;
        match room.call(&ChatCall::Enter(listener.id())).await? {
            ChatReply::Lines(_) => Ok(Self { nick, room, _registration, listener }),
            other => Err(format!("{nick} is not let in: {other:?}").into()),
        }
    }

    async fn say(&self, text: &str) -> Result<(), Failure> {
        let call = ChatCall::Say(self.nick.to_owned(), text.to_owned());
        match self.room.call(&call).await? {
            ChatReply::Said(_) => Ok(()),
            other => Err(format!("a line was answered {other:?}").into()),
        }
    }

    /// Waits for the next line.
    async fn hear(&mut self) -> Result<String, Failure> {
        match tokio::time::timeout(DEADLINE, self.listener.receive()).await? {
            Some(Input::Message(message)) => Ok(text(&message.decode::<Line>()?)),
            other => Err(format!("{} hears {other:?}", self.nick).into()),
        }
    }

    /// All lines that the room shows.
    async fn read(&self) -> Result<Vec<String>, Failure> {
        let mut all = Vec::new();
        loop {
            match self.room.call(&ChatCall::Read(all.len())).await? {
                ChatReply::Lines(lines) if lines.is_empty() => return Ok(all),
                ChatReply::Lines(lines) => all.extend(lines.iter().map(text)),
                other => return Err(format!("{} reads {other:?}", self.nick).into()),
            }
        }
    }
}

fn text(line: &Line) -> String {
    format!("{}: {}", line.nick, line.text)
}

/// The conversation, as speaker and text. Each line responds to the previous one.
const TALK: [(usize, &str); 6] = [
    (0, "is anybody here?"),
    (1, "I am"),
    (2, "so am I"),
    (0, "who has the notes?"),
    (2, "I have them"),
    (1, "then we can begin"),
];

/// Runs the example.
pub(crate) async fn run(say: Say<'_>) -> Result<(), Failure> {
    let mut config = common::quick();
    chat::configure(&mut config);
    let mut cluster = common::three(config).await?;

    let mut guests = Vec::new();
    for (number, nick) in ["ann", "ben", "cho"].into_iter().enumerate() {
        guests.push(Guest::enter(cluster.node(number), nick).await?);
    }
    say("ann, ben and cho are in the room, each on a separate node\n");

    for (who, words) in TALK {
        guests[who].say(words).await?;
        let mut heard = Vec::new();
        for guest in &mut guests {
            heard.push(guest.hear().await?);
        }
        say(&format!("  {}", heard[who]));
        demand(heard.iter().all(|line| *line == heard[who]), "all hear every line, in its order")?;
    }

    say("\ncho's node is killed while she speaks, and the others go on:\n");
    guests[2].say("wait, my node is").await?;
    for guest in &mut guests[..2] {
        let heard = guest.hear().await?;
        say(&format!("  {} hears {heard}", guest.nick));
    }

    cluster.kill(2).await;
    for (who, words) in [(0, "cho?"), (1, "she is gone")] {
        guests[who].say(words).await?;
        for guest in &mut guests[..2] {
            guest.hear().await?;
        }
        say(&format!("  {}: {words}", guests[who].nick));
    }

    say("\ncho comes back, to a room that she has never seen:\n");
    cluster.restart(2).await?;
    guests[2] = Guest::enter(cluster.node(2), "cho").await?;
    cluster.node(2).join(cluster.contact(0)).await?;
    let all = guests[0].read().await?;
    let cho = &guests[2];
    let took =
        eventually("she sees all that was said", || async { Ok(cho.read().await? == all) }).await?;
    say(&format!("  after {} ms she sees all {} lines, in order", took.as_millis(), all.len()));

    guests[2].say("what did I miss?").await?;
    let heard = guests[0].hear().await?;
    say(&format!("  {heard}"));
    demand(heard == "cho: what did I miss?", "they hear her again")?;

    cluster.shutdown().await;
    Ok(())
}
