//! Typed interfaces: a remote call that reads like a method call.
//!
//! The attribute `#[interface]` is in `partisan_tokio::behaviour`, and for other drivers in the crate
//! `partisan-macros`. From a trait `Device` it generates:
//!
//! | item | purpose |
//! |---|---|
//! | `DeviceCall`, `DeviceReply` | self-describing enums with one variant per method |
//! | `DeviceProtocol` | the [`Messages`](super::Messages) of those enums, for handles that do not know the server's type |
//! | `DeviceClient<T>` | the methods, for a caller that reaches its server through the [`Transport`] `T` |
//!
//! A `#[derive]` below the attribute applies to `DeviceCall`, for example that of `Arbitrary` for a fuzzer.
//!
//! On an `impl Device`, it makes the type an [`AsyncServer`](super::AsyncServer). `docs/interfaces.md` has
//! examples and the rules for upgrades. Applications seldom name the traits of this module.

use alloc::string::String;

use super::Term;
use crate::types::Duration;

/// The enum of the calls of an interface. `#[interface]` implements it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not the call of an interface",
    note = "declare the server's methods with `#[interface]`, or send this message with `call`"
)]
pub trait Interface: Term {
    /// The enum of the replies.
    type Reply: Term;
    /// The typed client.
    type Client<T>;

    /// Wraps a [`Transport`] in the typed client.
    fn client<T>(transport: T) -> Self::Client<T>;

    /// The name of the method on the wire, in spans and in metrics.
    fn method(&self) -> &'static str;
}

/// One method of the interface `I`. `#[interface]` implements it.
pub trait Method<I: Interface>: 'static {
    /// What the method returns.
    type Output: Term;

    /// Takes the return value out of a reply.
    ///
    /// # Errors
    /// Says why the reply does not fit this method.
    fn output(reply: I::Reply) -> Result<Self::Output, String>;
}

/// Carries the calls of a typed client to one server.
pub trait Transport {
    /// The calls that the server accepts.
    type Call: Interface;
    /// What a client returns for a method that returns `R`: a future, or a request for an event loop.
    type Output<R>;

    /// Calls the method `M`. Without a timeout, the transport uses its default.
    fn invoke<M: Method<Self::Call>>(
        self,
        call: Self::Call,
        timeout: Option<Duration>,
    ) -> Self::Output<M::Output>;
}

/// Only for the code that `#[interface]` generates.
#[doc(hidden)]
pub mod __private {
    pub use alloc::string::String;

    pub use serde;

    pub use crate::types::{SelfDescribing, read_or_explain};

    /// Leads from `dyn Trait` to the messages of the trait.
    #[diagnostic::on_unimplemented(message = "put `#[interface]` on the trait, too")]
    pub trait Declared {
        type Call;
    }

    /// The supertrait of every interface, so that a forgotten attribute fails at the `impl`.
    #[diagnostic::on_unimplemented(
        message = "put `#[interface]` on this `impl`, to make `{Self}` a server"
    )]
    pub trait Server: Send {}
}
