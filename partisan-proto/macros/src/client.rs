//! Generates the clients of an interface.

use proc_macro2::TokenStream;
use quote::{format_ident, quote, quote_spanned};
use syn::ItemTrait;
use syn::spanned::Spanned;

use crate::declaration::{Interface, Method};
use crate::expansion::{Names, located_at};

impl Interface {
    pub(crate) fn client(&self, names: &Names<'_>) -> TokenStream {
        let Names { library, private, call, reply, client, .. } = names;
        let ItemTrait { vis, ident, .. } = &self.item;
        let doc = format!("Calls the methods of [`{ident}`] on one server.");

        let stubs = self.methods.iter().map(|method| method.stub(names));
        let name_arms = self.methods.iter().map(|method| {
            let conditions = method.attributes(&["cfg"]);
            let variant = method.variant();
            let name = &method.wire_name;
            quote!(#conditions Self::#variant { .. } => #name,)
        });
        let error_arms = self.methods.iter().map(|method| method.error_arm(names));

        quote! {
            #[doc = #doc]
            #[derive(::core::clone::Clone, ::core::marker::Copy, ::core::fmt::Debug)]
            #[must_use]
            #vis struct #client<T> {
                transport: T,
                timeout: ::core::option::Option<::core::time::Duration>,
            }

            #[allow(dead_code, clippy::should_implement_trait, clippy::wrong_self_convention)]
            impl<__T: #library::methods::Transport<Call = #call>> #client<__T> {
                /// Sets the timeout of each call of this client. The default is that of its handle.
                pub fn with_timeout(self, timeout: ::core::time::Duration) -> Self {
                    Self { timeout: ::core::option::Option::Some(timeout), ..self }
                }

                #(#stubs)*
            }

            impl #library::methods::Interface for #call {
                type Reply = #reply;
                type Client<T> = #client<T>;

                fn client<T>(transport: T) -> #client<T> {
                    #client { transport, timeout: ::core::option::Option::None }
                }

                fn method(&self) -> &'static str {
                    match *self { #(#name_arms)* }
                }

                fn error(__reply: &#reply) -> ::core::option::Option<&dyn ::core::fmt::Debug> {
                    use #private::Fallback as _;
                    match __reply {
                        #(#error_arms)*
                        #reply::__Incompatible(reason) => ::core::option::Option::Some(reason),
                    }
                }
            }
        }
    }

    /// Generates the client whose methods take `&self`. It is defined in an anonymous `const`, so
    /// that its name cannot collide with one in the user's module.
    pub(crate) fn owned_client(&self, names: &Names<'_>) -> TokenStream {
        let Names { library, call, client, .. } = names;
        let ItemTrait { vis, ident, .. } = &self.item;
        let owned = format_ident!("__{client}");
        let doc = format!("Calls the methods of [`{ident}`] on one server, any number of times.");
        let stubs = self.methods.iter().map(Method::owned_stub);
        quote! {
            const _: () = {
                #[doc = #doc]
                #[derive(::core::clone::Clone, ::core::fmt::Debug)]
                #[must_use]
                #vis struct #owned<T>(#client<T>);

                #[allow(dead_code, deprecated, clippy::should_implement_trait, clippy::wrong_self_convention)]
                impl<__T: #library::methods::Transport<Call = #call> + ::core::clone::Clone> #owned<__T> {
                    /// Returns a client whose calls have this timeout. The default is that of its handle.
                    pub fn with_timeout(&self, timeout: ::core::time::Duration) -> Self {
                        Self(::core::clone::Clone::clone(&self.0).with_timeout(timeout))
                    }

                    #(#stubs)*
                }

                impl #library::methods::OwnedInterface for #call {
                    type OwnedClient<T> = #owned<T>;

                    fn owned_client<T>(transport: T) -> #owned<T> {
                        #owned(<Self as #library::methods::Interface>::client(transport))
                    }
                }
            };
        }
    }
}

impl Method {
    fn stub(&self, Names { library, private, call, reply, .. }: &Names<'_>) -> TokenStream {
        let attributes = self.attributes(&["cfg", "deprecated", "doc"]);
        let name = &self.item.sig.ident;
        let variant = self.variant();
        let output = &self.output;
        let fields: Vec<_> = self.arguments().map(|argument| &argument.name).collect();
        let types = self.arguments().map(|argument| &argument.ty);
        let located = located_at(private, output);
        let checked = quote_spanned!(output.span()=> <#output as #located::Sendable>::Checked);
        let other_method = format!("the reply is not that of `{}`", self.wire_name);
        let result = quote!(::core::result::Result);
        quote! {
            #attributes
            pub fn #name(self, #(#fields: #types),*) -> __T::Output<#output> {
                enum __Method {}

                impl #library::methods::Method<#call> for __Method {
                    type Output = #checked;

                    fn output(reply: #reply) -> #result<#output, #private::String> {
                        match reply {
                            #reply::#variant(output) => #result::Ok(output),
                            #reply::__Incompatible(reason) => #result::Err(reason),
                            #[allow(unreachable_patterns)]
                            _ => #result::Err(#other_method.into()),
                        }
                    }
                }

                self.transport.invoke::<__Method>(#call::#variant { #(#fields),* }, self.timeout)
            }
        }
    }

    fn owned_stub(&self) -> TokenStream {
        let attributes = self.attributes(&["cfg", "deprecated", "doc"]);
        let name = &self.item.sig.ident;
        let output = &self.output;
        let fields: Vec<_> = self.arguments().map(|argument| &argument.name).collect();
        let types = self.arguments().map(|argument| &argument.ty);
        quote! {
            #attributes
            pub fn #name(&self, #(#fields: #types),*) -> __T::Output<#output> {
                ::core::clone::Clone::clone(&self.0).#name(#(#fields),*)
            }
        }
    }

    fn error_arm(&self, Names { private, reply, .. }: &Names<'_>) -> TokenStream {
        let conditions = self.attributes(&["cfg"]);
        let variant = self.variant();
        let output = &self.output;
        quote!(#conditions #reply::#variant(__output) => <#private::Typed<#output>>::__error(__output),)
    }
}
