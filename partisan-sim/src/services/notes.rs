//! What a test adds to the report of a failed run: notes, and the types of its messages.

use std::fmt;

use partisan_proto::NodeId;
use partisan_proto::processes::description::{Decoder, MessageKind};
use serde::de::DeserializeOwned;

use super::Simulation;
use super::report::MAX_TEXT;
use crate::picture::sequence::{Tone, cut};

impl Simulation {
    /// Adds a note to the report, at the current time. The text is formatted only when a failed seed
    /// is repeated, so `format_args!` costs other runs nothing.
    pub fn note(&self, text: impl fmt::Display) {
        self.add_note(None, &text);
    }

    /// As [`Simulation::note`], for what happens at a node.
    pub fn note_at(&self, node: NodeId, text: impl fmt::Display) {
        self.add_note(Some(node), &text);
    }

    /// Lets the report decode values as `T`: the messages, publications and broadcasts for each
    /// mailbox, process, group, topic and handler whose name begins with `prefix`, and the errors of
    /// such functions. The name of a node's inbox is `inbox`, and the empty prefix means all.
    ///
    /// Of several types, the report takes the first that reads the whole value. The format does not
    /// name its types, so a value of another type may be read too. Behaviors need none of this,
    /// since their protocols are known.
    pub fn decode<T: DeserializeOwned + fmt::Debug>(&self, prefix: &str) {
        self.add_type(MessageKind::Message, prefix, Decoder::of::<T>());
    }

    /// As [`Simulation::decode`], for the requests `Q` and the replies `R` of functions, and of
    /// processes that are no behaviors.
    pub fn decode_calls<Q, R>(&self, prefix: &str)
    where
        Q: DeserializeOwned + fmt::Debug,
        R: DeserializeOwned + fmt::Debug,
    {
        self.add_type(MessageKind::Call, prefix, Decoder::of::<Q>());
        self.add_type(MessageKind::Reply, prefix, Decoder::of::<R>());
    }

    fn add_note(&self, node: Option<NodeId>, text: &dyn fmt::Display) {
        if self.0.recorder.with(|_| ()).is_some() {
            // Without the lock, since this runs code of the test.
            let text = cut(&format!("note: {text}"), MAX_TEXT);
            self.0.recorder.with(|it| it.add_text(self.elapsed(), node, Tone::Note, text));
        }
    }

    fn add_type(&self, kind: MessageKind, prefix: &str, decoder: Decoder) {
        self.0.recorder.with(|it| it.types.add(kind, prefix, decoder));
    }
}
