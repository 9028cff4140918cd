//! Notices about a process that must stay in order with its signals and replies.
//!
//! A notice travels as an exit signal to a reserved name, with its content as the reason. So it is retransmitted like
//! any signal, and a node that does not know it finds no such process.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{ProcessAt, ProcessMessage, TargetAt};
use crate::types::{ExitReason, ProcessName, read_exact, write_whole};

/// The name to which notices are sent.
const NOTICE_RECEIVER: &str = "partisan.notice";

/// What a node tells a peer about one of its processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProcessNotice {
    /// The process, which has this address, has dropped a cast of the peer.
    DroppedCast(TargetAt),
    /// The process supervises this process of the peer, so a broken lane spares their link.
    Supervises(ProcessAt),
}

impl ProcessNotice {
    pub(crate) fn into_signal(self, from: ProcessAt) -> ProcessMessage {
        let (to, reason) = write_notice(&self);
        ProcessMessage::Exit { from, to: TargetAt::Name(to), reason, linked: false }
    }
}

/// The target and the reason of the exit signal that carries a notice.
pub(crate) fn write_notice(notice: &impl Serialize) -> (ProcessName, ExitReason) {
    let reason = write_whole(notice).ok().and_then(|bytes| ExitReason::other(&bytes));
    let name = ProcessName::new(NOTICE_RECEIVER).expect("the constant name is valid");
    (name, reason.expect("a notice is short, and serializes"))
}

/// The notice in an exit signal, if that has one.
pub(crate) fn read_notice<T: DeserializeOwned>(to: &TargetAt, reason: &ExitReason) -> Option<T> {
    match (to, reason) {
        (TargetAt::Name(name), ExitReason::Other(bytes)) if name.as_str() == NOTICE_RECEIVER => {
            read_exact(bytes.as_bytes()).ok()
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, Serial};

    #[test]
    fn notices_keep_their_bytes() {
        let process = ProcessAt { birth: Incarnation(3), serial: Serial(7) };
        let vectors: [(_, &[u8]); 3] = [
            (ProcessNotice::DroppedCast(TargetAt::Process(process)), &[0, 0, 3, 7]),
            (ProcessNotice::DroppedCast(TargetAt::Name("a".parse().unwrap())), &[0, 1, 1, b'a']),
            (ProcessNotice::Supervises(process), &[1, 3, 7]),
        ];
        for (notice, bytes) in vectors {
            let to = TargetAt::Name("partisan.notice".parse().unwrap());
            let reason = ExitReason::other(bytes).unwrap();
            assert_eq!(read_notice(&to, &reason), Some(notice.clone()));
            assert_eq!(read_notice::<ProcessNotice>(&TargetAt::Process(process), &reason), None);
            let signal = ProcessMessage::Exit { from: process, to, reason, linked: false };
            assert_eq!(notice.into_signal(process), signal);
        }
    }
}
