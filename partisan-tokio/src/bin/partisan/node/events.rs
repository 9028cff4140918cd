//! Prints a node's events and the service's notices on the console.

use partisan_tokio::membership::{Address, EventStream, NodeSpec, Notification};
use partisan_tokio::program::events::{describe, describe_roster};
use partisan_tokio::{Node, NodeEvent};
use tokio::sync::mpsc;

use super::console::Console;

/// Prints events until the node has stopped.
pub(crate) async fn print_events(node: Node, mut events: EventStream, console: Console) {
    let mut warned = false;
    while let Some(event) = events.next().await {
        if let Some(event) = describe(&node, &event) {
            console.print_event(&format!("{} {}", event.mark, event.text));
        }
        // Warn at most once, because every further remote peer would cause the same warning.
        if let NodeEvent::Notification(Notification::NodeUp { spec, .. }) = &event
            && !warned
            && let Some(text) = loopback_warning(&node.spec(), spec)
        {
            warned = true;
            console.print_timed(&text);
        }
    }
}

/// Prints the events of the roster, if that is on.
pub(crate) async fn print_roster(node: Node, console: Console) {
    let Ok(mut events) = node.roster_events().await else { return };
    while let Some(event) = events.recv().await {
        if let Some(event) = describe_roster(&event) {
            console.print_event(&format!("{} {}", event.mark, event.text));
        }
    }
}

/// Prints the service's notices for the operator.
pub(crate) async fn print_notices(notices: &mut mpsc::Receiver<String>, console: &Console) {
    while let Some(text) = notices.recv().await {
        console.print_timed(&text);
    }
}

/// Returns a warning if this node advertises only loopback addresses to a peer on another machine.
fn loopback_warning(local: &NodeSpec, peer: &NodeSpec) -> Option<String> {
    let advertised = local.addresses().first()?;
    let is_loopback_only = local.addresses().iter().all(Address::is_loopback);
    (is_loopback_only && !peer.addresses().iter().all(Address::is_loopback)).then(|| {
        format!(
            "! {peer} gets the address {advertised}, which no other machine can dial; use --listen or \
             --advertise with an address at which others reach this node"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use partisan_tokio::settings::Channels;

    #[test]
    fn advertising_a_loopback_address_to_another_machine_is_a_warning() {
        let spec = |address: &str| {
            let addresses = vec![address.parse().unwrap()];
            NodeSpec::new("a@h".parse().unwrap(), addresses, &Channels::default(), vec![]).unwrap()
        };
        let local = spec("127.0.0.1:9000");
        let remote = spec("10.0.0.2:9000");

        assert!(loopback_warning(&local, &remote).unwrap().contains("127.0.0.1:9000"));
        assert_eq!(loopback_warning(&local, &local), None);
        assert_eq!(loopback_warning(&remote, &local), None);
    }
}
