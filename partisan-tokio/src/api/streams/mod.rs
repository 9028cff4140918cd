//! Flow-controlled byte streams between processes, for data that is too large for one message.
//!
//! See [`partisan_proto::processes::streams`] for the guarantees.

mod error;
mod reader;
mod writer;

pub use error::StreamError;
pub use reader::{StreamListener, StreamReader};
pub use writer::StreamWriter;
