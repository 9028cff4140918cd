//! Keeps the names that an application chooses apart from those of the library.
//!
//! The library has groups, cluster names and leases of its own, and nodes of all releases must agree
//! on their names. So the server of each escapes an application's name that looks like one of them,
//! and removes the escape in what it tells the application. All other names travel unchanged. The
//! library reaches its own names by [`call_as_library`].

use core::marker::PhantomData;

use super::ActorContext;
use super::behaviour::{Never, Pending, Protocol, ServerRef};
use super::groups::{TOPIC_GROUP, is_announcement};
use super::keyed::KEYED_PREFIX;
use crate::types::escape::{PREFIX, decode, encode};
use crate::types::{Duration, ProcessName, read_whole};

/// The first byte of a call of the library. No call of an application begins with it.
const CALL_MARK: u8 = 0x41;

/// A set of names that the application shares with the library.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Namespace {
    Groups,
    ClusterNames,
    Leases,
}

impl Namespace {
    /// Returns the name under which servers keep and send a name of the application.
    pub(crate) fn to_wire(self, name: &ProcessName) -> ProcessName {
        if self.needs_escape(name.as_str()) { encode(name.as_str()) } else { name.clone() }
    }

    /// Reverses [`Namespace::to_wire`], unless the escape had to shorten the name.
    pub(crate) fn to_application(self, name: &ProcessName) -> ProcessName {
        let text = self.needs_escape(name.as_str()).then(|| decode(name)).flatten();
        text.and_then(|text| ProcessName::new(&text).ok()).unwrap_or_else(|| name.clone())
    }

    /// Whether this is a name of the library, or the escape of one, which must stay free for it.
    fn needs_escape(self, name: &str) -> bool {
        let name = name.trim_start_matches(PREFIX);
        match self {
            Self::Groups => name == TOPIC_GROUP,
            Self::ClusterNames => is_announcement(name),
            Self::Leases => is_shard(name),
        }
    }
}

/// The protocol `P`, with the names of the library.
struct OfLibrary<P>(PhantomData<P>);

impl<P: Protocol> Protocol for OfLibrary<P> {
    type Call = (u8, P::Call);
    type Reply = P::Reply;
    type Cast = Never;
}

/// Calls a server of the same node, which takes the names in the call as they are.
pub(crate) fn call_as_library<P: Protocol>(
    cx: &mut ActorContext<'_>,
    server: &ServerRef<P>,
    call: P::Call,
    timeout: Option<Duration>,
) -> Result<Pending<P::Reply>, postcard::Error> {
    ServerRef::<OfLibrary<P>>::new(server.target().clone()).call(cx, &(CALL_MARK, call), timeout)
}

/// Decodes what [`call_as_library`] has sent, in the server's `handle_other_call`.
pub(crate) fn read_library_call<P: Protocol>(call: &[u8]) -> Option<P::Call> {
    let (mark, call): (u8, P::Call) = read_whole(call).ok()?;
    (mark == CALL_MARK).then_some(call)
}

/// Whether a name has the form of that of a shard's lease, such as `partisan-keyed-rooms-007`.
fn is_shard(name: &str) -> bool {
    let parts = name.strip_prefix(KEYED_PREFIX).and_then(|rest| rest.rsplit_once('-'));
    parts.is_some_and(|(_, shard)| shard.len() == 3 && shard.parse::<u8>().is_ok())
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    #[test]
    fn only_the_names_of_the_library_and_their_escapes_are_escaped() {
        let courier = format!("partisan.courier.00000000000000a7.{:032x}", 7);
        for (names, own, other) in [
            (Namespace::Groups, "partisan.topics", "partisan.fans"),
            (Namespace::ClusterNames, "partisan.offers.00000000000000a7", "partisan.offers.today"),
            (Namespace::ClusterNames, "partisan.values.00000000000000a7", "partisan.topics"),
            (Namespace::ClusterNames, &courier, "partisan.courier"),
            (Namespace::Leases, "partisan-keyed-rooms-007", "partisan-keyed-rooms"),
            (Namespace::Leases, "partisan-keyed-5%-a-255", "partisan-keyed-rooms-256"),
        ] {
            let [own, other] = [own, other].map(|text| ProcessName::new(text).unwrap());
            let (once, twice) = (encode(own.as_str()), encode(encode(own.as_str()).as_str()));
            for (name, on_wire) in [(&own, &once), (&once, &twice), (&other, &other)] {
                assert_eq!(names.to_wire(name), *on_wire);
                assert_eq!(names.to_application(on_wire), *name);
            }
        }
    }
}
