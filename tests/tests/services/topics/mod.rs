//! Topics: what subscribers receive, and when publishers wait.

mod limits;
mod lost_rounds;
mod on_demand;
mod patterns;
mod relays;
mod released_copies;
mod slow_receivers;

use partisan_sim::services::Simulation;
use partisan_tokio::{Node, Settings};

use crate::support::managers::Manager;
use crate::support::{MINUTE, Outcome, name};

/// Starts nodes that have joined their contacts.
async fn start_nodes(simulation: &Simulation, manager: Manager, size: usize) -> Outcome<Vec<Node>> {
    let mut nodes = Vec::<Node>::new();
    for number in 0..size {
        let roster = false;
        let mut settings = Settings::from_toml(&format!(
            "name = '{}'\n{}",
            name(number).as_str(),
            manager.node_settings(number, roster),
        ))?;
        settings.driver = simulation.driver();
        let node = Node::start(settings).await?;
        for contact in nodes.iter().take(manager.contacts(number).end) {
            node.sync_join(contact.spec().as_ref(), MINUTE).await?;
        }
        nodes.push(node);
    }
    Ok(nodes)
}
