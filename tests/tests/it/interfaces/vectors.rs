//! The encoding of typed calls. Each line of `interfaces.txt` has a name and the bytes.

use partisan_proto::processes::Solo;
use partisan_proto::types::{read_whole, write_whole};
use partisan_tokio::behaviour::{AsyncServerProcess, ServerRef, Term};
use partisan_tokio::self_describing;

use super::new::{GadgetCall, GadgetProtocol};
use super::old::{DeviceCall, DeviceReply, Sensor};
use super::values::FilesCall;

self_describing! {
    #[derive(Debug)]
    struct Ping;
}

fn check<T: Term>(name: &str, value: &T) {
    let mut lines = include_str!("../../../vectors/interfaces.txt").lines();
    let golden = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let bytes = write_whole(value).unwrap();
    assert_eq!(Some(&*format!("{bytes:x}")), golden, "{name}");
    assert_eq!(format!("{:?}", read_whole::<T>(&bytes).unwrap()), format!("{value:?}"));
}

#[test]
fn calls_replies_and_refusals_match_the_golden_vectors() {
    check("call", &DeviceCall::Heartbeat { battery: 80 });
    check("call_without_arguments", &DeviceCall::Serial {});
    check("call_with_option", &GadgetCall::CheckIn { signal: None, charge: 80 });
    check("reply", &DeviceReply::Heartbeat(Ok(1)));
    check("reply_error", &DeviceReply::Heartbeat(Err("too full".into())));
    check("reply_unit", &DeviceReply::Wait(()));
    check("call_with_bytes", &FilesCall::Put { data: vec![1, 200], preview: None });
    check("call_with_some_none", &FilesCall::Touch { mode: Some(None) });
    check("unit_struct", &Ping);

    let mut server = Solo::start(AsyncServerProcess::of_async(Sensor::default()));
    let call = GadgetCall::Reboot { cx: 1, call: 2, r#type: 3 };
    let request = server.request(ServerRef::<GadgetProtocol>::write_call(&call).unwrap());
    server.run();
    check("refusal", &server.take_reply(request).unwrap().unwrap_err());
}
