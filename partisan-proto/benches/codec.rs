//! Benchmarks for encoding and decoding: application frames of three sizes, and control messages.

use std::hint::black_box;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use divan::Bencher;
use divan::counter::BytesCount;
use partisan_proto::internals::wire::{AppHeader, encode_app};
use partisan_proto::types::Bounded;
use partisan_proto::wire::{
    ControlMessage, Delta, Destination, Digest, Entry, Frame, Gossip, Presence, Summary,
    SummaryEntry, decode, encode,
};
use partisan_proto::{Channels, Incarnation, NodeId, NodeName, NodeSpec};

/// The number of frames in one read. A driver also decodes many frames at a time.
const BATCH: usize = 64;
const LIMIT: u32 = 1 << 20;

fn main() {
    divan::main();
}

const SIZES: [usize; 3] = [64, 1 << 10, 64 << 10];

#[divan::bench(args = SIZES)]
fn encode_message(bencher: Bencher<'_, '_>, size: usize) {
    let payload = vec![0xa5_u8; size];
    let mut out = Vec::with_capacity(size + 64);
    bencher.counter(BytesCount::new(size)).bench_local(|| encode_app_frame(&payload, &mut out));
}

#[divan::bench(args = SIZES)]
fn decode_64_messages(bencher: Bencher<'_, '_>, size: usize) {
    let mut frame = Vec::new();
    encode_app_frame(&vec![0xa5_u8; size], &mut frame);
    let read = frame.repeat(BATCH);
    bencher
        .counter(BytesCount::new(size * BATCH))
        .with_inputs(|| BytesMut::from(&read[..]))
        .bench_local_refs(decode_all);
}

fn encode_app_frame(payload: &[u8], out: &mut Vec<u8>) {
    let header = AppHeader { destination: Destination::Inbox };
    out.clear();
    encode_app(black_box(&header), payload.len(), out);
    out.put_slice(black_box(payload));
}

fn decode_all(buffer: &mut BytesMut) {
    while !buffer.is_empty() {
        black_box(decode(buffer, LIMIT).expect("the frames are valid"));
    }
}

fn spec(number: u64) -> Arc<NodeSpec> {
    let name = NodeName::new(&format!("node-{number}@10.0.0.1")).expect("the name is valid");
    let address = "10.0.0.1:9000".parse().expect("the address is valid");
    let spec = NodeSpec::new(name, vec![address], &Channels::default(), Vec::new());
    Arc::new(spec.expect("the spec is valid"))
}

const CONTROL: [&str; 4] = ["digest", "summary of 1000", "delta of 1", "delta of 100"];

fn control_message(name: &str) -> Frame {
    let summary = |number: u64| SummaryEntry {
        node: NodeId::from_u64(number.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
        hash: number.wrapping_mul(0xd6e8_feb8_6659_fd93),
        removed: Incarnation(0),
        present: Incarnation(1_700_000_000_000),
    };
    let entry = |number: u64| Entry {
        node: spec(number).id(),
        removed: Incarnation(0),
        presence: Some(Presence {
            incarnation: Incarnation(1_700_000_000_000),
            joined: Incarnation(1_700_000_000_000),
            spec: spec(number),
        }),
    };
    let first = NodeId::from_u64(0);
    let last = NodeId::from_u64(u64::MAX);
    let entries = Bounded::from_first((0..1_000).map(summary));
    let gossip = match name {
        "digest" => Gossip::Digest(Digest { entries: 1_000, hash: 1 }),
        "summary of 1000" => Gossip::Summary(Summary { first, last, entries }),
        "delta of 1" => Gossip::Delta(Delta { entries: Bounded::from_first([entry(1)]) }),
        _ => Gossip::Delta(Delta { entries: Bounded::from_first((0..100).map(entry)) }),
    };
    Frame::Control(ControlMessage::Gossip(gossip))
}

#[divan::bench(args = CONTROL)]
fn encode_control(bencher: Bencher<'_, '_>, name: &str) {
    let frame = control_message(name);
    let mut out = Vec::new();
    encode(&frame, &mut out);
    bencher.counter(BytesCount::new(out.len())).bench_local(|| {
        out.clear();
        encode(black_box(&frame), &mut out);
    });
}

#[divan::bench(args = CONTROL)]
fn decode_control(bencher: Bencher<'_, '_>, name: &str) {
    let mut read = Vec::new();
    encode(&control_message(name), &mut read);
    bencher
        .counter(BytesCount::new(read.len()))
        .with_inputs(|| BytesMut::from(&read[..]))
        .bench_local_refs(decode_all);
}
