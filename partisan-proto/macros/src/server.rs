//! Expands the `impl` of an interface into an `AsyncServer`.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{Attribute, FnArg, ImplItem, ItemImpl, Result};

use crate::HOOKS;
use crate::declaration::reject;

pub(crate) fn expand(library: &TokenStream, mut item: ItemImpl) -> Result<TokenStream> {
    let hooks: Vec<_> = item.items.extract_if(.., |item| is_hook(item)).collect();
    if let Some(attribute) = find_serde(&item) {
        return reject(attribute, "put `#[serde]` only on the argument in the trait");
    }
    let server = &item.self_ty;
    let Some((interface, _)) = &item.trait_ else {
        return reject(server, "declare the methods in a trait, and write `impl Trait for Server`");
    };

    let (generics, _, bounds) = item.generics.split_for_impl();
    let attributes = &item.attrs;
    let methods = quote!(#library::methods);
    Ok(quote! {
        impl #generics #methods::__private::OneInterfacePerServerType for #server #bounds {}

        #item

        impl #generics #library::Protocol for #server #bounds {
            type Call = <dyn #interface as #methods::__private::Declared>::Call;
            type Reply = <<Self as #library::Protocol>::Call as #methods::Interface>::Reply;
            type Cast = #library::Never;
        }

        #(#attributes)*
        impl #generics #library::AsyncServer for #server #bounds {
            const __HAS_METHODS: bool = true;

            fn handle_call(
                &mut self,
                call: <Self as #library::Protocol>::Call,
                cx: &#library::AsyncContext,
            ) -> impl ::core::future::Future<Output = <Self as #library::Protocol>::Reply>
                + ::core::marker::Send
            {
                <Self as #interface>::__dispatch(self, call, cx)
            }

            fn __method(
                call: &<Self as #library::Protocol>::Call,
            ) -> ::core::option::Option<&'static str> {
                ::core::option::Option::Some(#methods::Interface::method(call))
            }

            fn __error(
                reply: &<Self as #library::Protocol>::Reply,
            ) -> ::core::option::Option<&dyn ::core::fmt::Debug> {
                <<Self as #library::Protocol>::Call as #methods::Interface>::error(reply)
            }

            #(#hooks)*
        }
    })
}

fn is_hook(item: &ImplItem) -> bool {
    matches!(item, ImplItem::Fn(method) if HOOKS.iter().any(|hook| method.sig.ident == hook))
}

fn find_serde(item: &ItemImpl) -> Option<&Attribute> {
    let inputs = item.items.iter().flat_map(|item| match item {
        ImplItem::Fn(method) => Some(&method.sig.inputs),
        _ => None,
    });
    inputs.flatten().find_map(|input| match input {
        FnArg::Typed(input) => input.attrs.iter().find(|it| it.path().is_ident("serde")),
        FnArg::Receiver(_) => None,
    })
}
