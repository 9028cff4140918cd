//! Test fixtures: frames recorded from Erlang nodes.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// One frame between two nodes.
pub(crate) struct Frame {
    pub(crate) name: &'static str,
    /// The term as `Display` writes it.
    pub(crate) text: String,
    /// The whole frame, including its length prefix.
    pub(crate) bytes: Vec<u8>,
}

/// All recorded frames.
pub(crate) fn frames() -> Vec<Frame> {
    let mut groups = include_str!("recorded.txt").split("\n\n").skip(1);
    let nodes = groups.next().expect("the descriptions of the two nodes");
    let nodes: Vec<_> = nodes.lines().filter_map(|line| line.split_once(" = ")).collect();
    let frame = |group: &'static str| {
        let [name, text, bytes] = Vec::from_iter(group.lines())[..] else {
            panic!("not three lines: {group}");
        };
        let mut text = with_bytes_as_numbers(text);
        for (short, long) in &nodes {
            text = text.replace(short, long);
        }
        Frame { name, text, bytes: from_hex(bytes.trim()) }
    };
    groups.map(frame).collect()
}

/// The frame with this name.
pub(crate) fn frame(name: &str) -> Frame {
    frames().into_iter().find(|frame| frame.name == name).expect("a recorded frame")
}

pub(crate) fn from_hex(text: &str) -> Vec<u8> {
    let digits = text.as_bytes().chunks(2);
    let byte = |digits| u8::from_str_radix(core::str::from_utf8(digits).unwrap(), 16).unwrap();
    digits.map(byte).collect()
}

/// Writes `<<16#0102:16>>` as `<<1,2>>`.
fn with_bytes_as_numbers(text: &str) -> String {
    let mut parts = text.split("16#");
    let mut result = parts.next().unwrap_or_default().to_string();
    for part in parts {
        let (digits, rest) = part.split_once(':').expect("a size behind the digits");
        let bytes: Vec<_> = from_hex(digits).iter().map(ToString::to_string).collect();
        result.push_str(&bytes.join(","));
        result.push_str(&rest[rest.find('>').expect("an end")..]);
    }
    result
}
