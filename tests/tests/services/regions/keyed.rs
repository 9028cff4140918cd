//! A kind of keyed servers for each region, and where the voters run.

use std::time::Duration;

use futures_util::future::join_all;
use partisan_sim::services::Simulation;
use partisan_tokio::leases::{LeaseOptions, Leases};
use partisan_tokio::{Keyed, KeyedError, KeyedOptions, NodeId};

use super::{LATENCY, Regions, sweep, timed};
use crate::support::{Constant, Outcome, SECOND, ms, name, pass};

type Rooms = Keyed<Constant<NodeId>>;

/// Opens the leases of each node, and waits until the voters vote.
async fn open_leases(regions: &Regions, voters: [usize; 3]) -> Outcome<Vec<Leases>> {
    let mut leases = Vec::new();
    for node in &regions.nodes {
        leases.push(node.leases(LeaseOptions::new(&voters.map(name))).await?);
    }
    pass(11 * SECOND).await;
    Ok(leases)
}

/// Lets each node host the kind that `kind_of` names for its region. Returns their handles.
async fn host(
    regions: &Regions,
    leases: &[Leases],
    kind_of: fn(usize) -> String,
) -> Outcome<Vec<Rooms>> {
    let mut rooms = Vec::new();
    for (node, leases) in regions.nodes.iter().map(|it| it.id()).zip(leases) {
        let options = KeyedOptions::new(&kind_of(regions.region_of(node)))?;
        rooms.push(Keyed::start(leases, options, move |_| Constant(node)).await?);
    }
    pass(5 * SECOND).await;
    Ok(rooms)
}

fn own_kind(region: usize) -> String {
    format!("rooms.{region}")
}

/// Calls 30 keys at once. Returns how many run in another region than the first, and the time taken.
async fn call_keys(regions: &Regions, rooms: &Rooms) -> Outcome<(usize, Duration)> {
    let calls = (0..30).map(async |key: u32| rooms.call(&key.to_string(), &()).await);
    let (hosts, took) = timed(join_all(calls)).await;
    let hosts = Result::<Vec<_>, _>::from_iter(hosts)?;
    Ok((hosts.into_iter().filter(|host| regions.region_of(*host) != 0).count(), took))
}

#[test]
fn a_kind_for_each_region_keeps_its_keys_there() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let regions = Regions::mesh(&simulation, &[2, 2, 2]).await?;
        let leases = open_leases(&regions, [0, 2, 4]).await?;
        let shared = host(&regions, &leases, |_| "rooms".into()).await?;
        let (abroad, _) = call_keys(&regions, &shared[0]).await?;
        println!("one kind: {abroad} of 30 keys run abroad");
        assert!(abroad >= 15);

        let own = host(&regions, &leases, own_kind).await?;
        let (abroad, first) = call_keys(&regions, &own[0]).await?;
        let (_, later) = call_keys(&regions, &own[0]).await?;
        println!("a kind for each region: a first call takes {first:?}, a later one {later:?}");
        assert!(abroad == 0 && first >= 2 * LATENCY && later < ms(5));

        let guest = Rooms::client(&regions.nodes[5], KeyedOptions::new(&own_kind(0))?).await?;
        assert_eq!(guest.call("0", &()).await?, own[0].call("0", &()).await?);
        Ok(())
    });
}

#[test]
fn only_the_regions_that_reach_a_quorum_serve_their_own_keys() {
    // The voters, and which regions work while the first is isolated.
    for (voters, expected) in [([0, 2, 4], [false, true, true]), ([0, 1, 2], [true, false, false])]
    {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let regions = Regions::mesh(&simulation, &[2, 2, 2]).await?;
            let leases = open_leases(&regions, voters).await?;
            let rooms = host(&regions, &leases, own_kind).await?;
            let call_all = || join_all([0, 2, 4].map(|node| rooms[node].call("lobby", &())));
            assert!(call_all().await.iter().all(Result::is_ok));

            regions.isolate(0);
            pass(10 * SECOND).await;
            for (result, works) in call_all().await.into_iter().zip(expected) {
                assert_eq!(result.is_ok(), works, "{result:?}");
                assert!(matches!(result, Ok(_) | Err(KeyedError::NoMajority)), "{result:?}");
            }
            Ok(())
        });
    }
}
