//! Two whole nodes in the public harness, with actors that answer, spawn, monitor and end.

use partisan_proto::endpoint::Harness;
use partisan_proto::interface::Server;
use partisan_proto::processes::mailbox::Load;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::{Duration, ExitReason, ProcessName, Target};

/// Does what the first byte of a message says, towards the node that sent it.
#[derive(Debug)]
struct Worker;

fn name() -> ProcessName {
    ProcessName::new("worker").expect("a good name")
}

impl Actor for Worker {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Request { reply_to, payload } if !payload.is_empty() => {
                cx.reply(reply_to, Ok(payload));
            }
            Input::Message { from, payload, .. } if !payload.is_empty() => {
                let (other, rest) = (Target::Name(from, name()), payload.slice(1..));
                match payload[0] % 8 {
                    0 => cx.send(&other, rest),
                    1 => _ = cx.call(Server::Process(other), rest, Some(Duration::from_secs(1))),
                    2 => _ = cx.monitor(other),
                    3 => _ = cx.send_after(Duration::from_millis(10), other, rest),
                    4 => _ = cx.spawn_link(Box::new(Self)),
                    5 => cx.trap_exit(true),
                    6 => (0..8).for_each(|_| cx.send(&other, bytes::Bytes::new())),
                    _ => cx.end(ExitReason::Shutdown),
                }
            }
            _ => {}
        }
    }
}

/// Two endpoints with small mailboxes survive a hostile network, and two runs end alike.
pub fn endpoint(data: &[u8]) {
    let harness = Harness::new()
        .options(|_, options| options.host.mailbox = Load { messages: 4, bytes: 1 << 10 })
        .actor(name(), || Worker);
    let [first, second] = [(); 2].map(|()| {
        let nodes = harness.run(data).expect("the nodes connect");
        [0, 1].map(|node| nodes[node].node().fingerprint())
    });
    assert_eq!(first, second, "two runs of one input differ");
}
