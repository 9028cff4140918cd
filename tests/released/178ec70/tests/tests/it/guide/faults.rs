//! The test of the guide for newcomers: its chat backend under all faults.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_sim::services::{ServiceFault, Simulation};
use partisan_tokio::prelude::*;
use tokio::time::{Instant, sleep};

use super::chat::{Chat, Database, Line, Result};
use super::memory::Memory;

const NODES: [&str; 3] = ["ada@one", "bob@two", "cy@three"];
const SETTINGS: &str = "
    join = ['one:9000', 'two:9000', 'three:9000']
    stop_grace = '0s'
    leases = { voters = ['ada@one', 'bob@two', 'cy@three'], length = '3s' }
";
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
    simulation.decode::<Line>("lobby"); // for the report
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
    let service = Service::start(ServiceOptions::from(settings).toml(SETTINGS)).await?;
    let chat = Chat::start(&service, test.database.clone()).await?;
    service.run_with(chatter(&test, user, chat)).await
}

/// Talks, and compares the screen with the database.
async fn chatter(test: &Test, user: &'static str, chat: Chat<Memory>) -> Result<()> {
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
