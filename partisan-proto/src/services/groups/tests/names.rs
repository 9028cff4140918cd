//! The names that the services reserve.

use alloc::format;

use crate::processes::names::Namespace;
use crate::services::groups::{CLUSTER_NAMES, GROUP_NAMES};
use crate::types::ProcessName;
use crate::types::escape::encode;

#[test]
fn only_the_names_of_the_library_and_their_escapes_are_escaped() {
    let forwarder = format!("partisan.courier.00000000000000a7.{:032x}", 7);
    // Each row has a namespace, a name that it reserves, and a similar name that it does not.
    for (names, reserved, other) in [
        (GROUP_NAMES, "partisan.topics", "partisan.fans"),
        (CLUSTER_NAMES, "partisan.offers.00000000000000a7", "partisan.offers.today"),
        (CLUSTER_NAMES, "partisan.values.00000000000000a7", "partisan.topics"),
        (CLUSTER_NAMES, &forwarder, "partisan.courier"),
        (Namespace::LEASES, "partisan-keyed-rooms-007", "partisan-keyed-rooms"),
        (Namespace::LEASES, "partisan-keyed-5%-a-255", "partisan-keyed-rooms-256"),
    ] {
        let [reserved, other] = [reserved, other].map(|text| ProcessName::new(text).unwrap());
        let once = encode(reserved.as_str());
        let twice = encode(encode(reserved.as_str()).as_str());
        for (name, on_wire) in [(&reserved, &once), (&once, &twice), (&other, &other)] {
            assert_eq!(names.to_wire(name), *on_wire);
            assert_eq!(names.to_application(on_wire), *name);
        }
    }
}
