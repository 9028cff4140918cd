//! The attribute `#[interface]`, which turns a trait into messages, a dispatcher and a typed client.
//!
//! On tokio, use `partisan_tokio::behaviour::interface`. Depend on this crate only if you use
//! `partisan-proto` without that driver.

mod client;
mod declaration;
mod expansion;
mod messages;
mod server;

use proc_macro::TokenStream;
use proc_macro2::{Span, TokenStream as Tokens};
use quote::{ToTokens, quote};
use syn::parse::Parser;
use syn::{Error, Item, LitStr, Path, Result};

use declaration::{Interface, reject};

/// The `AsyncServer` methods that a server may implement alongside its interface's methods.
const HOOKS: [&str; 5] =
    ["before_start", "started", "handle_named_timer", "handle_info", "terminate"];

/// Declares a typed interface (on a trait), or makes a type its server (on an `impl`).
///
/// The expansion needs `partisan-proto` with the features `cbor` and `std`. Its module
/// `processes::behaviour::methods` describes what is generated.
///
/// A `Vec<u8>` argument or result is encoded as a byte string, which decodes as bytes or as a
/// sequence of plain numbers. Another version of the interface therefore rejects the call if it
/// declares that value as a `serde_json::Value` or as a `Vec` of a newtype. A call that is nested
/// in another self-describing message also carries the array of numbers.
///
/// If you have renamed the dependency `partisan-proto`, write `#[interface(crate = "new_name")]`.
#[proc_macro_attribute]
pub fn interface(options: TokenStream, item: TokenStream) -> TokenStream {
    let library = Library { name: quote!(::partisan_proto), module: quote!(processes::behaviour) };
    expand(library, options.into(), item.into()).unwrap_or_else(Error::into_compile_error).into()
}

/// If you have renamed the dependency `partisan-tokio`, write `#[interface(crate = "new_name")]`.
#[proc_macro_attribute]
pub fn tokio_interface(options: TokenStream, item: TokenStream) -> TokenStream {
    let library = Library { name: quote!(::partisan_tokio), module: quote!(behaviour) };
    expand(library, options.into(), item.into()).unwrap_or_else(Error::into_compile_error).into()
}

/// The path by which the user's crate reaches the module `behaviour`.
struct Library {
    name: Tokens,
    module: Tokens,
}

fn expand(Library { mut name, module }: Library, options: Tokens, item: Tokens) -> Result<Tokens> {
    let mut wire_name: Option<LitStr> = None;
    let parser = syn::meta::parser(|option| {
        if option.path.is_ident("name") {
            wire_name = Some(option.value()?.parse()?);
        } else if option.path.is_ident("crate") {
            let path: LitStr = option.value()?.parse()?;
            name = path.parse_with(Path::parse_mod_style)?.into_token_stream();
        } else {
            return Err(option.error("the options are `name = \"..\"` and `crate = \"..\"`"));
        }
        Ok(())
    });
    parser.parse2(options)?;

    let library = quote!(#name::#module);
    match (syn::parse2(item)?, wire_name) {
        (Item::Trait(item), wire_name) => Ok(Interface::parse(wire_name, item)?.expand(&library)),
        (Item::Impl(_), Some(wire_name)) => reject(wire_name, "put the option `name` on the trait"),
        (Item::Impl(item), None) => server::expand(&library, item),
        _ => Err(Error::new(
            Span::call_site(),
            "put `#[interface]` on a trait, and on each `impl` of that trait",
        )),
    }
}
