//! Fuzzes two complete nodes in the public harness. They run streams, supervised servers, and
//! actors that reply, spawn, monitor and exit.

mod servers;
mod streams;

use partisan_proto::config::{HyParViewConfig, OnDemandConfig, Secret};
use partisan_proto::driver::mailbox::Load;
use partisan_proto::endpoint::Harness;
use partisan_proto::interface::Server;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::Target;
use partisan_proto::{Duration, ExitReason, ProcessName};

use self::servers::CountingProtocol;
use self::streams::Streamer;

/// Performs the operation that a message's first byte selects, aimed at the sender's node.
#[derive(Debug)]
struct Worker;

fn name(text: &str) -> ProcessName {
    ProcessName::new(text).expect("a good name")
}

impl Actor for Worker {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Request { reply_to, payload } if !payload.is_empty() => {
                cx.reply(reply_to, Ok(payload));
            }
            Input::Message { from, payload, .. } if !payload.is_empty() => {
                let other = Target::Name(from, name("worker"));
                let rest = payload.slice(1..);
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

/// Two endpoints with small mailboxes must survive a hostile network, deterministically.
pub fn endpoint(data: &[u8]) {
    let Some((&variant, data)) = data.split_first() else { return };
    let harness = Harness::new()
        .options(move |_, options| {
            options.host.mailbox = Load { messages: 4, bytes: 1 << 10 };
            if variant & 1 == 1 {
                options.config.manager = HyParViewConfig::default().into();
                options.config.on_demand = OnDemandConfig::enabled();
            }
        })
        .actor(name("worker"), || Worker)
        .actor(name(streams::NAME), Streamer::default)
        .server::<CountingProtocol, _>(name("unsupervised"), servers::counter)
        .actor(name("supervisor"), move || servers::supervisor(variant / 2))
        .actor(name("host"), servers::host);
    let [first, second] = [(); 2].map(|()| {
        let nodes = harness.run(data).expect("the nodes connect");
        [0, 1].map(|node| nodes[node].node().fingerprint())
    });
    assert_eq!(first, second, "two runs of one input differ");
}

/// As [`endpoint`], with encrypted connections. Runs are not compared, because rustls generates its
/// own random keys. This target is slow, because each node derives a key from the secret at start.
pub fn tls(data: &[u8]) {
    let secret = || Some(Secret("sixteen bytes or more".into()));
    let harness = Harness::new().options(move |_, options| options.config.secret = secret());
    harness.actor(name("worker"), || Worker).run(data).expect("the nodes connect");
}
