//! Prints the events of a node in plain words.

use partisan_tokio::program::events::describe;
use partisan_tokio::{Address, EventStream, Node, NodeEvent, NodeSpec, Notification};
use tokio::sync::mpsc;

use super::console::Console;

/// Prints events until the node has stopped.
pub(crate) async fn events(node: Node, mut events: EventStream, console: Console) {
    let mut warned = false;
    while let Some(event) = events.next().await {
        if let Some(event) = describe(&node, &event) {
            console.tell_event(&format!("{} {}", event.mark, event.text));
        }
        if let NodeEvent::Notification(Notification::NodeUp { spec, .. }) = &event
            && !warned
            && let Some(text) = unreachable(&node.spec(), spec)
        {
            warned = true;
            console.tell(&text);
        }
    }
}

/// Prints what the service tells its operator.
pub(crate) async fn notices(notices: &mut mpsc::Receiver<String>, console: &Console) {
    while let Some(text) = notices.recv().await {
        console.tell(&text);
    }
}

/// A warning for the case that a node on another machine gets only addresses that it cannot dial.
fn unreachable(own: &NodeSpec, peer: &NodeSpec) -> Option<String> {
    let told = own.addresses().first()?;
    let only_here = own.addresses().iter().all(Address::is_loopback);
    (only_here && !peer.addresses().iter().all(Address::is_loopback)).then(|| {
        format!(
            "! {peer} gets the address {told}, which no other machine can dial; use --listen or \
             --advertise with an address at which others reach this node"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use partisan_tokio::Channels;

    #[test]
    fn advertising_a_loopback_address_to_another_machine_is_a_warning() {
        let spec = |address: &str| {
            let addresses = vec![address.parse().unwrap()];
            NodeSpec::new("a@h".parse().unwrap(), addresses, &Channels::default(), vec![]).unwrap()
        };
        let (here, far) = (spec("127.0.0.1:9000"), spec("10.0.0.2:9000"));
        assert!(unreachable(&here, &far).unwrap().contains("127.0.0.1:9000"));
        assert_eq!(unreachable(&here, &here), None);
        assert_eq!(unreachable(&far, &here), None);
    }
}
