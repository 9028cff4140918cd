//! Generates the trait, the messages and the client of an interface.

use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote};
use syn::ext::IdentExt;
use syn::{Ident, ItemTrait, Signature};

use crate::declaration::{Argument, Interface, Method, Parameter};

/// The paths and names that the generated items share.
struct Names<'a> {
    library: &'a TokenStream,
    private: TokenStream,
    call: Ident,
    reply: Ident,
    client: Ident,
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
        let parts =
            [self.server_trait(&names), self.messages(&names), codec(&names), self.client(&names)];
        parts.into_iter().collect()
    }

    /// The span is the macro's, so that a program gets no warning for generated items that it does not use.
    fn suffixed(&self, suffix: &str) -> Ident {
        format_ident!("{}{suffix}", self.item.ident, span = Span::call_site())
    }

    /// Each method requires `Self: Sized`, which makes `dyn Trait` a type. Through that type an `impl` finds
    /// the messages, under whichever name the trait was imported.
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
            #vis trait #ident: #private::Server {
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

    fn messages(&self, Names { library, private, call, reply, .. }: &Names<'_>) -> TokenStream {
        let ItemTrait { vis, ident, .. } = &self.item;
        let protocol = self.suffixed("Protocol");
        let serde = quote!(#private::serde).to_string();
        // By this prefix a host knows that the caller understands a detailed refusal.
        let wire_name = format!("dyn {}", self.wire_name);
        let derives = quote! {
            #[derive(::core::fmt::Debug, #private::serde::Serialize, #private::serde::Deserialize)]
            #[serde(crate = #serde, remote = "Self", rename = #wire_name)]
            #[allow(missing_docs, clippy::enum_variant_names, clippy::large_enum_variant)]
        };
        let call_derives = &self.derives;
        let calls = self.methods.iter().map(Method::call_variant);
        let replies = self.methods.iter().map(Method::reply_variant);
        let call_doc = format!("A call of a method of [`{ident}`].");
        let reply_doc = format!("What a method of [`{ident}`] has returned.");
        let protocol_doc = format!("The protocol of every server that implements [`{ident}`].");
        quote! {
            #[doc = #call_doc]
            #derives
            #(#call_derives)*
            #vis enum #call { #(#calls)* }

            #[doc = #reply_doc]
            #derives
            #vis enum #reply {
                #(#replies)*
                #[doc(hidden)]
                #[serde(skip)]
                __Incompatible(#private::String),
            }

            #[doc = #protocol_doc]
            #vis type #protocol = #library::Messages<#call, #reply>;
        }
    }

    fn client(&self, names: &Names<'_>) -> TokenStream {
        let Names { library, call, reply, client, .. } = names;
        let ItemTrait { vis, ident, .. } = &self.item;
        let doc = format!("Calls the methods of [`{ident}`] on one server.");
        let stubs = self.methods.iter().map(|method| method.stub(names));
        let arms = self.methods.iter().map(|method| {
            let conditions = method.attributes(&["cfg"]);
            let variant = method.variant();
            let name = &method.wire_name;
            quote!(#conditions Self::#variant { .. } => #name,)
        });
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
                /// Sets the timeout of each call of this client. The default is five seconds.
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
                    match *self { #(#arms)* }
                }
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

    /// Always a struct variant, so that a method without arguments can gain one.
    fn call_variant(&self) -> TokenStream {
        let head = self.variant_head();
        let fields = self.arguments().map(
            |Argument { name, wire_name, ty }| quote!(#[serde(rename = #wire_name)] #name: #ty),
        );
        quote!(#head { #(#fields),* },)
    }

    fn reply_variant(&self) -> TokenStream {
        let head = self.variant_head();
        let output = &self.output;
        quote!(#head(#output),)
    }

    fn variant_head(&self) -> TokenStream {
        let conditions = self.attributes(&["cfg"]);
        let variant = self.variant();
        let wire_name = &self.wire_name;
        quote!(#conditions #[serde(rename = #wire_name)] #variant)
    }

    fn stub(&self, Names { library, private, call, reply, .. }: &Names<'_>) -> TokenStream {
        let attributes = self.attributes(&["cfg", "deprecated", "doc"]);
        let name = &self.item.sig.ident;
        let variant = self.variant();
        let output = &self.output;
        let fields: Vec<_> = self.arguments().map(|argument| &argument.name).collect();
        let types = self.arguments().map(|argument| &argument.ty);
        let other_method = format!("the reply is not that of `{}`", self.wire_name);
        let result = quote!(::core::result::Result);
        quote! {
            #attributes
            pub fn #name(self, #(#fields: #types),*) -> __T::Output<#output> {
                enum __Method {}

                impl #library::methods::Method<#call> for __Method {
                    type Output = #output;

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

    /// The name of the method in `UpperCamelCase`.
    fn variant(&self) -> Ident {
        let mut variant = String::new();
        for word in self.item.sig.ident.unraw().to_string().split('_') {
            let mut letters = word.chars();
            variant.extend(letters.next().into_iter().flat_map(char::to_uppercase));
            variant.extend(letters);
        }
        // `_2fa` and `self_` yield no identifier.
        syn::parse_str(&variant).unwrap_or_else(|_| format_ident!("Method{variant}"))
    }

    fn attributes(&self, names: &[&str]) -> TokenStream {
        let all = self.item.attrs.iter();
        let wanted = all.filter(|it| names.iter().any(|name| it.path().is_ident(name)));
        quote!(#(#wanted)*)
    }
}

/// Makes both messages self-describing. With `remote = "Self"`, serde has derived inherent functions and
/// has left the traits to this code.
fn codec(Names { private, call, reply, .. }: &Names<'_>) -> TokenStream {
    let messages = [call, reply];
    quote! {
        const _: () = {
            use ::core::result::Result;
            use #private::serde::{Deserialize, Deserializer, Serialize, Serializer};
            use #private::{SelfDescribing, read_or_explain};

            struct Derived<T>(T);

            #(
                impl Serialize for Derived<&#messages> {
                    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                        #messages::serialize(self.0, to)
                    }
                }

                impl<'de> Deserialize<'de> for Derived<#messages> {
                    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                        #messages::deserialize(from).map(Self)
                    }
                }

                impl Serialize for #messages {
                    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                        SelfDescribing(Derived(self)).serialize(to)
                    }
                }
            )*

            impl<'de> Deserialize<'de> for #call {
                fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                    SelfDescribing::deserialize(from).map(|SelfDescribing(Derived(call))| call)
                }
            }

            // postcard discards the text of an error, so the reason travels up as a value.
            impl<'de> Deserialize<'de> for #reply {
                fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                    let reply = read_or_explain(from)?;
                    Result::Ok(reply.map_or_else(Self::__Incompatible, |Derived(reply)| reply))
                }
            }
        };
    }
}
