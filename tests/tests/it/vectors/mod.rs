//! Golden vectors: the exact bytes of protocol version 1, which every later release must write and
//! read.
//!
//! `UPDATE_VECTORS=1 cargo test -p partisan-tests vectors` writes missing files and updates files
//! that differ. A change of an existing file requires a new version of the protocol.

mod broadcasts;
mod built_in;
mod coverage;
mod hyparview;
mod keyed;
mod later;
mod members;
mod messages;
mod processes;
mod session;

use std::fmt::Write as _;
use std::fs;
use std::hash::Hasher;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use partisan_proto::types::{ClusterName, Epoch, Tag};
use partisan_proto::wire::{
    ControlMessage, Decoded, Destination, Frame, Hello, Role, StableHasher, VersionRange, decode,
    encode,
};
use partisan_proto::{ChannelName, ChannelOptions, Channels, Incarnation, NodeName, NodeSpec};

/// The name of the file, a description of the frame, and the frame.
type Vector = (&'static str, &'static str, Frame);

/// The name of the vector that is only read, never written.
const COMPRESSED: &str = "compressed";

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("vectors/v1")
}

fn spec() -> Arc<NodeSpec> {
    let bulk = ChannelName::new("bulk").unwrap();
    let channels = Channels::new([(bulk, ChannelOptions::lanes(4))]).unwrap();
    let addresses = ["10.0.0.1:9000", "[2001:db8::1]:9001", "db-1.example:9002"];
    let addresses = addresses.iter().map(|text| text.parse().unwrap()).collect();
    let name = NodeName::new("bjørn@db-1.example").unwrap();
    let tags = vec![Tag::new("server").unwrap()];
    Arc::new(NodeSpec::new(name, addresses, &channels, tags).unwrap())
}

fn hello() -> Hello {
    Hello {
        versions: VersionRange { least: 1, most: 1 },
        features: 0,
        max_frame: 16 << 20,
        role: Role::Connector,
        incarnation: Incarnation(1_700_000_000_000),
        epoch: Epoch(7),
        expected: Some(NodeName::new("alice@10.0.0.1").unwrap().id()),
        lane: 2,
        nonce: std::array::from_fn(|i| i as u8),
        cluster: ClusterName::new("partisan").unwrap(),
        name: NodeName::new("bjørn@db-1.example").unwrap(),
        channel: ChannelName::new("bulk").unwrap(),
    }
}

fn control(message: ControlMessage) -> Frame {
    Frame::Control(message)
}

/// All vectors.
fn vectors() -> Vec<Vector> {
    let groups = [
        session::handshake(),
        session::refusals(),
        session::session(),
        members::gossip(),
        members::scamp(),
        members::star(),
        hyparview::links(),
        hyparview::views(),
        hyparview::exchanges(),
        broadcasts::messages(),
        broadcasts::trees(),
        messages::relay(),
        messages::relay_failures(),
        messages::partition(),
        messages::delivery(),
        processes::process(),
        processes::call(),
        later::vectors(),
        later::on_demand(),
    ];
    groups.into_iter().flatten().collect()
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for line in bytes.chunks(32) {
        for byte in line {
            let _ = write!(text, "{byte:02x}");
        }
        text.push('\n');
    }
    text
}

/// Decodes lines of hexadecimal digits. Skips comments.
pub(crate) fn unhex(text: &str) -> Vec<u8> {
    let digits: String = text.lines().filter(|line| !line.starts_with('#')).collect();
    (0..digits.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap())
        .collect()
}

#[test]
fn every_message_of_version_1_keeps_its_encoding() {
    let update = std::env::var_os("UPDATE_VECTORS").is_some();
    for (name, about, frame) in vectors() {
        let file = folder().join(name).with_extension("hex");
        let mut bytes = Vec::new();
        encode(&frame, &mut bytes);
        if update {
            fs::write(&file, format!("# {about}\n{}", hex(&bytes))).unwrap();
        }

        let text = fs::read_to_string(&file).unwrap_or_else(|error| {
            panic!("{}: {error}; UPDATE_VECTORS=1 writes it", file.display())
        });
        let golden = unhex(&text);
        assert_eq!(hex(&bytes), hex(&golden), "{name} is not written as in version 1");
        let decoded = decode(&mut BytesMut::from(&golden[..]), u32::MAX);
        assert_eq!(decoded, Ok(Decoded::Frame(frame)), "{name} is not read as in version 1");
    }
}

/// Compressors may produce different bytes, so the writer is not tested. But every release must
/// read every valid block.
#[test]
fn compressed_frames_can_be_read() {
    let text = fs::read_to_string(folder().join(COMPRESSED).with_extension("hex")).unwrap();
    let payload = vec![b'a'; 300].into();
    let frame = Frame::App { destination: Destination::Inbox, payload };
    let decoded = decode(&mut BytesMut::from(&unhex(&text)[..]), 1 << 10);
    assert_eq!(decoded, Ok(Decoded::Frame(frame)));
}

#[test]
fn every_vector_file_is_tested() {
    let mut known: Vec<_> = vectors().into_iter().map(|(name, ..)| name).collect();
    known.push(COMPRESSED);
    for entry in fs::read_dir(folder()).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        assert!(known.contains(&name), "no test uses {}", path.display());
    }
}

#[test]
fn identifiers_of_nodes_never_change() {
    // The first 16 digits of `printf alice@10.0.0.1 | sha256sum`.
    let id = |name: &str| NodeName::new(name).unwrap().id().to_string();
    assert_eq!(id("alice@10.0.0.1"), "a3754606bcc0864c");
    assert_eq!(id("bjørn@db-1.example"), "6cd33570c7abbbb6");
}

#[test]
fn the_stable_hash_never_changes() {
    let mut hasher = StableHasher::default();
    assert_eq!(hasher.finish(), 0xfdbd_f6ac_4fc5_2e7f);
    hasher.write(b"partisan");
    hasher.write_u64(1);
    assert_eq!(hasher.finish(), 0x57fb_7cec_d678_cbdf);
}
