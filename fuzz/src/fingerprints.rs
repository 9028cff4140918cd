//! The reader of plain values: a fingerprint can refuse a value, but never change it.

use std::collections::BTreeMap;

use partisan_proto::internals::types::{Encoded, Fingerprint};
use partisan_proto::types::read_whole;
use serde::{Deserialize, Serialize};

/// A value with each kind of serde call. The aliases move the names in serde's list of variants.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Value {
    #[serde(alias = "Nothing", alias = "Void")]
    Empty,
    Count(u64),
    Offset(i32, i8, bool),
    #[serde(alias = "Row")]
    Line {
        item: String,
        #[serde(alias = "labels")]
        tags: Vec<u8>,
    },
    List(Vec<Self>),
    Map(BTreeMap<char, Option<Self>>),
}

/// Decodes an input that consists of a fingerprint and a payload.
pub fn fingerprints(data: &[u8]) {
    let Some((fingerprint, payload)) = data.split_at_checked(Fingerprint::LENGTH) else { return };
    let plain = read_whole::<Value>(payload);
    assert_eq!(Fingerprint::read::<Value>(None, payload).ok().as_ref(), plain.as_ref().ok());
    if let Ok(checked) = Fingerprint::read::<Value>(Fingerprint::from_bytes(fingerprint), payload) {
        assert_eq!(Ok(&checked), plain.as_ref(), "a fingerprint has changed a value");
    }

    if let Ok(value) = plain {
        let written = Encoded::write(&value).expect("a value that was read can be written");
        assert_eq!(written.read(), Ok(value), "a type has refused its own value");
    }
}
