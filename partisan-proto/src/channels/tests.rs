//! Tests of the negotiation and the routes, and a comparison with a model.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;

use super::*;
use crate::types::{ChannelOptions, Channels, Random};

const BULK: ChannelId = ChannelId(2);
const CHAT: ChannelId = ChannelId(3);
/// A tenth of the default `retry_least`.
const REDIAL_INTERVAL: Duration = Duration::from_millis(100);

/// Three lanes of `bulk`, and one of each other channel.
fn config() -> Config {
    let channel = |(name, lanes): (&str, u8)| (name.parse().unwrap(), ChannelOptions::lanes(lanes));
    let channels = Channels::new([("bulk", 3), ("chat", 1)].map(channel)).unwrap();
    Config { channels, ..Config::default() }
}

fn negotiate(config: &Config, theirs: &[(&str, u8)], is_dialer: bool) -> PeerChannels {
    let spec = |&(name, parallelism): &(&str, u8)| ChannelSpec {
        name: name.parse().unwrap(),
        parallelism,
    };
    PeerChannels::new(config, &Vec::from_iter(theirs.iter().map(spec)), is_dialer)
}

#[test]
fn a_session_has_the_common_channels_with_the_smaller_number_of_lanes() {
    let lanes = |theirs| {
        let channels = negotiate(&config(), theirs, true);
        Vec::from_iter(channels.lanes().iter().map(|lane| (lane.id.channel.0, lane.id.number)))
    };
    assert_eq!(lanes(&[("other", 1), ("chat", 9), ("bulk", 2)]), [(0, 0), (2, 0), (2, 1), (3, 0)]);
    assert_eq!(lanes(&[("membership", 0), ("default", 0)]), [(0, 0)]);
    assert_eq!(lanes(&[("membership", 2)]), [(0, 0)]);
}

#[test]
fn only_a_channel_that_the_peer_lacks_falls_back_and_only_if_allowed() {
    let route = |config: &Config, theirs, channel| {
        negotiate(config, theirs, true).route(channel, 7).map(|lane| lane.id.channel)
    };
    let mut config = config();
    let theirs = &[("default", 1), ("bulk", 2)][..];
    assert_eq!(route(&config, theirs, BULK), Some(BULK));
    assert_eq!(route(&config, theirs, CHAT), Some(ChannelId::DEFAULT));
    assert_eq!(route(&config, theirs, ChannelId(4)), None);
    assert_eq!(route(&config, &[("bulk", 2)], CHAT), None);

    config.connections.channel_fallback = false;
    assert_eq!(route(&config, theirs, CHAT), None);
}

/// Keeps only facts about lanes, and derives each output from a comparison of two states.
#[derive(Default)]
struct Model {
    lanes: Vec<LaneId>,
    open: BTreeMap<LaneId, (ConnectionId, Instant)>,
    dialing: BTreeMap<LaneId, ConnectionId>,
    failures: BTreeMap<LaneId, u32>,
    is_dialer: bool,
    is_draining: bool,
}

impl Model {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        let mut outputs = Vec::new();
        match input {
            Input::Dialing { lane, connection } => _ = self.dialing.insert(lane, connection),
            Input::DialFailed { lane } => {
                self.dialing.remove(&lane);
                *self.failures.entry(lane).or_default() += 1;
            }
            Input::Opened { lane, connection } if self.lanes.contains(&lane) => {
                outputs.extend(self.set(lane, None));
                outputs.extend(self.set(lane, Some((connection, now))));
                self.failures.remove(&lane);
                let is_complete = self.open.len() == self.lanes.len() && !self.is_draining;
                outputs.extend(is_complete.then_some(Output::Complete));
            }
            Input::Opened { .. } => {}
            Input::Closed { connection } => {
                let found = self.open.iter().find(|(_, (open, _))| *open == connection);
                let Some((&lane, &(_, opened_at))) = found else { return outputs };
                outputs.extend(self.set(lane, None));
                self.is_draining |= lane == self.lanes[0];
                let at = now.max(opened_at + REDIAL_INTERVAL);
                outputs.extend(self.can_dial(lane).then_some(Output::Redial { lane, at }));
            }
            Input::Drain => self.is_draining = true,
        }
        outputs
    }

    fn set(&mut self, lane: LaneId, open: Option<(ConnectionId, Instant)>) -> Vec<Output> {
        let before = self.up();
        let old = self.open.remove(&lane);
        self.open.extend(open.map(|open| (lane, open)));
        self.dialing.remove(&lane);
        let after = self.up();

        let mut outputs = Vec::new();
        outputs.extend(old.map(|(connection, _)| Output::LaneDown { lane, connection }));
        outputs.extend(open.map(|(connection, _)| Output::LaneUp { lane, connection }));
        outputs.extend(before.difference(&after).map(|&channel| Output::ChannelDown { channel }));
        outputs.extend(after.difference(&before).map(|&channel| Output::ChannelUp { channel }));
        outputs
    }

    fn up(&self) -> BTreeSet<ChannelId> {
        self.open.keys().map(|lane| lane.channel).collect()
    }

    fn state(&self, lane: LaneId) -> Option<(LaneState, u32)> {
        let state = match (self.open.get(&lane), self.dialing.get(&lane)) {
            (Some((connection, _)), _) => LaneState::Open(*connection),
            (None, Some(connection)) => LaneState::Dialing(*connection),
            (None, None) => LaneState::Closed,
        };
        self.lanes.contains(&lane).then(|| (state, self.failures.get(&lane).map_or(0, |it| *it)))
    }

    fn can_dial(&self, lane: LaneId) -> bool {
        let is_closed = matches!(self.state(lane), Some((LaneState::Closed, _)));
        is_closed && lane != self.lanes[0] && self.is_dialer && !self.is_draining
    }

    fn can_accept(&self, lane: LaneId) -> bool {
        self.lanes[1..].contains(&lane) && !self.is_dialer && !self.is_draining
    }
}

/// An input about one of these lanes, or about a recent connection. Each step has a new connection.
fn draw_input(random: &mut Random, lanes: &[LaneId], step: u64) -> Input {
    let lane = lanes[random.below(lanes.len())];
    let connection = ConnectionId::dialled(step);
    let recent = ConnectionId::dialled(step.saturating_sub(random.below(6) as u64));
    match random.below(100) {
        0 => Input::Drain,
        1..15 => Input::Dialing { lane, connection },
        15..30 => Input::DialFailed { lane },
        30..70 => Input::Opened { lane, connection },
        _ => Input::Closed { connection: recent },
    }
}

#[test]
fn any_order_of_inputs_matches_the_model() {
    let config = config();
    let lane = |(channel, number)| LaneId { channel: ChannelId(channel), number };
    let negotiated = [(0, 0), (1, 0), (2, 0), (2, 1)].map(lane);
    let all = [negotiated.to_vec(), vec![lane((2, 2)), lane((3, 0))]].concat();

    for seed in 0..100 {
        let mut random = Random::fork(&[seed; 32], "channels");
        let is_dialer = seed % 2 == 0;
        let mut channels = negotiate(&config, &[("default", 1), ("bulk", 2)], is_dialer);
        let mut model = Model { lanes: negotiated.to_vec(), is_dialer, ..Model::default() };
        let mut now = Instant::ZERO;

        for step in 0..60 {
            now += random.up_to(REDIAL_INTERVAL);
            let input = draw_input(&mut random, &all, step);
            let mut outputs = Vec::new();
            channels.handle(now, input, &mut outputs);
            assert_eq!(outputs, model.handle(now, input), "seed {seed}, step {step}: {input:?}");

            for &lane in &all {
                let state = channels.lane(lane).map(|lane| (lane.state, lane.failures));
                assert_eq!(state, model.state(lane), "seed {seed}, step {step}");
                assert_eq!(channels.is_up(lane.channel), model.up().contains(&lane.channel));
                assert_eq!(channels.can_dial(lane), model.can_dial(lane));
                assert_eq!(channels.check_accept(lane).is_ok(), model.can_accept(lane));
            }
        }
    }
}
