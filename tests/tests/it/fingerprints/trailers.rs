//! Which values get a trailer, and how a reader finds it.

use bytes::Bytes;
use partisan_proto::SelfDescribing;
use partisan_proto::processes::behaviour::ServerRef;
use partisan_proto::processes::groups::{GroupCall, GroupServer, Value};
use partisan_proto::types::{Failure, ReasonBytes, read_whole, write_checked, write_whole};
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Transfer {
    from: u32,
    to: u32,
}

fn trailer(value: &impl Serialize) -> String {
    let payload = write_checked(value).unwrap();
    let trailer = payload.strip_prefix(&write_whole(value).unwrap()[..]).unwrap();
    trailer.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Nodes of different releases exchange these.
#[test]
fn the_bytes_of_trailers_never_change() {
    let transfer = Transfer { from: 1, to: 2 };
    let trailers = [
        trailer(&21_u8),
        trailer(&21_u32),
        trailer(&21_i32),
        trailer(&"text"),
        trailer(&(1_u32, true)),
        trailer(&transfer),
        trailer(&Ok::<_, ()>(&transfer)),
    ];
    let golden = [
        "8072f36e3cff",
        "8472f36e3cff",
        "8372f36e3cff",
        "8757da4cb5ff",
        "752e16d22b6da6daff",
        "fa8a78c176e71454e4d82b6da6daff",
        "b6e76ec176e71454e4c0a81ae5e6dd78ff",
    ];
    assert_eq!(trailers, golden);
}

#[test]
fn empty_and_self_describing_values_and_those_of_the_library_have_no_trailer() {
    assert_eq!(trailer(&()), "");
    assert_eq!(trailer(&SelfDescribing(Transfer { from: 1, to: 2 })), "");
    let call = ServerRef::<GroupServer>::write_call(&GroupCall::Groups).unwrap();
    assert_eq!(call[1..], write_whole(&GroupCall::Groups).unwrap());
}

#[test]
fn no_reader_takes_a_trailer_for_data() {
    for number in 0..100_u32 {
        let payload = write_checked(&number).unwrap();
        assert!(read_whole::<Bytes>(&payload).is_err());
        assert!(read_whole::<(u32, [u8; 6])>(&payload).is_err());
        assert!(read_whole::<(u32, u8, u8, f32)>(&payload).is_err());
    }
}

#[test]
fn the_trailer_of_an_enclosed_payload_is_not_taken_for_the_outer_one() {
    for len in 0..300 {
        let inner = write_checked(&"x".repeat(len)).unwrap();
        for outer in [write_whole(&inner), write_checked(&inner)] {
            assert_eq!(read_whole(&outer.unwrap()).as_ref(), Ok(&inner));
        }
    }
}

#[test]
fn a_self_describing_value_that_ends_like_a_trailer_gets_a_real_one() {
    let of = |tail: &[u8]| SelfDescribing(Bytes::from([&[0; 20], tail].concat()));
    let len = write_whole(&of(&[0; 6])).unwrap().len();
    let lookalike = write_checked(&Bytes::from(vec![0; len - 7])).unwrap();

    let value = of(&lookalike[len - 6..]);
    assert!(read_whole::<SelfDescribing<Bytes>>(&write_whole(&value).unwrap()).is_err());
    assert_eq!(read_whole(&write_checked(&value).unwrap()), Ok(value));
}

#[test]
fn values_of_presence_compare_without_their_trailers() {
    let value = Value::new(&Transfer { from: 1, to: 2 });
    assert_eq!(value, Value::new(&(1_u32, 2_u32)));
    assert_ne!(value, Value::new(&Transfer { from: 1, to: 3 }));
}

#[test]
fn the_error_of_a_function_is_shown_without_its_trailer() {
    let error = "the account is closed; ask the bank";
    let [checked, plain] = [write_checked(error), write_whole(error)]
        .map(|bytes| Failure::Thrown(ReasonBytes::new(&bytes.unwrap()).unwrap()).to_string());
    assert_eq!(checked, plain);
}
