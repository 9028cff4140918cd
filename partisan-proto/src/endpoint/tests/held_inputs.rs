//! The inputs that a server has held while its handler was pending.

use alloc::sync::Arc;
use core::sync::atomic::AtomicUsize;
use core::sync::atomic::Ordering::Relaxed;

use super::*;
use crate::processes::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess};

/// Counts its calls. The first one sleeps for a second.
#[derive(Debug)]
struct Sleeper(Arc<AtomicUsize>);

impl Protocol for Sleeper {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Sleeper {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) {
        if self.0.load(Relaxed) == 0 {
            cx.sleep(SECOND).await;
        }
        self.0.fetch_add(1, Relaxed);
    }
}

#[test]
fn each_reply_ends_a_step_and_the_usual_loop_drains_all_held_inputs() {
    let mut net = cluster(1, |_, options| options.limits.turn_steps = 3);
    let now = net.now();
    let me = attach(&mut net, 0);
    let handled = Arc::<AtomicUsize>::default();
    let sleeper = AsyncServerProcess::of_async(Sleeper(Arc::clone(&handled)));
    let sleeper = net[0].spawn(now, sleeper, SpawnOptions::default()).unwrap();
    for _ in 0..20 {
        net[0]
            .act(now, me, |cx| ServerRef::<Sleeper>::new(sleeper).call(cx, &(), None).map(drop))
            .unwrap()
            .unwrap();
    }
    net.run_for(SECOND / 2);

    let later = now + 2 * SECOND;
    let mut counts = Vec::new();
    while net[0].wake_at().is_some_and(|at| at <= later) && counts.len() < 100 {
        while net[0].poll_io(later).is_some() {}
        counts.push(handled.load(Relaxed));
    }
    counts.dedup();
    assert_eq!(counts, [3, 6, 9, 12, 15, 18, 20]);
}
