//! The reader of plain values: a trailer can refuse a value, but never change it.

use std::collections::BTreeMap;

use partisan_proto::internals::types::without_trailer;
use partisan_proto::types::{read_whole, write_checked, write_whole};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Serialize, Serializer};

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

/// The length of a trailer's mark, and the highest code in it that has no contents.
const MARK_LEN: usize = 6;
const MAX_SHORT_CODE: u8 = 15;

/// Decodes an input that consists of the code of a trailer, its contents, and a value.
pub fn fingerprints(data: &[u8]) {
    _ = read_whole::<Value>(data);
    let [code, rest @ ..] = data else { return };
    let code = code % 64;
    let contents_len = code.saturating_sub(MAX_SHORT_CODE).into();
    let Some((contents, bytes)) = rest.split_at_checked(contents_len) else { return };
    let Some(mark) = mark(bytes, code) else { return };
    let payload = [bytes, contents, &mark].concat();
    assert_eq!(without_trailer(&payload), bytes, "a trailer is not found");

    let checked = read_whole::<Value>(&payload);
    if without_trailer(bytes) != bytes {
        return;
    }
    let plain = read_whole::<Value>(bytes);
    assert!(checked.is_err() || checked == plain, "a trailer has changed a value");

    let Ok(value) = plain else { return };
    let written = write_checked(&value).expect("a value that was read can be written");
    assert_eq!(without_trailer(&written), write_whole(&value).unwrap());
    assert_eq!(read_whole(&written), Ok(value), "a type has refused its own value");
}

/// The mark with this code for a value. A fuzzer would not find it, so it comes from the writer, for a value of the
/// same length.
fn mark(value: &[u8], code: u8) -> Option<[u8; MARK_LEN]> {
    struct Zeros(usize);

    impl Serialize for Zeros {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            let mut tuple = to.serialize_tuple(1)?;
            (0..self.0).try_for_each(|_| tuple.serialize_element(&0_u8))?;
            tuple.end()
        }
    }

    let mut mark: [u8; MARK_LEN] = *write_checked(&Zeros(value.len())).ok()?.last_chunk()?;
    mark[0] = mark[0] & !63 | code;
    Some(mark)
}
