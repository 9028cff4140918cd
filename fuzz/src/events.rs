//! Decodes the events that a script forges.

use arbitrary::{Arbitrary, Result, Unstructured};
use partisan_proto::Event;

/// After these bytes, an input has an event of any variant, as `Arbitrary` decodes it.
const ANY: &[u8] = b"any:";
/// The number of variants that [`decode`] selects from without [`ANY`].
const NUMBERED: u64 = 20;

/// `Arbitrary` scales its selector by the number of variants, so each new variant changes what all
/// inputs mean. The events of connections, commands and processes have fixed numbers here, which
/// keeps most of the corpus valid when `Event` grows.
pub(crate) fn decode(data: &mut Unstructured<'_>) -> Result<Event> {
    if data.peek_bytes(ANY.len()) == Some(ANY) {
        data.bytes(ANY.len())?;
        return data.arbitrary();
    }

    Ok(match (u64::from(u32::arbitrary(data)?) * NUMBERED) >> 32 {
        0 => Event::Accepted { connection: data.arbitrary()? },
        1 => Event::Opened { connection: data.arbitrary()? },
        2 => Event::OpenFailed { connection: data.arbitrary()?, error: data.arbitrary()? },
        3 => Event::Secured { connection: data.arbitrary()?, binding: data.arbitrary()? },
        4 => Event::Received { connection: data.arbitrary()?, frame: data.arbitrary()? },
        5 => Event::Heard { connection: data.arbitrary()? },
        6 => Event::Closed { connection: data.arbitrary()?, reason: data.arbitrary()? },
        7 => Event::Congested { connection: data.arbitrary()? },
        8 => Event::Drained { connection: data.arbitrary()? },
        9 => Event::ReceiverFull { node: data.arbitrary()?, receiver: data.arbitrary()? },
        10 => Event::ReceiverReady { node: data.arbitrary()?, receiver: data.arbitrary()? },
        11 => Event::Reseeded { seed: data.arbitrary()? },
        12 => Event::Command { ticket: data.arbitrary()?, command: data.arbitrary()? },
        13 => Event::Process { process: data.arbitrary()?, act: data.arbitrary()? },
        14 => Event::Answered { id: data.arbitrary()?, response: data.arbitrary()? },
        15 => Event::Wake,
        16 => Event::AcceptedFrom { connection: data.arbitrary()?, source: data.arbitrary()? },
        17 => Event::Room { connection: data.arbitrary()?, room: data.arbitrary()? },
        18 => Event::SessionWanted { node: data.arbitrary()? },
        _ => Event::SessionPreferred { node: data.arbitrary()? },
    })
}
