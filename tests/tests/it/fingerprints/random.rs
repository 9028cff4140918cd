//! Properties of the reader, for random values.

use std::collections::BTreeMap;

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::internals::types::{Encoded, Fingerprint};
use partisan_proto::types::read_whole;
use partisan_sim::tier;
use rand_core::{Rng, SeedableRng};
use rand_pcg::Pcg64;
use serde::{Deserialize, Serialize};

#[derive(Arbitrary, Debug, PartialEq, Serialize, Deserialize)]
enum Old {
    Empty,
    Count(u16),
    Offset(i32, bool),
    Line { item: String, tags: Vec<u8> },
    List(Vec<Self>),
    Map(BTreeMap<u16, Option<Self>>),
}

/// [`Old`] after one compatible change of each kind.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum New {
    Nothing,
    #[serde(alias = "Count")]
    Amount(u64),
    Offset(i64, bool),
    Line {
        article: Box<str>,
        tags: bytes::Bytes,
    },
    List(Box<[Self]>),
    Map(Vec<(u32, Option<Box<Self>>)>),
    Appended,
}

/// [`Old`] with an unsigned offset.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Wrong {
    Empty,
    Count(u16),
    Offset(u32, bool),
    Line { item: String, tags: Vec<u8> },
    List(Vec<Self>),
    Map(BTreeMap<u16, Option<Self>>),
}

fn values() -> impl Iterator<Item = Old> {
    tier::seeds(0..2_000).map(|seed| {
        let mut data = [0; 200];
        Pcg64::seed_from_u64(seed).fill_bytes(&mut data);
        Old::arbitrary(&mut Unstructured::new(&data)).unwrap()
    })
}

#[test]
fn compatible_types_read_every_value_of_each_other() {
    for value in values() {
        let mut encoded = Encoded::write(&value).unwrap();
        encoded.fingerprint = Fingerprint::from_bytes(&encoded.fingerprint.unwrap().to_bytes());
        assert!(encoded.fingerprint.is_some());
        assert_eq!(encoded.read().as_ref(), Ok(&value));

        let new: New = encoded.read().unwrap();
        assert_eq!(read_whole(&encoded.bytes).as_ref(), Ok(&new));
        assert_eq!(Encoded::write(&new).unwrap().read(), Ok(value));
    }
}

#[test]
fn a_value_is_refused_exactly_if_it_has_a_number_of_another_signedness() {
    for value in values() {
        let has_offset = format!("{value:?}").contains("Offset(");
        let read = Encoded::write(&value).unwrap().read::<Wrong>();
        assert_eq!(read.is_err(), has_offset, "{value:?}");
    }
}
