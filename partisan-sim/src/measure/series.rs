//! The properties of an overlay over time: samples and snapshots of a running world.

use partisan_proto::{Duration, Instant};
use serde::Serialize;

use super::overlay::Overlay;
use crate::world::World;

/// The maximum number of links in all snapshots of a recorder together.
const MAX_LINKS: usize = 400_000;

/// The metrics of a world at one instant that are cheap to compute.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Sample {
    /// The time in seconds.
    pub at: f64,
    /// The number of live nodes.
    pub live: usize,
    /// The number of connected components.
    pub components: usize,
    /// The number of live nodes outside the largest component.
    pub cut_off: usize,
    /// The number of neighbors of a node: minimum, mean and maximum.
    pub degrees: (usize, f64, usize),
    /// The share of links that exist in both directions.
    pub symmetric: f64,
    /// The share of listed neighbors that are live.
    pub accuracy: f64,
    /// The mean size of the passive views, and the share of their entries that are live. `None` if
    /// the manager has no passive view.
    pub passive: Option<(f64, f64)>,
    /// Frames per live node and second since the previous sample.
    pub frames: f64,
}

/// An overlay at one time.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    /// The time in seconds.
    pub at: f64,
    /// The overlay.
    pub overlay: Overlay,
}

/// Samples a running world at regular intervals, and optionally keeps snapshots of its overlay.
#[derive(Clone, Debug)]
pub(crate) struct Recorder {
    every: Duration,
    keep: bool,
    frames: u64,
    links: usize,
    /// The samples, by time.
    pub samples: Vec<Sample>,
    /// The overlays, by time. If there would be too many links, only every second one is kept, or
    /// fewer.
    pub snapshots: Vec<Snapshot>,
    stride: usize,
}

impl Recorder {
    /// Creates a recorder that takes a sample after each interval `every`, and keeps the overlays
    /// if `keep` is set.
    #[must_use]
    pub(crate) const fn new(every: Duration, keep: bool) -> Self {
        Self {
            every,
            keep,
            frames: 0,
            links: 0,
            samples: Vec::new(),
            snapshots: Vec::new(),
            stride: 1,
        }
    }

    /// Advances the time to `until`, takes samples, and calls `progress` with the time after each.
    /// Stops at the first violation.
    pub(crate) fn run(
        &mut self,
        world: &mut World,
        until: Instant,
        progress: &mut dyn FnMut(Instant),
    ) {
        if self.samples.is_empty() {
            self.take(world);
        }
        while world.now() < until && world.violations().is_empty() {
            let next = (world.now() + self.every).min(until);
            world.run_for(next.since(world.now()));
            self.take(world);
            progress(world.now());
        }
    }

    /// Takes a sample now.
    pub(crate) fn take(&mut self, world: &World) {
        let overlay = Overlay::of(world);
        let at = world.now().as_secs_f64();
        let mut sample = Sample::of(world, &overlay);
        let span = self.samples.last().map_or(0.0, |last| at - last.at);
        let sent = world.frames() - self.frames;
        sample.frames = sent as f64 / (span.max(1e-9) * overlay.len().max(1) as f64);
        // There is no rate for the first sample, or if no time has passed.
        if span <= 0.0 {
            sample.frames = 0.0;
        }
        self.frames = world.frames();
        self.samples.push(sample);
        if self.keep && (self.samples.len() - 1).is_multiple_of(self.stride) {
            self.links += overlay.link_count();
            self.snapshots.push(Snapshot { at, overlay });
            self.downsample();
        }
    }

    /// Drops every second snapshot until they hold few enough links.
    fn downsample(&mut self) {
        while self.links > MAX_LINKS && self.snapshots.len() > 2 {
            let mut keep = false;
            self.snapshots.retain(|_| {
                keep = !keep;
                keep
            });
            self.stride *= 2;
            self.links = self.snapshots.iter().map(|kept| kept.overlay.link_count()).sum();
        }
    }
}

impl Sample {
    /// Measures a world and its overlay. The recorder adds the number of frames.
    #[must_use]
    pub(crate) fn of(world: &World, overlay: &Overlay) -> Self {
        let components = overlay.components();
        let degrees = overlay.degrees();
        Self {
            at: world.now().as_secs_f64(),
            live: overlay.len(),
            components: components.len(),
            cut_off: overlay.len() - components.first().copied().unwrap_or(0),
            degrees: (degrees.least(), degrees.mean(), degrees.most()),
            symmetric: overlay.symmetric_share(),
            accuracy: overlay.accuracy(),
            passive: passive(world),
            frames: 0.0,
        }
    }
}

/// The mean size of the passive views, and the share of their entries that are live.
fn passive(world: &World) -> Option<(f64, f64)> {
    let mut nodes = 0_usize;
    let mut entries = 0_usize;
    let mut live = 0_usize;
    for node in world.hosts().iter().filter_map(|host| host.node()) {
        let views = node.views();
        nodes += 1;
        entries += views.passive.len();
        let numbers = views.passive.iter().filter_map(|node| world.number(*node));
        live += numbers.filter(|number| world.hosts()[*number].node().is_some()).count();
    }
    let accuracy = live as f64 / entries.max(1) as f64;
    (entries > 0).then(|| (entries as f64 / nodes as f64, accuracy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WorldOptions;

    #[test]
    fn samples_show_how_a_cluster_forms() {
        let mut world = World::new(WorldOptions { seed: 2, ..WorldOptions::default() });
        world.add_nodes(5);
        let mut recorder = Recorder::new(Duration::from_secs(1), true);
        recorder.take(&world);

        (1..5).for_each(|node| _ = world.join(node, 0));
        let mut progress_times = Vec::new();
        let until = Instant::ZERO + Duration::from_secs(20);
        recorder.run(&mut world, until, &mut |now| progress_times.push(now));

        let first = &recorder.samples[0];
        let last = recorder.samples.last().unwrap();
        assert_eq!((first.components, first.cut_off, first.degrees.2), (5, 4, 0));
        assert_eq!((last.components, last.cut_off, last.degrees), (1, 0, (4, 4.0, 4)));
        // One sample before the joins, and one for each second.
        assert_eq!(
            (recorder.samples.len(), recorder.snapshots.len(), progress_times.len()),
            (21, 21, 20)
        );
        assert!(recorder.samples[1].frames > 1.0 && last.passive.is_none());
    }

    #[test]
    fn the_links_in_snapshots_are_limited() {
        let mut recorder = Recorder::new(Duration::from_secs(1), true);
        let overlay = Overlay::random(1, 30_000, 5);

        for at in 0..10 {
            recorder.links += overlay.link_count();
            recorder.snapshots.push(Snapshot { at: f64::from(at), overlay: overlay.clone() });
            recorder.downsample();
        }

        assert!(recorder.links <= MAX_LINKS && recorder.stride > 1);
        assert!(recorder.snapshots.len() >= 2 && recorder.snapshots[0].at < 0.5);
    }
}
