//! Lets a test enrich the report of a failed run with notes and with its message types.

use std::fmt;

use partisan_proto::NodeId;
use partisan_proto::processes::description::{Decoder, MessageKind};
use serde::de::DeserializeOwned;

use super::Simulation;
use super::report::MAX_TEXT;
use crate::picture::sequence::{Category, truncate};

impl Simulation {
    /// Adds a note to the report, at the current time. The text is formatted only when a failed
    /// seed is replayed, so `format_args!` costs nothing in other runs.
    pub fn note(&self, text: impl fmt::Display) {
        self.add_note(None, &text);
    }

    /// Like [`Simulation::note`], but attributes the note to a node.
    pub fn note_at(&self, node: NodeId, text: impl fmt::Display) {
        self.add_note(Some(node), &text);
    }

    /// Registers `T` as a payload type, so that the report can show decoded values.
    ///
    /// It applies to the messages, publications and broadcasts of every mailbox, process, group,
    /// topic and handler whose name starts with `prefix`, and to the errors of functions with such
    /// a name. A node's inbox is named `inbox`, and the empty prefix matches everything.
    ///
    /// If several types apply, the report uses the first that consumes the whole payload. The
    /// encoding is not self-describing, so a value of another type may decode too. Behaviors need
    /// no registration, because their protocols are known.
    pub fn decode<T: DeserializeOwned + fmt::Debug>(&self, prefix: &str) {
        self.add_type(MessageKind::Message, prefix, Decoder::of::<T>());
    }

    /// Like [`Simulation::decode`], for the request type `Q` and the reply type `R` of functions,
    /// and of processes that are not behaviors.
    pub fn decode_calls<Q, R>(&self, prefix: &str)
    where
        Q: DeserializeOwned + fmt::Debug,
        R: DeserializeOwned + fmt::Debug,
    {
        self.add_type(MessageKind::Call, prefix, Decoder::of::<Q>());
        self.add_type(MessageKind::Reply, prefix, Decoder::of::<R>());
    }

    fn add_note(&self, node: Option<NodeId>, text: &dyn fmt::Display) {
        let is_recording = self.0.recorder.with(|_| ()).is_some();
        if is_recording {
            // Format without holding the lock, because `Display` runs the test's code.
            let text = truncate(&format!("note: {text}"), MAX_TEXT);
            self.0.recorder.with(|it| it.add_text(self.elapsed(), node, Category::Note, text));
        }
    }

    fn add_type(&self, kind: MessageKind, prefix: &str, decoder: Decoder) {
        self.0.recorder.with(|it| it.types.add(kind, prefix, decoder));
    }
}
