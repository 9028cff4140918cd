//! Calls that go from the caller to the server without the event loop.

pub(crate) mod list;
pub(crate) mod local;
pub(crate) mod open;
pub(crate) mod remote;

pub(crate) use list::OpenCalls;
pub(crate) use local::{OpenRequest, is_direct};
pub(crate) use open::OpenCall;
pub(crate) use remote::is_of_call;
