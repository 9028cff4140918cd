//! Selects the channel and the lane of a message. `Routes` shares these rules with
//! [`PeerChannels`](super::PeerChannels), because senders on other threads have only the routes.

use crate::types::ChannelId;

/// The channel that carries the messages of `channel`, and its lanes, of which there is at least one.
/// `lanes_of` returns no lanes for a channel that the peer lacks, and `None` for one that this node
/// lacks.
#[inline]
pub(crate) fn select_channel<'a, T>(
    channel: ChannelId,
    fallback: Option<ChannelId>,
    lanes_of: impl Fn(ChannelId) -> Option<&'a [T]>,
) -> Option<(ChannelId, &'a [T])> {
    let lanes = lanes_of(channel)?;
    if !lanes.is_empty() {
        return Some((channel, lanes));
    }

    // A peer may lack even the default channel.
    let fallback = fallback?;
    lanes_of(fallback).filter(|lanes| !lanes.is_empty()).map(|lanes| (fallback, lanes))
}

/// The number of the lane for an ordering key, by rendezvous hashing (Thaler and Ravishankar). Each
/// key ranks the lanes by a hash of key and lane. So removing a lane moves only the keys of that lane.
#[inline]
pub(crate) fn select_lane(key: u64, lanes: usize) -> usize {
    let weight = |lane: &usize| mix(key ^ mix(*lane as u64));
    (0..lanes).max_by_key(weight).unwrap_or(0)
}

/// The finalizer of SplitMix64. The two nodes of a session may use different functions, but each
/// node must use the same one during the session.
const fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_a_lane_moves_only_its_keys() {
        for key in 0..1_000 {
            let (four, three) = (select_lane(key, 4), select_lane(key, 3));
            assert!(four == three || four == 3, "key {key} moved from {four} to {three}");
        }
    }
}
