//! Writes the seeds of all corpora: `cargo run --manifest-path fuzz/Cargo.toml --example seeds`.
//!
//! It always writes the same seeds, with names like `seed-00` and `relay-00`. Inputs that a fuzzer
//! has found stay.

use std::sync::Arc;

use partisan_fuzz::corpus;
use partisan_proto::internals::wire::{PartitionMessage, RelayMessage, RelayNotice};
use partisan_proto::types::{Bounded, ClusterName, Reference, Refusal};
use partisan_proto::wire::{
    Confirm, ControlMessage, Destination, Digest, Frame, GoodbyeReason, Gossip, Hello, PartitionId,
    RelayFailure, RelayHeader, RelayId, RelayedFrame, encode,
};
use partisan_proto::{
    ChannelName, ChannelOptions, Channels, Incarnation, NodeId, NodeName, NodeSpec,
};

fn main() -> std::io::Result<()> {
    let streams = streams();
    let cuts = [1, 3, 7, 64, 255];
    let decode = streams.iter().zip(cuts.iter().cycle());
    let decode = decode.map(|(stream, cut)| [&[*cut], &stream[..]].concat());
    write("wire_decode", decode)?;
    let overlay = overlay_streams();
    let decode = overlay.iter().zip(cuts.iter().cycle());
    let decode = decode.map(|(stream, cut)| [&[*cut], &stream[..]].concat());
    write_as("relay", "wire_decode", decode)?;
    let random = &mut XorShift::of("wire_round_trip");
    let noise = (0..24).map(|i| random.bytes(16 + i * 16));
    write("wire_round_trip", noise)?;
    let flags = (0..4u8).flat_map(|flags| streams.iter().map(move |stream| (flags, stream)));
    let handshakes = flags.map(|(flags, stream)| [&[flags], &stream[..]].concat());
    write("handshake", handshakes)?;
    let handshakes = overlay.iter().map(|stream| [&[0_u8], &stream[..]].concat());
    write_as("relay", "handshake", handshakes)?;
    write_scripts("node", 30, script)?;
    let managed = |random: &mut XorShift, i| [&[i as u8], &script(random, i)[..]].concat();
    write_scripts("managers", 64, managed)?;
    let drawn = |random: &mut XorShift, i| [&random.bytes(48)[..], &script(random, i)].concat();
    write_scripts("settings", 64, drawn)?;
    write_event_scripts()?;
    write_scripts("broadcasts", 40, broadcasts)?;
    write("references", references(&mut XorShift::of("references")))?;
    write("messages", messages())?;
    write_scripts("processes", 40, processes)?;
    write_scripts("calls", 12, |random, _| random.bytes(2048))?;
    write_scripts("host", 12, |random, i| random.bytes(256 + i * 96))?;
    write_scripts("deliveries", 40, deliveries)?;
    for target in ["admission", "channels", "monitors", "order"] {
        write_scripts(target, 12, |random, i| random.bytes(256 + i * 128))?;
    }
    for target in ["on_demand", "overlay", "stored_state", "endpoint"] {
        // Odd bytes never end a list.
        let odd =
            |random: &mut XorShift, i| random.bytes(96 + i * 24).iter().map(|it| it | 1).collect();
        write_scripts(target, 16, odd)?;
    }
    for target in ["tls", "partial_view"] {
        write_scripts(target, 10, |random, i| random.bytes(64 + i * 32))?;
    }
    write_scripts("statem", 60, |random, i| random.bytes(128 + i * 16))?;
    let frames = erlang_frames();
    write("erlang_term", frames.iter().cloned())?;
    let conversation =
        |random: &mut XorShift, number: usize| erlang_conversation(random, &frames, number >= 40);
    write_scripts("erlang_machine", 60, conversation)
}

/// Writes scripts that forge events of every variant, for the targets that begin with a script.
fn write_event_scripts() -> std::io::Result<()> {
    let random = &mut XorShift::of("events");
    write_as("event", "node", (0..EVENT_SCRIPTS).map(|number| event_script(random, number)))?;
    let managed = |number| [&[number as u8], &event_script(random, number)[..]].concat();
    write_as("event", "managers", (0..EVENT_SCRIPTS).map(managed))
}

/// At least the number of variants of `Event`, so that each has a script.
const EVENT_SCRIPTS: u64 = 48;

/// Two nodes connect, and one gets an event whose variant depends on `number`: see `src/events.rs`.
fn event_script(random: &mut XorShift, number: u64) -> Vec<u8> {
    let mut bytes = script(random, 0);
    let selector = ((number << 32) / EVENT_SCRIPTS + 1) as u32;
    let node = [(number & 1) as u8];
    step(&mut bytes, 7, &[&node[..], b"any:", &selector.to_le_bytes(), &random.bytes(48)].concat());
    bytes
}

/// The frames that were recorded between Erlang nodes, without their lengths.
fn erlang_frames() -> Vec<Vec<u8>> {
    let recorded = include_str!("../../partisan-proto/src/erlang/recorded.txt");
    let is_frame = |line: &&str| line.len() > 8 && line.bytes().all(|c| c.is_ascii_hexdigit());
    let byte = |digits: &[u8]| {
        let digits = std::str::from_utf8(digits).ok()?;
        u8::from_str_radix(digits, 16).ok()
    };
    let frames = recorded.lines().filter(is_frame);
    frames.map(|line| line.as_bytes()[8..].chunks(2).filter_map(byte).collect()).collect()
}

/// A script for the `erlang_machine` target. It joins a cluster, a member of which dials back. Then
/// recorded frames arrive in any order, among commands, losses and waits.
fn erlang_conversation(random: &mut XorShift, frames: &[Vec<u8>], has_hyparview: bool) -> Vec<u8> {
    // The first frames are the greeting, two answers to it, one of the same name, and the state.
    const JOIN: [usize; 2] = [0, 4];
    const HELLO: usize = 3;
    // The state of a HyParView node.
    const OTHER_STATE: usize = 50;
    let mut bytes = vec![if has_hyparview { 128 + 6 } else { 6 }, 0, 3, 0];
    let join = if has_hyparview { [JOIN[0], OTHER_STATE] } else { JOIN };
    let hear = |bytes: &mut Vec<u8>, connection: u8, frame: usize| {
        let frame = &frames[frame % frames.len()];
        bytes.extend_from_slice(&[1, connection]);
        bytes.extend_from_slice(&(frame.len() as u16).to_le_bytes());
        bytes.extend_from_slice(frame);
    };
    join.iter().for_each(|frame| hear(&mut bytes, 0, *frame));
    // The connections are sorted, and that of the peer comes first or second.
    bytes.extend_from_slice(&[0, 0]);
    hear(&mut bytes, 0, HELLO);
    hear(&mut bytes, 1, HELLO);
    bytes.extend_from_slice(&[6, 5]);
    for _ in 0..24 {
        let [kind, which, argument] = random.next().to_le_bytes()[..3] else {
            continue;
        };
        match kind % 8 {
            0..=4 => hear(&mut bytes, which & 1, usize::from(argument)),
            5 => bytes.extend_from_slice(&[6, argument]),
            6 => bytes.extend_from_slice(&[5, argument]),
            _ => bytes.extend_from_slice(&[which, argument]),
        }
    }
    bytes
}

/// Writes `count` scripts for a target.
fn write_scripts(
    target: &str,
    count: usize,
    draw: impl Fn(&mut XorShift, usize) -> Vec<u8>,
) -> std::io::Result<()> {
    let random = &mut XorShift::of(target);
    write(target, (0..count).map(|number| draw(random, number)))
}

fn write(target: &str, seeds: impl IntoIterator<Item = Vec<u8>>) -> std::io::Result<()> {
    write_as("seed", target, seeds)
}

fn write_as(
    name: &str,
    target: &str,
    seeds: impl IntoIterator<Item = Vec<u8>>,
) -> std::io::Result<()> {
    let mut inputs = corpus::read(target)?;
    for (number, seed) in seeds.into_iter().enumerate() {
        inputs.insert(format!("{name}-{number:02}"), seed);
    }
    corpus::write(target, &inputs)
}

/// Streams of a peer with a session: notices about relayed messages, injected partitions, and
/// relayed messages on the membership channel and on another one. Hops, flags and numbers are at
/// their limits.
fn overlay_streams() -> Vec<Vec<u8>> {
    let me = NodeName::new("a").expect("good").id();
    let stranger = NodeId::from_u64(7);
    let id = |sequence| RelayId { origin: stranger, incarnation: Incarnation(1), sequence };
    let notice = |sequence| Box::new(RelayNotice { id: id(sequence), target: me, hops: 255 });
    let failed = |reason| RelayMessage::Failed { notice: notice(u64::MAX), reason };
    let said = [
        failed(RelayFailure::Circle),
        RelayMessage::Found(notice(1)),
        RelayMessage::Astray(notice(2)),
    ];
    let said = said.map(|message| Frame::Control(ControlMessage::Relay(message)));
    let partition = |number| PartitionId { origin: me, incarnation: Incarnation(1), number };
    let parted = [
        PartitionMessage::Inject { id: partition(1), ttl: 255 },
        PartitionMessage::Inject { id: partition(u32::MAX), ttl: 0 },
        PartitionMessage::Active(Bounded::from_first((0..64).map(partition))),
        PartitionMessage::Resolve { id: partition(1), ttl: 255 },
        PartitionMessage::Inject { id: partition(1), ttl: 255 },
    ];
    let parted = parted.map(|message| Frame::Control(ControlMessage::Partition(message)));
    let relayed = |target, ttl, hops, flooded: bool| {
        let key = flooded.then_some(u64::MAX);
        let destination = Destination::Inbox;
        let header = RelayHeader {
            id: id(1),
            target,
            ttl,
            hops,
            flooded,
            key,
            cargo: RelayedFrame::Message,
            destination,
        };
        Frame::Relayed { header: Box::new(header), payload: b"payload"[..].into() }
    };
    let messages = [
        relayed(me, 0, 33, false),
        relayed(me, 0, 33, false),
        relayed(stranger, 32, 1, true),
        relayed(NodeId::from_u64(8), 0, 33, true),
    ];
    let greeting = |channel| [Frame::Hello(Box::new(hello("b", channel))), confirm("b")];
    let stream = |channel, frames: &[Frame]| {
        let mut bytes = Vec::new();
        greeting(channel).iter().chain(frames).for_each(|frame| encode(frame, &mut bytes));
        bytes
    };
    // Breaks a byte in the header of the message.
    let mut broken = stream("membership", &messages[..1]);
    let place = broken.len() - b"payload".len() - 4;
    broken[place] ^= 0xff;
    vec![
        stream("membership", &said),
        stream("membership", &parted),
        stream("membership", &messages),
        stream("bulk", &messages),
        broken,
    ]
}

/// Streams of a peer that is not connected yet. The first ones follow the protocol, and the later
/// ones break it more and more.
fn streams() -> Vec<Vec<u8>> {
    let hello = |name: &str, channel: &str| Frame::Hello(Box::new(hello(name, channel)));
    let frames = |frames: &[Frame]| {
        let mut bytes = Vec::new();
        frames.iter().for_each(|frame| encode(frame, &mut bytes));
        bytes
    };
    let app = Frame::App {
        destination: Destination::name("store").unwrap_or_default(),
        payload: b"payload"[..].into(),
    };
    let control = Frame::Control;
    let ping = control(ControlMessage::Ping { id: 1 });
    let digest = control(ControlMessage::Gossip(Gossip::Digest(Digest::default())));
    let goodbye = control(ControlMessage::Goodbye(GoodbyeReason::Left));
    let refuse = Frame::Refuse(Refusal::Removed(Incarnation(1)).into());
    let sound = [hello("b", "membership"), confirm("b"), ping.clone(), digest, app.clone()];
    let mut later = frames(&sound[..1]);
    later.extend_from_slice(&[0, 0, 0, 2, 0x80, 9]);
    later.extend(frames(&sound[1..]));
    let mut broken = frames(&sound);
    broken[60] ^= 0xff;
    vec![
        frames(&sound),
        frames(&[sound[0].clone(), sound[1].clone(), goodbye]),
        frames(&[hello("b", "membership"), confirm("c")]),
        frames(&[hello("a", "membership"), confirm("a")]),
        frames(&[hello("b", "bulk"), confirm("b")]),
        frames(&[hello("b", "none")]),
        frames(&[hello("b", "membership"), hello("b", "membership")]),
        frames(&[app]),
        frames(&[ping]),
        frames(&[refuse]),
        later,
        broken,
        frames(&sound)[..90].to_vec(),
        b"GET / HTTP/1.1\r\nHost: a\r\n\r\n".to_vec(),
        vec![0xff; 16],
        Vec::new(),
    ]
}

fn hello(name: &str, channel: &str) -> Hello {
    let cluster = ClusterName::new("a").expect("a good name");
    let name = NodeName::new(name).expect("a good name");
    let channel = ChannelName::new(channel).expect("a good name");
    Hello::of_stranger(cluster, name, channel, [9; 32])
}

fn confirm(name: &str) -> Frame {
    let bulk = ChannelName::new("bulk").expect("a good name");
    let channels = Channels::new([(bulk, ChannelOptions::lanes(2))]);
    let name = NodeName::new(name).expect("a good name");
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], 2)).into();
    let spec = NodeSpec::new(name, vec![address], &channels.expect("good"), Vec::new());
    let spec = Some(Arc::new(spec.expect("a good spec")));
    Frame::Control(ControlMessage::Confirm(Box::new(Confirm { proof: None, spec, known: None })))
}

/// A script for the `node` target, in the bytes that `Arbitrary` reads. It begins with a join that
/// succeeds. Broken links, failed dials and forged events follow.
fn script(random: &mut XorShift, number: usize) -> Vec<u8> {
    let mut bytes = vec![(number & 1) as u8];
    step(&mut bytes, 3, &[(number >> 1 & 1) as u8]);
    step(&mut bytes, 2, &[80]);
    for _ in 0..4 + number * 2 {
        let [kind, argument, more] = random.next().to_le_bytes()[..3] else {
            continue;
        };
        match kind % 8 {
            0 => step(&mut bytes, 0, &[argument, more % 40]),
            1..=3 => step(&mut bytes, 2, &[argument % 64]),
            4 => step(&mut bytes, 4, &[argument]),
            5 => step(&mut bytes, 5, &[argument]),
            6 => step(&mut bytes, 6, &[argument]),
            _ if more == 0 => step(&mut bytes, 1, &[argument, argument]),
            _ => step(&mut bytes, 3, &[argument & 1]),
        }
    }
    for _ in 0..number % 6 {
        let event = random.bytes(24);
        step(&mut bytes, 7, &[&[(number & 1) as u8], &event[..]].concat());
    }
    bytes
}

/// A script for the `broadcasts` target: both nodes broadcast, and their peers and applications
/// send forged messages.
fn broadcasts(random: &mut XorShift, number: usize) -> Vec<u8> {
    let mut bytes = vec![(number & 1) as u8];
    for _ in 0..6 + number * 2 {
        let [kind, which, argument] = random.next().to_le_bytes()[..3] else {
            continue;
        };
        let noise = random.bytes(32);
        let with_noise = [&[which & 1], &noise[..]].concat();
        match kind % 16 {
            0..=3 => one_of(&mut bytes, 5, MOVES, &[which & 1, argument % 3, argument >> 3]),
            4..=7 => one_of(&mut bytes, 1, MOVES, &[argument % 64]),
            8 => one_of(&mut bytes, 0, MOVES, &[argument, which % 16]),
            9 | 10 => one_of(&mut bytes, 6, MOVES, &[&[which & 1, argument], &noise[..8]].concat()),
            11 | 12 => one_of(&mut bytes, 3, MOVES, &with_noise),
            13 => one_of(&mut bytes, 4, MOVES, &with_noise),
            14 => one_of(&mut bytes, 8, MOVES, &[which & 1, argument, argument & 1]),
            _ => one_of(&mut bytes, 9 + u64::from(argument & 1), MOVES, &[which & 1]),
        }
    }
    bytes
}

/// The number of moves of the `broadcasts` target.
const MOVES: u64 = 11;

/// Valid and invalid references as bytes and as text, and random bytes, some of which are
/// references.
fn references(random: &mut XorShift) -> Vec<Vec<u8>> {
    let texts = [
        "partisan:pid:#0123456789abcdef:1:2",
        "partisan:pid:a%3ab@host:1700000000000:18446744073709551615",
        "partisan:name:a@host:some%25name",
        "partisan:name:#0123456789abcdef:%23x:later",
        "partisan:ref:%23a:1:2:3",
        "partisan:ref:#0123456789abcdef:1:2",
        "partisan:pid:a:+1:2",
        "partisan:pid:a:0:2",
        "erlang:pid:a:1:2",
        "a:b#c%d@host",
    ];
    let texts = texts.iter().map(|text| text.as_bytes().to_vec());
    let parsed = texts.clone().filter_map(|text| String::from_utf8(text).ok()?.parse().ok());
    let bytes: Vec<Vec<u8>> = parsed.map(|one: Reference| one.to_bytes()).collect();
    let noise = (0..12).map(|i| random.bytes(8 + i * 4));
    texts.chain(bytes).chain(noise).collect()
}

/// Self-describing messages, whole and cut.
fn messages() -> Vec<Vec<u8>> {
    let values = [
        &b"\x14\xd9\xd9\xf7\x82\x65Order\xa1\x64item\x63pen"[..],
        b"\x1c\xd9\xd9\xf7\x82\x65Order\xa2\x64item\x63pen\x65count\x18\x64",
        b"\x12\xd9\xd9\xf7\x82\xf6\xa1\x61a\x84\x20\xf9\x3c\x00\xf5\x81\x61b\xf6",
        b"\x0f\xd9\xd9\xf7\x82\xf6\x9b\x0f\xff\xff\xff\xff\xff\xff\xff",
        b"\x0b\xd9\xd9\xf7\x82\x65Other\xa0",
    ];
    let cut = |value: &&[u8]| value[..value.len() / 2].to_vec();
    values.iter().map(|value| value.to_vec()).chain(values.iter().map(cut)).collect()
}

/// A script for the `processes` target: processes start, make requests and end, and the peer sends
/// forged messages.
fn processes(random: &mut XorShift, number: usize) -> Vec<u8> {
    const MOVES: u64 = 9;
    let mut bytes = Vec::new();
    for _ in 0..12 + number * 2 {
        let [kind, which, argument] = random.next().to_le_bytes()[..3] else {
            continue;
        };
        let noise = random.bytes(48);
        let with_noise = |first: &[u8]| [first, &noise[..]].concat();
        match kind % 16 {
            0..=2 => one_of(&mut bytes, 3, MOVES, &[which & 1, argument & 1, 0]),
            3..=8 => one_of(&mut bytes, 4, MOVES, &with_noise(&[which & 1, argument])),
            9..=11 => one_of(&mut bytes, 1, MOVES, &[argument % 64]),
            12 => one_of(&mut bytes, 0, MOVES, &[argument, which % 16]),
            13 => one_of(&mut bytes, 5, MOVES, &with_noise(&[which & 1])),
            14 => one_of(&mut bytes, 6, MOVES, &with_noise(&[which & 1, argument])),
            _ if argument & 3 == 0 => one_of(&mut bytes, 2, MOVES, &[argument]),
            _ => one_of(&mut bytes, 8, MOVES, &[which & 1]),
        }
    }
    bytes
}

/// A script for the `deliveries` target: messages in both directions over links that break.
fn deliveries(random: &mut XorShift, number: usize) -> Vec<u8> {
    const MOVES: u64 = 5;
    let mut bytes = Vec::new();
    for _ in 0..10 + number * 3 {
        let [kind, which, argument, key] = random.next().to_le_bytes()[..4] else {
            continue;
        };
        match kind % 12 {
            0..=5 => {
                let arguments = [which & 1, which >> 1 & 1, 1, key % 4, argument & 1];
                one_of(&mut bytes, 4, MOVES, &arguments);
            }
            6 | 7 => one_of(&mut bytes, 1, MOVES, &[argument % 32]),
            8 | 9 => one_of(&mut bytes, 2, MOVES, &[argument]),
            10 => one_of(&mut bytes, 0, MOVES, &[argument, which % 32]),
            _ => one_of(&mut bytes, 3, MOVES, &[argument]),
        }
    }
    bytes
}

/// Appends one of the eight steps of a script, with its arguments.
fn step(bytes: &mut Vec<u8>, which: u64, arguments: &[u8]) {
    one_of(bytes, which, 8, arguments);
}

fn one_of(bytes: &mut Vec<u8>, which: u64, of: u64, arguments: &[u8]) {
    bytes.push(1);
    let selector = ((which << 32) / of + 1) as u32;
    bytes.extend_from_slice(&selector.to_le_bytes());
    bytes.extend_from_slice(arguments);
}

struct XorShift(u64);

impl XorShift {
    /// A random generator for a target. Each target has its own, so that a change to one leaves the
    /// seeds of the others as they are.
    fn of(target: &str) -> Self {
        Self(target.bytes().fold(0x5eed, |seed, byte| seed.wrapping_mul(31) + u64::from(byte)))
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn bytes(&mut self, count: usize) -> Vec<u8> {
        (0..count).map(|_| (self.next() >> 32) as u8).collect()
    }
}
