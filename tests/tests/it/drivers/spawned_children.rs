//! A child from a remote spawn does not outlive its supervisor or their connection.

use std::error::Error;
use std::sync::Arc;

use partisan_proto::driver::built_in::SpawnRequest;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::behaviour::supervisor::{Lost, Place, Strategy};
use partisan_proto::processes::behaviour::{ChildSpec, Supervisor, SupervisorProcess};
use partisan_proto::{Duration, ExitReason};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::Node;
use partisan_tokio::behaviour::spawn_place;
use partisan_tokio::process::{self, Process};

use super::overlays::Overlay;
use super::pass;
use super::scripted::{Scripted, name};

const OVERLAYS: [Overlay; 3] = [Overlay::Mesh, Overlay::HyParView, Overlay::ClientServer];
const SECOND: Duration = Duration::from_secs(1);

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

fn remote(place: Place) -> ChildSpec {
    ChildSpec::remote("child", move |_| vec![place.clone()]).lost(Lost::Retry(SECOND))
}

fn supervising(child: ChildSpec) -> Supervisor {
    Supervisor::new(Strategy::OneForOne).child(child)
}

/// Lets other nodes spawn an idle process. Returns a function that counts those that run.
fn offer_child(node: &Node) -> Outcome<impl Fn() -> usize + use<>> {
    let running = Arc::new(());
    let weak = Arc::downgrade(&running);
    node.register_spawnable("idle", move |process: Process, (): ()| {
        let running = weak.upgrade();
        async move {
            let _alive = (process, running);
            std::future::pending::<()>().await;
        }
    })?;
    Ok(move || Arc::strong_count(&running) - 1)
}

#[test]
fn on_tokio_it_ends_with_its_connection_and_with_the_node_of_its_supervisor() {
    for overlay in OVERLAYS {
        Sweep::new(tier::seeds(0..2)).once().run(async |simulation: Simulation| -> Outcome {
            let (_all, [owner, host, _]) = overlay.nodes(&simulation.driver()).await?;
            let running = offer_child(&host)?;
            let place = spawn_place(host.id(), "idle", &(), process::SpawnOptions::default())?;
            owner.start_supervisor(supervising(remote(place))).await?;

            for _ in 0..2 {
                pass(SECOND).await;
                simulation.network().reset(owner.id(), host.id());
                pass(5 * SECOND).await;
                assert_eq!(running(), 1, "{overlay:?}");
            }
            simulation.network().kill(owner.id());
            pass(5 * SECOND).await;
            assert_eq!(running(), 0, "{overlay:?}");
            Ok(())
        });
    }
}

#[test]
fn on_tokio_it_ends_with_a_supervisor_that_is_killed_at_any_moment_of_the_start() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let (_all, [owner, host, _]) = Overlay::Mesh.nodes(&simulation.driver()).await?;
        let running = offer_child(&host)?;
        let options = process::SpawnOptions::default().name(name("child"));
        let child = remote(spawn_place(host.id(), "idle", &(), options)?);

        for millis in 0..20 {
            let top = owner.spawn_actor(SupervisorProcess::new(supervising(child.clone()))).await?;
            pass(Duration::from_millis(millis)).await;
            owner.exit(top, ExitReason::Kill).await?;
            pass(SECOND).await;
            assert_eq!((running(), host.whereis("child")), (0, None), "after {millis} ms");
        }

        // The host reads the release and the exit signal in one batch.
        let top = owner.start_supervisor(supervising(child)).await?;
        simulation.network().pause(host.id());
        owner.exit(top.reference().target().clone(), ExitReason::Kill).await?;
        pass(SECOND / 10).await;
        simulation.network().resume(host.id());
        pass(SECOND).await;
        assert_eq!((running(), host.whereis("child")), (0, None));
        Ok(())
    });
}

#[test]
fn on_tokio_a_spawn_that_times_out_neither_runs_nor_keeps_its_name() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let (_all, [owner, slow, spare]) = Overlay::Mesh.nodes(&simulation.driver()).await?;
        let on_slow = offer_child(&slow)?;
        let on_spare = offer_child(&spare)?;
        let options = process::SpawnOptions::default().name(name("child"));
        let place = |node: &Node| spawn_place(node.id(), "idle", &(), options.clone());
        let places = vec![place(&slow)?, place(&spare)?];
        let child = ChildSpec::remote("child", move |_| places.clone());

        simulation.network().pause(slow.id());
        owner.start_supervisor(supervising(child.start_within(Some(SECOND / 2)))).await?;
        simulation.network().resume(slow.id());
        pass(SECOND).await;
        assert_eq!((on_slow(), slow.whereis("child"), on_spare()), (0, None, 1));
        Ok(())
    });
}

#[test]
fn on_endpoints_it_is_restarted_and_ends_with_its_supervisor() {
    for overlay in OVERLAYS {
        let (mut network, [owner, host, _]) = overlay.endpoints();
        let idle = || Box::new(Scripted::new(|_, _| {}));
        network[host].register_spawnable(name("idle"), move |_| Ok(idle())).unwrap();
        let request = SpawnRequest::new(name("idle"), Vec::new());
        let request = SpawnRequest { name: Some(name("child")), ..request };
        let supervisor = supervising(remote(request.into_place(network[host].id())));
        let now = network.now();
        let top =
            network[owner].spawn(now, SupervisorProcess::new(supervisor), SpawnOptions::default());
        network.run_for(SECOND);

        let first = network[host].node().whereis(&name("child")).unwrap();
        let now = network.now();
        network[host].end(now, first, ExitReason::Killed);
        network.run_for(SECOND);
        assert!(network[host].node().whereis(&name("child")).is_some_and(|it| it != first));

        let now = network.now();
        network[owner].end(now, top.unwrap(), ExitReason::Killed);
        network.run_for(SECOND);
        assert_eq!(network[host].node().whereis(&name("child")), None, "{overlay:?}");
    }
}
