//! Typed interfaces: a remote call that reads like a method call.
//!
//! The attribute `#[interface]` is in `partisan_tokio::behaviour`, and for other drivers in the
//! crate `partisan-macros`. From a trait `Device` it generates:
//!
//! | item | purpose |
//! |---|---|
//! | `DeviceCall`, `DeviceReply` | self-describing enums with one variant per method |
//! | `DeviceProtocol` | the [`Messages`](super::Messages) of those enums, for handles that do not name the server's type |
//! | `DeviceClient<T>` | the methods, for a caller that reaches its server through the [`Transport`] `T` |
//!
//! A `#[derive]` below the attribute applies to `DeviceCall`, for example `Arbitrary` for fuzzing.
//!
//! On an `impl Device`, it makes the type an [`AsyncServer`](super::AsyncServer). The manual's page
//! `partisan_tokio::manual::interfaces` has examples and the rules for upgrades. Applications
//! seldom name the traits of this module.
//!
//! Without tokio, enable the features `cbor` and `std` of this crate.
//!
//! # Clients
//!
//! | The client of | Outcome of a method that returns `R` |
//! |---|---|
//! | a keyed server on tokio | `Result<R, KeyedError>` |
//! | a named server, or any member of a group, on tokio | `Result<R, RequestError>` |
//! | a `TestServer` | `R` |
//! | a keyed server or a group in an `Endpoint` | `Result<R, ServiceError>`, from `take_outcome` |
//!
//! In an `Endpoint`, call a group with `endpoint.request(now, group.any::<DeviceProtocol>().client().battery())`.
//!
//! On tokio, the client of a key is an owned `KeyClient<DeviceProtocol>`, which you can store, clone and pass to
//! `tokio::spawn`. The client of a named server borrows its `ServerHandle`, and the client of a group borrows its
//! `AnyMember`. For these, store the handle, and call `.client()` each time.
//!
//! # Encoding
//!
//! The generated enums work wherever a message does, for example in `Keyed::fake`, `ServerRef::call` and
//! `AsyncContext::call`. They are self-describing: the call `heartbeat(80)` is encoded as the CBOR value
//! `["dyn Device", {"heartbeat": {"battery": 80}}]`. The exact bytes are in `tests/vectors/interfaces.txt`. Within one
//! program, arguments are still positional, so if you reorder them in the trait, reorder them in the `impl` and the
//! callers too.
//!
//! An argument or a result that is a `Vec<u8>` or a `Bytes` travels as a byte string, also within `Option`, `Vec` and
//! the `Ok` of a `Result`. Spell out the type in the trait, because the macro does not see through an alias. In the
//! trait, an argument also takes `#[serde(with = "..")]` and `#[serde(default)]`.
//!
//! # Adding `serde_bytes` to a field
//!
//! You can add `#[serde(with = "serde_bytes")]` to a `Vec<u8>` field in a rolling upgrade, unless
//! the field is under serde's `tag`, `untagged` or `flatten`.
//!
//! # Method names in telemetry
//!
//! For a method `heartbeat` of the keyed servers `devices`:
//!
//! - The spans of a call are named `devices/heartbeat`, and have the field `method`.
//! - The metrics `partisan_method_calls_total` and `partisan_method_seconds` have the label
//!   `method`, for up to 64 methods per kind of server.
//! - The simulator reports a call as `call devices/acme/7: Heartbeat { battery: 80 }`.
//!
//! # Incompatible versions
//!
//! A refused call has not run. The caller gets `Incompatible`, with a reason such as
//! ``"`Device` has no method `reboot`"`` or ``"`Device.heartbeat.battery` is missing"``.
//! The host logs that reason as `incompatible_call`, without argument values.
//!
//! If a member of a group refuses a call through `group.any()`, the caller tries the other members before it fails. In
//! an `Endpoint`, read the reason for that failure from `Failure::incompatibility`.
//!
//! If the caller cannot decode a return value, the method has already run. The call fails with
//! `KeyedError::Decode` or `RequestError::IncompatibleReply`, which names the mismatched field.
//!
//! # Cycles of calls
//!
//! When a call between keyed servers times out, or is canceled after 100 ms or more, the caller's
//! node logs `nested_call_timed_out` with both keys. Calls from spawned tasks are not reported.
//!
//! # Clients in other crates
//!
//! A crate that only calls keyed servers needs only the trait, and gets its handle from
//! `Keyed::<DeviceProtocol>::client`. To share calling code with a host, convert the host's handle
//! with `Keyed::by_messages`.
//!
//! If you have renamed the dependency, write `#[interface(crate = "new_name")]` on the trait and on
//! the `impl`.
//!
//! # Limits of a server type
//!
//! - A type serves one interface; for a second one, the compiler reports conflicting
//!   implementations of `OneInterfacePerServerType`. The trait must be at least as visible as the
//!   type. The server may be generic, but the trait and its methods may not.
//! - A method that takes `&self` needs a server that is `Sync`. Otherwise, take `&mut self`.

use alloc::string::String;
use core::fmt::Debug;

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

    /// The error in a reply, if the method returned `Err`. It sets the status of the call's spans.
    fn error(reply: &Self::Reply) -> Option<&dyn Debug> {
        _ = reply;
        None
    }
}

/// An interface whose client can be stored and cloned. `#[interface]` implements it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not the call of an interface",
    note = "declare the server's methods with `#[interface]`, or send this message with `call`"
)]
pub trait OwnedInterface: Interface {
    /// Like [`Interface::Client`], but its methods take `&self` and clone the transport per call.
    type OwnedClient<T>;

    /// Wraps a [`Transport`] in that client.
    fn owned_client<T>(transport: T) -> Self::OwnedClient<T>;
}

/// One method of the interface `I`. `#[interface]` implements it.
pub trait Method<I: Interface>: 'static {
    /// What the method returns.
    type Output: Term;

    /// Extracts the return value from a reply.
    ///
    /// # Errors
    /// A description of why the reply does not match this method.
    fn output(reply: I::Reply) -> Result<Self::Output, String>;
}

/// Carries the calls of a typed client to one server.
pub trait Transport {
    /// The calls that the server accepts.
    type Call: Interface;
    /// What the client returns for a method that returns `R`: a future, or an event loop request.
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
    use alloc::vec::Vec;
    use core::fmt::Debug;
    use core::marker::PhantomData;

    use bytes::Bytes;
    pub use serde;
    use serde::{Deserializer, Serializer};

    use super::Term;
    use crate::types::Binary;
    pub use crate::types::{SelfDescribing, read_or_explain};

    /// Maps `dyn Trait` to the trait's call enum.
    #[diagnostic::on_unimplemented(message = "put `#[interface]` on the trait, too")]
    pub trait Declared {
        type Call;
    }

    /// The supertrait of every interface, so that a missing attribute is an error at the `impl`. If
    /// a type implements two interfaces, this name appears in the conflicting implementations
    /// error.
    #[diagnostic::on_unimplemented(
        message = "put `#[interface]` on this `impl`, to make `{Self}` a server"
    )]
    pub trait OneInterfacePerServerType: Send {}

    /// An alias for [`Term`] with a diagnostic that explains the most common mistake.
    #[diagnostic::on_unimplemented(
        message = "`{Self}` cannot be sent between nodes",
        label = "this must implement `Serialize`, `Deserialize` and `Debug`, and be `Send + Sync`",
        note = "errors such as `anyhow::Error`, `io::Error` and `Box<dyn Error>` do not serialize; return a `String` or your own enum"
    )]
    pub trait Sendable: Sized {
        /// The type itself.
        type Checked: Term;

        fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error>;

        fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error>;
    }

    #[diagnostic::do_not_recommend]
    impl<T: Term> Sendable for T {
        type Checked = T;

        fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            self.serialize(to)
        }

        fn read<'de, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
            T::deserialize(from)
        }
    }

    /// Specializes the handling of an argument or result by type. The compiler prefers an inherent
    /// function for `T`, and otherwise uses [`Fallback`]. The `__` prefix avoids name clashes with
    /// the user's traits.
    #[derive(Debug)]
    pub struct Typed<T>(PhantomData<T>);

    impl<T: Binary> Typed<T> {
        pub fn __write<S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
            Binary::write(value, to)
        }

        pub fn __read<'de, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
            Binary::read(from)
        }
    }

    impl<T, E: Debug> Typed<Result<T, E>> {
        pub fn __error(value: &Result<T, E>) -> Option<&dyn Debug> {
            Some(value.as_ref().err()?)
        }
    }

    /// A type with [`Bytes`] in it, which a fuzzer cannot generate, and the type that it generates instead.
    pub trait Fuzzed {
        type Generated;

        fn convert(generated: Self::Generated) -> Self;
    }

    impl Fuzzed for Bytes {
        type Generated = Vec<u8>;

        fn convert(generated: Vec<u8>) -> Self {
            generated.into()
        }
    }

    impl<T: Fuzzed> Fuzzed for Option<T> {
        type Generated = Option<T::Generated>;

        fn convert(generated: Self::Generated) -> Self {
            generated.map(T::convert)
        }
    }

    impl<T: Fuzzed> Fuzzed for Vec<T> {
        type Generated = Vec<T::Generated>;

        fn convert(generated: Self::Generated) -> Self {
            generated.into_iter().map(T::convert).collect()
        }
    }

    impl<T: Fuzzed> Typed<T> {
        pub fn __convert(generated: T::Generated) -> T {
            T::convert(generated)
        }
    }

    pub trait Fallback<T> {
        fn __convert(generated: T) -> T {
            generated
        }

        fn __write<S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error>
        where
            T: Sendable,
        {
            value.write(to)
        }

        fn __read<'de, D: Deserializer<'de>>(from: D) -> Result<T, D::Error>
        where
            T: Sendable,
        {
            T::read(from)
        }

        fn __error(_: &T) -> Option<&dyn Debug> {
            None
        }
    }

    impl<T> Fallback<T> for Typed<T> {}
}
