//! Runs only HyParView and Plumtree: 50 nodes gossip over an in-memory queue, addressed by name.
//! A fifth of them crash, and a broadcast still reaches all the others.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;

use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_proto::membership::hyparview::HyParView;
use partisan_proto::overlay::{Output, Overlay, OverlayOptions};
use partisan_proto::{Incarnation, Instant, NodeName};

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let names: Vec<NodeName> =
        (0..50).map(|number| number.to_string().parse()).collect::<Result<_, _>>()?;
    let mut nodes = BTreeMap::new();
    for (number, name) in (0..).zip(&names) {
        // In production, use the time as the incarnation, and a random seed.
        let mut options = OverlayOptions::new(name.clone(), Incarnation(1), [number; 32]);
        options.config.manager = ManagerConfig::Custom;
        let mut node = Overlay::with_manager(Instant::ZERO, options, |start| {
            HyParView::new(&start.me(), HyParViewConfig::default(), &start.seed, None).map(Box::new)
        })?;
        if number > 0 {
            node.join(Instant::ZERO, names[0].clone())?;
        }
        nodes.insert(name.clone(), node);
    }

    let mut reached = 0;
    let mut network = VecDeque::<(NodeName, NodeName, Vec<u8>)>::new();
    for millis in (0..30_000).step_by(10) {
        let now = Instant::from_millis(millis);
        // Ten nodes crash, and a second later one of the others broadcasts.
        match millis {
            20_000 => names[40..].iter().for_each(|name| drop(nodes.remove(name))),
            21_000 => nodes.get_mut(&names[7]).ok_or("it has crashed")?.broadcast(now, "hello")?,
            _ => {}
        }

        for (from, to, message) in network.drain(..) {
            match nodes.get_mut(&to) {
                Some(node) => node.on_message(now, &from, &message)?,
                None => {
                    if let Some(sender) = nodes.get_mut(&from) {
                        sender.on_link_down(now, &to);
                    }
                }
            }
        }

        for (name, node) in &mut nodes {
            node.on_wake(now); // or sleep until `node.wake_at()`
            while let Some(output) = node.poll_output() {
                match output {
                    Output::Connect(peer) => node.on_link_up(now, &peer),
                    Output::Send(peer, message) => network.push_back((name.clone(), peer, message)),
                    Output::Deliver(_) => reached += 1,
                    _ => {}
                }
            }
        }
    }

    println!("the broadcast has reached {reached} of {} nodes", nodes.len());
    assert_eq!(reached, nodes.len());
    Ok(())
}
