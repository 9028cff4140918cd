//! Self-describing messages: a decoded message must re-encode to stable, canonical bytes.

use std::collections::BTreeMap;

use partisan_proto::SelfDescribing;
use partisan_proto::types::write_whole;
use serde::{Deserialize, Serialize};

/// A value of any shape.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Any {
    Nothing(()),
    Truth(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    List(Vec<Any>),
    Map(BTreeMap<String, Any>),
}

/// A struct with named fields.
#[derive(Serialize, Deserialize)]
struct Order {
    item: String,
    count: Option<u32>,
    more: Option<Box<Order>>,
}

/// Decodes the input as each of the two message types.
pub fn messages(data: &[u8]) {
    check::<Any>(data);
    check::<Order>(data);
}

fn check<T: Serialize + serde::de::DeserializeOwned>(data: &[u8]) {
    let Ok(message) = SelfDescribing::<T>::read(data) else { return };
    let written = write_whole(&message).expect("a message that was read can be written");
    let again =
        SelfDescribing::<T>::read(&written).expect("a message that was written can be read");
    assert_eq!(write_whole(&again).expect("it was written before"), written);
}
