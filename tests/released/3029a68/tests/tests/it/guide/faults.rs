//! The test of the guide for newcomers: its chat backend under all faults.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_sim::services::{ServiceFault, Simulation};
use partisan_tokio::{Contact, Node, NodeName, Settings};
use tokio::time::{Instant, sleep};

use super::chat::{Chat, Database, Result};
use super::memory::Memory;

const NODES: [&str; 3] = ["ada@one", "bob@two", "cy@three"];
const PAUSE: Duration = Duration::from_millis(300);
const RECOVERY: Duration = Duration::from_secs(25);

/// For each user: when the last line arrived, and who was present then.
type Screens = Arc<Mutex<BTreeMap<&'static str, (Instant, Vec<String>)>>>;

#[derive(Clone)]
struct Test {
    simulation: Simulation,
    database: Memory,
    screens: Screens,
}

pub async fn all_users_see_the_same_chat(simulation: Simulation) -> Result<()> {
    simulation.decode::<(usize, String)>("lobby"); // for the report
    let (database, screens) = Default::default();
    let test = Test { simulation: simulation.clone(), database, screens };
    for name in NODES {
        let test = test.clone();
        simulation.start(name, move |settings| program(test.clone(), name, settings));
    }
    simulation.trouble_with(Duration::from_secs(20), &Simulation::FAULTS, ServiceFault::ALL).await;
    sleep(RECOVERY).await;
    for user in NODES {
        let (at, mut present) = test.screens.lock().unwrap()[user].clone();
        present.sort();
        assert_eq!(present, NODES, "{user} sees who is present");
        assert!(at.elapsed() < Duration::from_secs(1), "{user} gets new lines");
    }
    Ok(())
}

/// Runs on each machine, and again after each crash.
async fn program(test: Test, user: &'static str, settings: Settings) -> Result<()> {
    let node = Node::start(settings).await?;
    let contacts =
        ["one:9000", "two:9000", "three:9000"].map(|it| Contact::at(it.parse().unwrap()));
    node.discover(contacts.to_vec()).detach();
    let outcome = chatter(&test, user, &node).await;
    // A node that stops in order ends its subscriptions.
    if test.simulation.is_running(node.id()) { outcome } else { Ok(()) }
}

/// Talks, and compares the screen with the database.
async fn chatter(test: &Test, user: &'static str, node: &Node) -> Result<()> {
    let voters = NODES.map(|name| NodeName::new(name).unwrap());
    let chat = Chat::start(node, &voters, test.database.clone()).await?;
    let (mut guest, mut screen) = (chat.enter("lobby", user).await?, Vec::new());
    let talk = async {
        loop {
            sleep(PAUSE).await;
            // A call may fail during faults.
            _ = chat.say("lobby", user, &format!("it is {:?}", test.simulation.elapsed())).await;
        }
    };
    let listen = async {
        loop {
            screen.extend(guest.read().await?);
            if !test.database.read("lobby", 0).await?.starts_with(&screen) {
                return Err(
                    format!("`{}` is shown, but not stored", screen[screen.len() - 1]).into()
                );
            }
            let present = chat.who("lobby").await?;
            test.screens.lock().unwrap().insert(user, (Instant::now(), present));
        }
    };
    tokio::select! { biased; outcome = listen => outcome, outcome = talk => outcome }
}
