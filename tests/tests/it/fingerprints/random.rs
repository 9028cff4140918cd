//! Properties of the reader, for random values.

use std::collections::BTreeMap;

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::types::{read_whole, write_checked, write_whole};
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
    #[serde(rename = "Empty", alias = "Void")]
    Nothing,
    #[serde(rename = "Count")]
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
        let payload = write_checked(&value).unwrap();
        assert_eq!(read_whole(&payload).as_ref(), Ok(&value));

        let new: New = read_whole(&payload).unwrap();
        assert_eq!(read_whole(&write_whole(&value).unwrap()).as_ref(), Ok(&new));
        assert_eq!(read_whole(&write_checked(&new).unwrap()), Ok(value));
    }
}

#[test]
fn a_value_is_refused_exactly_if_it_has_a_number_of_another_signedness() {
    for value in values() {
        let has_offset = format!("{value:?}").contains("Offset(");
        let read = read_whole::<Wrong>(&write_checked(&value).unwrap());
        assert_eq!(read.is_err(), has_offset, "{value:?}");
    }
}
