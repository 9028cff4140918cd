//! Expands an interface. This module generates the trait; `messages` and `client` do the rest.

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::{format_ident, quote};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Ident, ItemTrait, Signature, Type};

use crate::declaration::{Interface, Method, Parameter};
use crate::messages::codec;

/// The paths and names that the generated items share.
pub(crate) struct Names<'a> {
    pub(crate) library: &'a TokenStream,
    pub(crate) private: TokenStream,
    pub(crate) call: Ident,
    pub(crate) reply: Ident,
    pub(crate) client: Ident,
}

impl Interface {
    pub(crate) fn expand(&self, library: &TokenStream) -> TokenStream {
        let names = Names {
            library,
            private: quote!(#library::methods::__private),
            call: self.suffixed("Call"),
            reply: self.suffixed("Reply"),
            client: self.suffixed("Client"),
        };
        let parts = [
            self.server_trait(&names),
            self.messages(&names),
            codec(&names),
            self.client(&names),
            self.owned_client(&names),
        ];
        parts.into_iter().collect()
    }

    /// The trait's name with a suffix. It has the macro's span, so that unused generated items
    /// cause no warnings in the user's crate.
    pub(crate) fn suffixed(&self, suffix: &str) -> Ident {
        format_ident!("{}{suffix}", self.item.ident, span = Span::call_site())
    }

    /// Generates the server trait. Each method requires `Self: Sized`, which keeps the trait dyn
    /// compatible. An `impl` finds the message types through `dyn Trait`, which works even if the
    /// trait was imported under another name.
    fn server_trait(&self, names: &Names<'_>) -> TokenStream {
        let Names { library, private, call, reply, .. } = names;
        let ItemTrait { attrs, vis, ident, .. } = &self.item;
        // Hygienic, because an argument may have the same name.
        let cx = Ident::new("cx", Span::mixed_site());
        let signatures = self.methods.iter().map(Method::signature);
        let arms = self.methods.iter().map(|method| method.dispatch_arm(names, ident, &cx));
        quote! {
            #(#attrs)*
            // A program that only calls the interface never uses the trait.
            #[allow(dead_code)]
            #vis trait #ident: #private::OneInterfacePerServerType {
                #(#signatures)*

                #[doc(hidden)]
                #[allow(deprecated)]
                fn __dispatch(&mut self, call: #call, #cx: &#library::AsyncContext)
                    -> impl ::core::future::Future<Output = #reply> + ::core::marker::Send
                where
                    Self: ::core::marker::Sized,
                {
                    async move { match call { #(#arms)* } }
                }
            }

            impl #private::Declared for dyn #ident {
                type Call = #call;
            }
        }
    }
}

impl Method {
    /// An `async fn` in a trait cannot promise `Send`, so this spells out its future.
    fn signature(&self) -> TokenStream {
        let Signature { fn_token, ident, inputs, .. } = &self.item.sig;
        let attributes = &self.item.attrs;
        let output = &self.output;
        let end = self.item.semi_token;
        quote! {
            #(#attributes)*
            #fn_token #ident(#inputs)
                -> impl ::core::future::Future<Output = #output> + ::core::marker::Send
            where
                Self: ::core::marker::Sized #end
        }
    }

    fn dispatch_arm(&self, names: &Names<'_>, interface: &Ident, cx: &Ident) -> TokenStream {
        let Names { call, reply, .. } = names;
        let conditions = self.attributes(&["cfg"]);
        let name = &self.item.sig.ident;
        let variant = self.variant();
        let fields = self.arguments().map(|argument| &argument.name);
        let values = self.parameters.iter().map(|parameter| match parameter {
            Parameter::Context => cx,
            Parameter::Argument(argument) => &argument.name,
        });
        quote! {
            #conditions
            #call::#variant { #(#fields),* } => {
                #reply::#variant(<Self as #interface>::#name(self, #(#values),*).await)
            }
        }
    }

    /// The name of the method in `UpperCamelCase`.
    pub(crate) fn variant(&self) -> Ident {
        let mut variant = String::new();
        for word in self.item.sig.ident.unraw().to_string().split('_') {
            let mut letters = word.chars();
            variant.extend(letters.next().into_iter().flat_map(char::to_uppercase));
            variant.extend(letters);
        }
        // Methods such as `_2fa` and `self_` yield no valid identifier, so they get a prefix.
        syn::parse_str(&variant).unwrap_or_else(|_| format_ident!("Method{variant}"))
    }

    pub(crate) fn attributes(&self, names: &[&str]) -> TokenStream {
        let all = self.item.attrs.iter();
        let wanted = all.filter(|it| names.iter().any(|name| it.path().is_ident(name)));
        quote!(#(#wanted)*)
    }
}

/// Returns `path` with the source location of `ty`, so that the compiler reports a type that cannot
/// be sent at the place where the user wrote it.
pub(crate) fn located_at(path: &TokenStream, ty: &Type) -> TokenStream {
    let relocate = |mut token: TokenTree| {
        token.set_span(token.span().located_at(ty.span()));
        token
    };
    path.clone().into_iter().map(relocate).collect()
}
