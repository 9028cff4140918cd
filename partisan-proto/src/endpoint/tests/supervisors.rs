//! Tests of a supervisor that gives up.

use super::*;
use crate::processes::behaviour::supervisor::Strategy;
use crate::processes::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, ChildSpec, Supervisor, SupervisorProcess,
};

/// Exits a second after its start.
#[derive(Debug)]
struct Brief;

impl Protocol for Brief {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Brief {
    async fn started(&mut self, cx: &AsyncContext) {
        cx.sleep(SECOND).await;
        cx.act(|cx| cx.exit(cx.me(), ExitReason::Kill));
    }

    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}
}

#[test]
fn a_supervisor_that_gives_up_is_a_concern_unless_it_is_watched() {
    for is_watched in [false, true] {
        let mut net = cluster(1, |_, _| {});
        let now = net.now();
        let child = ChildSpec::new("brief", || AsyncServerProcess::of_async(Brief));
        let supervisor = SupervisorProcess::new(Supervisor::new(Strategy::OneForOne).child(child));
        let top = net[0].spawn(now, supervisor, SpawnOptions::default()).unwrap();
        if is_watched {
            let watcher = net[0].attach(now, SpawnOptions::default()).unwrap();
            net[0].act(now, watcher, |cx| cx.monitor(top)).unwrap();
        }
        net.run_for(Duration::from_secs(10));

        assert!(net[0].node().process(top.serial).is_none());
        let failed = net[0].node().failed_supervisor().map(|it| (it.process, it.child.as_str()));
        assert_eq!(failed, (!is_watched).then_some((top, "brief")));
        assert_eq!(net[0].concerns().is_empty(), is_watched);
    }
}
