//! Fuzzes the channels to one peer, without a node.

use std::collections::{BTreeMap, BTreeSet};

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::channels::{Input, LaneId, LaneState, Output, PeerChannels};
use partisan_proto::types::{ChannelSpec, ConnectionId};
use partisan_proto::{ChannelId, ChannelOptions, Channels, Config, Duration, Instant};

const NAMES: [&str; 4] = ["membership", "default", "bulk", "chat"];

#[derive(Debug, Arbitrary)]
struct Setup {
    /// The lanes of each channel except `membership`, less one.
    ours: [u8; 3],
    /// The channels that the peer announces, in any order and even twice: a name and its lanes.
    theirs: [(u8, u8); 6],
    is_dialer: bool,
    has_fallback: bool,
}

#[derive(Debug, Arbitrary)]
struct Step {
    millis: u8,
    input: Input,
    /// A channel and an ordering key whose route is checked.
    message: (u8, u8),
}

/// What a caller knows from the outputs alone.
#[derive(Default)]
struct Observer {
    open: BTreeMap<LaneId, ConnectionId>,
    opened_at: BTreeMap<LaneId, Instant>,
    up: BTreeSet<ChannelId>,
}

/// Feeds one `PeerChannels` any inputs in any order. The invariants:
///
/// - Up and down outputs alternate, and a channel is up exactly while one of its lanes is.
/// - The outputs agree with the queries.
/// - Only the dialer redials, and never in a tight loop.
/// - An ordering key keeps its lane.
pub fn channels(data: &[u8]) {
    let mut data = Unstructured::new(data);
    let Ok(setup) = Setup::arbitrary(&mut data) else { return };
    let config = setup.config();
    let initial = PeerChannels::new(&config, &setup.specs(), setup.is_dialer);
    let mut channels = initial.clone();
    let mut observer = Observer::default();
    let mut now = Instant::ZERO;
    let mut outputs = Vec::new();

    while !data.is_empty()
        && let Ok(Step { millis, input, message: (channel, key) }) = Step::arbitrary(&mut data)
    {
        // A drain is final, so most are skipped to let sessions live.
        if input == Input::Drain && millis < 240 {
            continue;
        }
        now += Duration::from_millis(millis.into());
        channels.handle(now, input, &mut outputs);

        for output in outputs.drain(..) {
            observer.on_output(now, output, &channels);
            if let Output::Redial { lane, at } = output {
                let earliest = observer.opened_at[&lane] + config.connections.retry_least / 10;
                assert!(setup.is_dialer && channels.can_dial(lane), "{lane:?} may not be dialed");
                assert_eq!(at, earliest.max(now), "the redial of {lane:?}");
            }
        }
        observer.check(&channels);

        let route = |of: &PeerChannels| Some(of.route(ChannelId(channel % 5), key.into())?.id);
        assert_eq!(route(&channels), route(&initial), "key {key} has changed its lane");
    }
}

impl Setup {
    fn config(&self) -> Config {
        let ours = NAMES[1..].iter().zip(self.ours).map(|(name, lanes)| {
            (name.parse().expect("a valid name"), ChannelOptions::lanes(1 + lanes % 3))
        });
        let channels = Channels::new(ours).expect("valid channels");
        let mut config = Config { channels, ..Config::default() };
        config.connections.channel_fallback = self.has_fallback;
        config
    }

    fn specs(&self) -> [ChannelSpec; 6] {
        self.theirs.map(|(name, lanes)| ChannelSpec {
            name: NAMES[usize::from(name) % NAMES.len()].parse().expect("a valid name"),
            parallelism: lanes % 5,
        })
    }
}

impl Observer {
    fn on_output(&mut self, now: Instant, output: Output, channels: &PeerChannels) {
        let is_expected = match output {
            Output::LaneUp { lane, connection } => {
                self.opened_at.insert(lane, now);
                self.open.insert(lane, connection).is_none()
            }
            Output::LaneDown { lane, connection } => self.open.remove(&lane) == Some(connection),
            Output::ChannelUp { channel } => self.up.insert(channel),
            Output::ChannelDown { channel } => self.up.remove(&channel),
            Output::Complete => self.open.len() == channels.lanes().len(),
            _ => true,
        };
        assert!(is_expected, "{output:?} contradicts the earlier outputs");
    }

    fn check(&self, channels: &PeerChannels) {
        let open = channels.lanes().iter().filter_map(|lane| match lane.state {
            LaneState::Open(connection) => Some((lane.id, connection)),
            _ => None,
        });
        assert_eq!(self.open, open.collect(), "the open lanes");
        assert_eq!(self.up, self.open.keys().map(|lane| lane.channel).collect(), "the channels");

        for channel in (0..=NAMES.len() as u8).map(ChannelId) {
            assert_eq!(channels.is_up(channel), self.up.contains(&channel), "{channel:?}");
        }
    }
}
