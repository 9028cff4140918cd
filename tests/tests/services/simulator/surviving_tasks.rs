//! Which tasks survive the crash of their machine, as the manual says.

use std::sync::{Arc, Mutex};

use partisan_sim::services::Sweep;
use partisan_tokio::{Node, NodeName, Settings};
use tokio::task::JoinSet;

use crate::support::{Outcome, SECOND, pass};

type Database = Arc<Mutex<Vec<&'static str>>>;

/// Starts three tasks, each of which writes to the database after two seconds.
async fn write_behind(settings: Settings, database: Database) -> Outcome {
    let write = |row| {
        let database = database.clone();
        async move {
            pass(2 * SECOND).await;
            database.lock().unwrap().push(row);
        }
    };
    let node = Node::start(settings).await?;
    let process = write("Node::spawn");
    node.spawn(|_| process).await?;
    let mut tasks = JoinSet::new();
    tasks.spawn(write("JoinSet"));
    tokio::spawn(write("tokio::spawn"));
    std::future::pending().await
}

#[test]
fn only_a_task_from_tokio_spawn_outlives_its_machine() {
    Sweep::new(0..3).run(async |simulation| {
        let database = Database::default();
        let shared = database.clone();
        simulation.start("shop@one", move |settings| write_behind(settings, shared.clone()));
        pass(SECOND).await;

        let shop = NodeName::new("shop@one")?.id();
        let expected: &[&str] = match simulation.seed() % 3 {
            0 => &["JoinSet", "Node::spawn", "tokio::spawn"],
            1 => {
                simulation.crash(shop);
                &["tokio::spawn"]
            }
            _ => {
                simulation.kill(shop);
                &["tokio::spawn"]
            }
        };
        pass(5 * SECOND).await;
        database.lock().unwrap().sort_unstable();
        assert_eq!(*database.lock().unwrap(), expected);
        Outcome::Ok(())
    });
}
