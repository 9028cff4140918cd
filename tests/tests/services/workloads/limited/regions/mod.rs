//! The scenes with two regions, whose connections share one link.
//!
//! A node joins late, a partition between the regions heals, or one region is lost. Every node has news
//! for all others, and keeps a roster. The bounds on time are those of the other scenes.
//!
//! The bytes that cross the link may reach twice those of the unlimited run, or one and a half copies of the news
//! for each node that lacks it, if that is more. On a fast link, the first node to reconnect fetches the news for
//! its whole region, whereas on a slow one each node fetches its own copy.
//!
//! Presence may take three copies, because the directory also sends pages for news whose broadcasts are still
//! queued. The seeds of the long tier have each combination once. Of the seeds below 100, seed 99 exceeds its bound:
//! a joiner gets the topics 4.2 times at 1 Mbit/s.

mod news;
mod scene;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::testing::NetworkEvent;
use tokio::time::Instant;

use self::news::{News, missing_bytes};
use self::scene::{Event, Regions, Scene, Subject};
use super::{DRAIN_TIME, Run, STOP_RATIO, TIMEOUT, compare};
use crate::ledger;
use crate::support::{HOUR, Outcome, SECOND, ms, pass, range};

/// The news of a partition begins after the regions have declared each other dead.
const PARTITION_TIME: Duration = Duration::from_secs(60);

#[test]
#[ignore = "long tier"]
fn a_link_between_regions_delays_data_and_does_not_multiply_it() {
    let seeds = range("PARTISAN_SIM_SEEDS", 19..tier::pick(25, 37));
    ledger::sweep(Sweep::new(seeds).deadline(10 * HOUR), async |simulation: Simulation, ledger| {
        let scene = Scene::draw(simulation.seed());
        ledger.note(format!("{scene:?}"));

        let unlimited = run(&scene, None, usize::MAX).await?;
        ledger.check_ok("the run without a limit ends right", unlimited.verdict.clone());
        let max_bytes = max_bytes_of_copies(&scene).max(2 * unlimited.bytes);
        let limited = run(&scene, Some(scene.speed), STOP_RATIO * max_bytes).await?;
        let transfer =
            Duration::from_secs_f64(limited.bottleneck_bytes as f64 / scene.speed as f64);
        compare(&ledger, guarantees(scene.subject), &unlimited, &limited, max_bytes, transfer);
        Ok(())
    });
}

const fn max_bytes_of_copies(scene: &Scene) -> usize {
    match scene.subject {
        Subject::Presence => missing_bytes(scene) * 3,
        Subject::Topics | Subject::Broadcasts => missing_bytes(scene) * 3 / 2,
    }
}

const fn guarantees(subject: Subject) -> [&'static str; 3] {
    match subject {
        Subject::Presence => [
            "presence and the roster end right",
            "presence takes at most twice the bytes, or three copies",
            "presence takes only the time of its bytes",
        ],
        Subject::Topics => [
            "topics and the roster end right",
            "topics take at most twice the bytes, or 1.5 copies",
            "topics take only the time of their bytes",
        ],
        Subject::Broadcasts => [
            "broadcasts and the roster end right",
            "broadcasts take at most twice the bytes, or 1.5 copies",
            "broadcasts take only the time of their bytes",
        ],
    }
}

async fn run(scene: &Scene, speed: Option<u64>, max_bytes: usize) -> Outcome<Run> {
    let regions = Regions::new(scene);
    let mut news = News::new(scene.subject);
    let last = 2 * scene.size - 1;
    for number in 0..=last - usize::from(scene.event == Event::Join) {
        news.add_node(regions.start(number).await?).await?;
        pass(SECOND).await;
    }
    pass(30 * SECOND).await;

    if scene.event == Event::Heal {
        regions.partition();
        pass(PARTITION_TIME).await;
    }
    if scene.event != Event::Loss {
        news.create().await?;
        pass(20 * SECOND).await;
    }

    let crossed = count_crossing_bytes(&regions);
    let bytes = || crossed.lock().unwrap().iter().sum();
    regions.network.limit_region_bandwidth(&regions.west, &regions.east, speed);
    let began = Instant::now();
    match scene.event {
        Event::Join => news.add_node(regions.start(last).await?).await?,
        Event::Heal => regions.network.heal(),
        // On a limited link, the region is lost with some of its news on the way.
        Event::Loss => {
            news.create().await?;
            pass(SECOND).await;
            regions.east.iter().for_each(|node| regions.network.crash(*node));
            news.keep_first(scene.size);
        }
    }
    while news.find_lag().await?.is_some() && began.elapsed() < TIMEOUT && bytes() <= max_bytes {
        pass(ms(250)).await;
    }
    let time = began.elapsed();
    let bottleneck_bytes = crossed.lock().unwrap().into_iter().max().unwrap_or(0);

    pass(DRAIN_TIME).await;
    let bytes = bytes();
    let verdict = news.verify().await.map_err(|error| error.to_string());
    regions.kill();
    pass(SECOND).await;
    Ok(Run { verdict, time, bytes, bottleneck_bytes })
}

/// Counts the bytes that each region sends to the other from now on.
fn count_crossing_bytes(regions: &Regions) -> Arc<Mutex<[usize; 2]>> {
    let crossed = Arc::<Mutex<[usize; 2]>>::default();
    let counted = crossed.clone();
    let west = regions.west.clone();
    regions.network.observe(move |_, event| {
        if let NetworkEvent::Sent { from, to, data, .. } = event
            && west.contains(&from) != west.contains(&to)
        {
            counted.lock().unwrap()[usize::from(west.contains(&from))] += data.len();
        }
    });
    crossed
}
