//! Exports and restores the causal past, which the application persists together with its state.
//!
//! ```text
//! past = version:u8 (1)  postcard(list of Elsewhere)
//! ```

use alloc::vec;

use bytes::Bytes;

use super::Deliveries;
use crate::interface::{Answer, Context};
use crate::types::{Bounded, CommandError, LabelId, read_exact};
use crate::wire::{Elsewhere, MAX_DEPENDENCIES};

const VERSION: u8 = 1;

type Past = Bounded<Elsewhere, MAX_DEPENDENCIES>;

impl Deliveries {
    /// Returns the messages with a label that precede the next messages of this node.
    pub(crate) fn causal_past(
        &mut self,
        cx: &Context<'_>,
        label: LabelId,
    ) -> Result<Answer, CommandError> {
        let causal = self.labels.get_mut(&label).ok_or(CommandError::UnknownLabel(label))?;
        let past = causal.past(cx.now, cx.config.delivery.causal_patience)?;
        // Serializing into a growing vector cannot fail.
        let past = postcard::to_extend(&past, vec![VERSION]).unwrap_or_default();
        Ok(Answer::CausalPast(past.into()))
    }

    /// Adds the causal past of an earlier incarnation, so that it precedes the next messages of
    /// this node.
    pub(crate) fn recall_causal_past(
        &mut self,
        cx: &mut Context<'_>,
        label: LabelId,
        past: &Bytes,
    ) -> Result<Answer, CommandError> {
        let causal = self.labels.get_mut(&label).ok_or(CommandError::UnknownLabel(label))?;
        let content = past.strip_prefix(&[VERSION]).ok_or(CommandError::BadCausalPast)?;
        let past: Past = read_exact(content).map_err(|_| CommandError::BadCausalPast)?;
        causal.recall(cx.now, cx.me.instance, &past);
        self.set_causal_timer(cx);
        Ok(Answer::Done)
    }
}
