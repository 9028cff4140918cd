//! The chat backend of the guide under HyParView, while nodes are replaced.
//!
//! Run it with `--include-ignored`. `PARTISAN_CHAT_NODES=300` sets the size, and `--nocapture` shows the figures.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_sim::draw::{Label, Stream};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::prelude::*;
use tokio::time::{Instant, sleep_until};

use super::chat::{Chat, Database, Result};
use super::memory::Memory;

const SETTINGS: &str = "
    join = ['h0:9000', 'h1:9000', 'h2:9000']
    stop_grace = '0s'
    leases = { voters = ['n0@h0', 'n1@h1', 'n2@h2'], length = '3s' }
    config.manager.hyparview = {}
";
const VOTERS: usize = 3;
const USERS_OF_A_ROOM: usize = 5;
const MINUTE: Duration = Duration::from_secs(60);
/// The pause between two lines of a user.
const PAUSE: Duration = Duration::from_secs(2);
/// The time in which a crashed node is noticed and its rooms move.
const RECOVERY: Duration = Duration::from_secs(30);

/// What has happened since nodes began to be replaced.
#[derive(Debug, Default)]
struct Figures {
    calls: usize,
    failures: usize,
    /// The most sessions on demand that a node had at one time.
    sessions: usize,
    /// The longest time between two confirmed lines of a user.
    longest_pause: Duration,
}

#[derive(Clone)]
struct Test {
    simulation: Simulation,
    rooms: usize,
    database: Memory,
    figures: Arc<Mutex<Figures>>,
    /// How many lines each user has read, and when the last of its own was confirmed.
    users: Arc<Mutex<BTreeMap<usize, (usize, Instant)>>>,
}

#[test]
#[ignore = "long tier"]
fn the_chat_goes_on_under_hyparview_while_a_twentieth_is_replaced_each_minute() {
    let size = std::env::var("PARTISAN_CHAT_NODES").map(|it| it.parse().expect("a number"));
    let size = size.unwrap_or_else(|_| tier::pick(8, 12));
    Sweep::new(0..1)
        .deadline(60 * MINUTE)
        .once()
        .allow_panics()
        .run(|simulation| churn(simulation, size));
}

async fn churn(simulation: Simulation, size: usize) -> Result<()> {
    let (database, figures, users) = Default::default();
    let test = Test { simulation, rooms: size / USERS_OF_A_ROOM, database, figures, users };
    let mut running: Vec<usize> = (0..size).collect();
    for number in 0..size {
        test.start(number);
        pass(PAUSE / 20).await;
    }
    pass(RECOVERY).await;
    *test.figures.lock().unwrap() = Figures::default();

    // Every other node crashes; the others stop in order.
    let mut random = Stream::new(test.simulation.seed(), Label::Story, 0);
    let replacements = (3 * size / 20).max(2);
    // A small cluster is replaced faster, so that the test is quick.
    let pause = (20 * MINUTE / size as u32).min(RECOVERY / 2);
    for number in size..size + replacements {
        let old = std::mem::replace(&mut running[VOTERS + random.below(size - VOTERS)], number);
        let next = Instant::now() + pause;
        match number % 2 {
            0 => test.simulation.crash(name(old).id()),
            _ => test.simulation.stop(name(old).id()).await,
        }
        test.start(number);
        sleep_until(next).await;
    }
    pass(RECOVERY).await;

    for number in running {
        let (read, confirmed) = test.users.lock().unwrap()[&number];
        let stored = test.database.read(&test.room(number), 0).await?.len();
        assert!(confirmed.elapsed() < 2 * PAUSE, "n{number} can talk");
        assert!(read + 2 * USERS_OF_A_ROOM >= stored, "n{number} has read {read} of {stored}");
    }

    let figures = test.figures.lock().unwrap();
    println!("{size} nodes, {replacements} replaced: {figures:?}");
    assert!(figures.longest_pause < RECOVERY && figures.failures * 10 < figures.calls);
    Ok(())
}

impl Test {
    fn start(&self, number: usize) {
        let test = self.clone();
        let program = move |settings| test.clone().program(number, settings);
        self.simulation.start(name(number).as_str(), program);
    }

    fn room(&self, number: usize) -> String {
        format!("room {}", number % self.rooms)
    }

    async fn program(self, number: usize, settings: Settings) -> Result<()> {
        let service = Service::start(ServiceOptions::from(settings).toml(SETTINGS)).await?;
        let (node, chat) = (service.node().clone(), Chat::start(&service, self.database.clone()));
        let chat = chat.await?;
        self.users.lock().unwrap().insert(number, (0, Instant::now()));

        let work = async {
            tokio::try_join!(biased; self.listen(number, &chat), self.talk(number, &chat, &node))
        };
        service.run_with(async { work.await.map(drop) }).await
    }

    async fn listen(&self, number: usize, chat: &Chat<Memory>) -> Result<()> {
        let mut guest = chat.enter(&self.room(number), name(number).as_str()).await?;
        loop {
            let lines = guest.read().await?.len();
            self.users.lock().unwrap().entry(number).and_modify(|(read, _)| *read += lines);
        }
    }

    /// Sends a line after every `PAUSE`, and records the outcome in the figures.
    async fn talk(&self, number: usize, chat: &Chat<Memory>, node: &Node) -> Result<()> {
        loop {
            pass(PAUSE).await;
            let said = chat.say(&self.room(number), name(number).as_str(), "hello").await;

            let (mut figures, mut users) =
                (self.figures.lock().unwrap(), self.users.lock().unwrap());
            figures.calls += 1;
            figures.failures += usize::from(said.is_err());
            figures.sessions = figures.sessions.max(node.view().routes().on_demand().count());
            if let (Ok(_), Some((_, confirmed))) = (said, users.get_mut(&number)) {
                figures.longest_pause = figures.longest_pause.max(confirmed.elapsed());
                *confirmed = Instant::now();
            }
        }
    }
}

fn name(number: usize) -> NodeName {
    NodeName::new(&format!("n{number}@h{number}")).unwrap()
}

async fn pass(span: Duration) {
    sleep_until(Instant::now() + span).await;
}
