//! Calls from one service to another, whose names are not [escaped](crate::processes::names).

use core::marker::PhantomData;

use crate::processes::ActorContext;
use crate::processes::behaviour::{Never, Pending, Protocol, ServerRef};
use crate::types::{Duration, read_whole};

/// The first byte of a call of the library. No call of an application begins with it.
const CALL_MARK: u8 = 0x41;

/// The protocol `P`, with the names of the library.
struct OfLibrary<P>(PhantomData<P>);

impl<P: Protocol> Protocol for OfLibrary<P> {
    type Call = (u8, P::Call);
    type Reply = P::Reply;
    type Cast = Never;

    fn __is_of_library() -> bool {
        true
    }
}

/// Calls a server of the same node, which takes the names in the call as they are.
pub(super) fn call_as_library<P: Protocol>(
    cx: &mut ActorContext<'_>,
    server: &ServerRef<P>,
    call: P::Call,
    timeout: Option<Duration>,
) -> Result<Pending<P::Reply>, postcard::Error> {
    ServerRef::<OfLibrary<P>>::new(server.target().clone()).call(cx, &(CALL_MARK, call), timeout)
}

/// Decodes what [`call_as_library`] has sent, in the server's `handle_other_call`.
pub(super) fn read_library_call<P: Protocol>(call: &[u8]) -> Option<P::Call> {
    let (mark, call): (u8, P::Call) = read_whole(call).ok()?;
    (mark == CALL_MARK).then_some(call)
}
