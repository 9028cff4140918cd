//! The attribute `#[interface]`, which turns a trait into messages, a dispatcher and a typed client.
//!
//! On tokio, use `partisan_tokio::behaviour::interface`. Depend on this crate only if you use
//! `partisan-proto` without that driver.

mod declaration;
mod expansion;
mod server;

use proc_macro::TokenStream;
use proc_macro2::{Span, TokenStream as Tokens};
use quote::quote;
use syn::{Error, Item, Result};

use declaration::Interface;

/// The methods of `AsyncServer` that a server may write beside those of its interface.
const HOOKS: [&str; 5] =
    ["before_start", "started", "handle_named_timer", "handle_info", "terminate"];

/// Declares a typed interface (on a trait), or makes a type its server (on an `impl`).
///
/// The expansion needs `partisan-proto` with the features `cbor` and `std`. Its module
/// `processes::behaviour::methods` describes what is generated.
#[proc_macro_attribute]
pub fn interface(options: TokenStream, item: TokenStream) -> TokenStream {
    let library = quote!(::partisan_proto::processes::behaviour);
    expand(&library, options.into(), item.into()).unwrap_or_else(Error::into_compile_error).into()
}

/// The expansion refers to the crate `partisan_tokio`, so do not rename that dependency.
#[proc_macro_attribute]
pub fn tokio_interface(options: TokenStream, item: TokenStream) -> TokenStream {
    let library = quote!(::partisan_tokio::behaviour);
    expand(&library, options.into(), item.into()).unwrap_or_else(Error::into_compile_error).into()
}

/// `library` is the path by which the user's crate reaches the module `behaviour`.
fn expand(library: &Tokens, options: Tokens, item: Tokens) -> Result<Tokens> {
    match syn::parse2(item)? {
        Item::Trait(item) => Ok(Interface::parse(options, item)?.expand(library)),
        Item::Impl(item) => server::expand(library, &options, item),
        _ => Err(Error::new(
            Span::call_site(),
            "put `#[interface]` on a trait, and on each `impl` of that trait",
        )),
    }
}
