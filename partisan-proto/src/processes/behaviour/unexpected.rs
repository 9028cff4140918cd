//! Inputs for which a behavior has no code.

use super::{Info, Report, envelope};
use crate::interface::declaration::is_application_payload;
use crate::processes::ActorContext;
use crate::processes::process::NodeRequest;
use crate::types::LossCause;

impl ActorContext<'_> {
    /// Drops an input for which the behavior has no code, as the default `handle_info` does. Call it for the inputs that
    /// your own `handle_info`, or a state machine, ignores. Otherwise they count as handled.
    ///
    /// The node logs a [`Report::Unexpected`], and counts a message as [`LossCause::NotUnderstood`]. For a cast that
    /// did not decode, the monitors that the sender's node has on this process fire with `NoConnection`.
    pub fn unexpected(&mut self, info: &Info) {
        self.report(Report::unexpected(info));
        self.drop_info(info);
    }

    /// Like [`ActorContext::unexpected`], without the report.
    pub(crate) fn drop_info(&mut self, info: &Info) {
        let Info::Message { from, channel, payload } = info else { return };
        self.record_loss(LossCause::NotUnderstood, is_application_payload(payload).into());
        if envelope::as_cast(payload).is_some() {
            self.request(NodeRequest::DroppedCast(*from, channel.0));
        }
    }
}
