//! Generates random operations for the workload's processes.

pub use crate::check::processes::said::{Aim, Deed, Ending, Manner, Road};
pub(crate) use crate::check::processes::said::{
    FUNCTION, NAMES, Note, Parcel, Said, answer_to, name,
};

use crate::draw::Stream;

/// Generates an operation for a cluster with `nodes` nodes and `channels` channels.
pub(super) fn draw_operation(stream: &mut Stream, nodes: usize, channels: u8) -> Deed<Aim> {
    let pick = stream.below(64);
    // The width of each range is the weight of its operation, out of 40.
    match stream.below(40) {
        0..=3 => Deed::Spawn {
            link: stream.one_in(2),
            watch: stream.one_in(2),
            name: stream.one_in(3).then(|| draw_name(stream)),
            trap: !stream.one_in(3),
        },
        4..=5 => Deed::End(match stream.below(4) {
            0 => Ending::Normal,
            1 => Ending::Shutdown,
            _ => Ending::Own(stream.below(256) as u8),
        }),
        6..=12 => Deed::Watch(draw_target(stream, nodes), draw_lane(stream, channels)),
        13 => Deed::Unwatch(pick),
        14 => Deed::WatchNode(draw_target(stream, nodes)),
        15 => Deed::Subscribe { present: stream.one_in(2) },
        16 => Deed::Unsubscribe,
        17..=19 => Deed::Link(draw_target(stream, nodes)),
        20..=21 => Deed::Unlink(pick),
        22 => Deed::Exit { whom: draw_target(stream, nodes), kill: stream.one_in(3) },
        23..=24 => Deed::Trap(!stream.one_in(4)),
        25 => Deed::Register(draw_name(stream)),
        26..=27 => {
            let whom = stream.one_in(2).then(|| draw_target(stream, nodes));
            Deed::Remind(stream.below(5_000) as u32, whom)
        }
        28 => Deed::Cancel(pick),
        29..=34 => draw_call(stream, nodes, channels),
        35 => Deed::Abandon(pick),
        _ => {
            let whom = draw_target(stream, nodes);
            Deed::Send(whom, draw_lane(stream, channels), 1 + stream.below(4) as u8)
        }
    }
}

fn draw_call(stream: &mut Stream, nodes: usize, channels: u8) -> Deed<Aim> {
    let manner = match stream.below(6) {
        0 => Manner::Never,
        1 => Manner::Ends,
        2 => Manner::Later(stream.below(6_000) as u32),
        3 => Manner::Elsewhere(draw_target(stream, nodes)),
        _ => Manner::AtOnce,
    };
    Deed::Ask {
        whom: draw_target(stream, nodes),
        function: stream.one_in(4),
        manner,
        timeout: (!stream.one_in(4)).then(|| stream.below(5_000) as u32),
        road: draw_lane(stream, channels),
    }
}

fn draw_name(stream: &mut Stream) -> u8 {
    stream.below(usize::from(NAMES)) as u8
}

fn draw_target(stream: &mut Stream, nodes: usize) -> Aim {
    let node = stream.below(nodes);
    match stream.one_in(4) {
        true => Aim::Name { node, name: draw_name(stream) },
        false => Aim::Process { node, pick: stream.below(64), former: stream.one_in(4) },
    }
}

fn draw_lane(stream: &mut Stream, channels: u8) -> Road {
    // No application messages are sent on the membership channel.
    let channel = 1 + stream.below(usize::from(channels) - 1) as u8;
    Road { channel, key: (!stream.one_in(3)).then(|| stream.below(4) as u64) }
}
