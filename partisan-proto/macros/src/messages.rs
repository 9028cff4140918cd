//! Generates the enums of the calls and the replies of an interface, and their encoding.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Ident, ItemTrait, Type};

use crate::declaration::{Argument, Interface, Method};
use crate::expansion::{Names, located_at};

/// The encoding of an argument or a result, selected by its type at compile time. It consists of
/// two associated functions of the enum, for serde's `serialize_with` and `deserialize_with`.
struct Encoding<'a> {
    ty: &'a Type,
    write: Ident,
    read: Ident,
}

impl Interface {
    pub(crate) fn messages(&self, names: &Names<'_>) -> TokenStream {
        let Names { library, private, call, reply, .. } = names;
        let ItemTrait { vis, ident, .. } = &self.item;
        let protocol = self.suffixed("Protocol");

        let serde = quote!(#private::serde).to_string();
        // The prefix tells the server's host that the caller understands detailed rejections.
        let wire_name = format!("dyn {}", self.wire_name);
        let derives = quote! {
            #[derive(::core::fmt::Debug, #private::serde::Serialize, #private::serde::Deserialize)]
            #[serde(crate = #serde, remote = "Self", rename = #wire_name)]
            #[allow(missing_docs, clippy::enum_variant_names, clippy::large_enum_variant)]
        };

        let call_derives = &self.derives;
        let is_fuzzed = call_derives.iter().any(|derive| mentions(derive, "Arbitrary"));
        let calls = self.methods.iter().map(|method| method.call_variant(names, is_fuzzed));
        let replies = self.methods.iter().map(|method| method.reply_variant(reply));
        let encodings = self.methods.iter().map(|method| method.encodings(names));

        let call_doc = format!("A call of a method of [`{ident}`].");
        let reply_doc = format!("What a method of [`{ident}`] has returned.");
        let protocol_doc = format!("The protocol of every server that implements [`{ident}`].");

        quote! {
            #(#encodings)*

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
}

impl Method {
    /// Always a struct variant, so that a method without arguments can gain one.
    fn call_variant(
        &self,
        Names { private, call, .. }: &Names<'_>,
        is_fuzzed: bool,
    ) -> TokenStream {
        let head = self.variant_head();
        let fields = self.arguments().enumerate().map(|(index, argument)| {
            let Argument { name, wire_name, ty, serde } = argument;
            let encoding = argument.is_binary().then(|| self.encoding(index, ty).attribute(call));
            let default = argument.needs_default().then(|| quote!(#[serde(default)]));
            // `Bytes` does not implement `Arbitrary`.
            let generator = (is_fuzzed && mentions(ty, "Bytes")).then(|| {
                quote!(#[arbitrary(with = |input: &mut arbitrary::Unstructured<'_>| {
                    use #private::Fallback as _;
                    input.arbitrary().map(<#private::Typed<#ty>>::__convert)
                })])
            });
            quote!(#[serde(rename = #wire_name #(, #serde)*)] #encoding #default #generator #name: #ty)
        });
        quote!(#head { #(#fields),* },)
    }

    fn reply_variant(&self, reply: &Ident) -> TokenStream {
        let head = self.variant_head();
        let output = &self.output;
        let encoding = self.encoding(0, output).attribute(reply);
        quote!(#head(#encoding #output),)
    }

    fn variant_head(&self) -> TokenStream {
        let conditions = self.attributes(&["cfg"]);
        let variant = self.variant();
        let wire_name = &self.wire_name;
        quote!(#conditions #[serde(rename = #wire_name)] #variant)
    }

    /// Generates the encoding functions. An argument gets them only if its type is written as
    /// bytes, because serde no longer treats a field with a custom encoding as optional.
    fn encodings(&self, Names { private, call, reply, .. }: &Names<'_>) -> TokenStream {
        let conditions = self.attributes(&["cfg"]);
        let binary = self.arguments().enumerate().filter(|(_, argument)| argument.is_binary());
        let arguments = binary.map(|(index, it)| self.encoding(index, &it.ty).functions(private));
        let output = self.encoding(0, &self.output).functions(private);
        quote! {
            #conditions
            impl #call { #(#arguments)* }

            #conditions
            impl #reply { #output }
        }
    }

    fn encoding<'a>(&self, index: usize, ty: &'a Type) -> Encoding<'a> {
        let method = self.item.sig.ident.unraw();
        let write = format_ident!("__write_{index}_{method}", span = Span::call_site());
        let read = format_ident!("__read_{index}_{method}", span = Span::call_site());
        Encoding { ty, write, read }
    }
}

impl Encoding<'_> {
    fn attribute(&self, message: &Ident) -> TokenStream {
        let write = format!("{message}::{}", self.write);
        let read = format!("{message}::{}", self.read);
        quote!(#[serde(serialize_with = #write, deserialize_with = #read)])
    }

    fn functions(&self, private: &TokenStream) -> TokenStream {
        let Self { ty, write, read } = self;
        let located = located_at(private, ty);
        let write_value = quote_spanned!(ty.span()=> <#located::Typed<#ty>>::__write);
        let read_value = quote_spanned!(ty.span()=> <#located::Typed<#ty>>::__read);
        quote! {
            fn #write<__S: #private::serde::Serializer>(__value: &#ty, __to: __S)
                -> ::core::result::Result<__S::Ok, __S::Error>
            {
                use #private::Fallback as _;
                #write_value(__value, __to)
            }

            fn #read<'de, __D: #private::serde::Deserializer<'de>>(__from: __D)
                -> ::core::result::Result<#ty, __D::Error>
            {
                use #private::Fallback as _;
                #read_value(__from)
            }
        }
    }
}

/// Whether a piece of code contains this identifier.
fn mentions(code: &impl ToTokens, name: &str) -> bool {
    let text = code.to_token_stream().to_string();
    text.split(|it: char| !it.is_alphanumeric() && it != '_').any(|word| word == name)
}

/// Implements `Serialize` and `Deserialize` for both enums in the self-describing format. With
/// `remote = "Self"`, serde derives only inherent functions, which these implementations wrap.
pub(crate) fn codec(Names { private, call, reply, .. }: &Names<'_>) -> TokenStream {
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

            // postcard discards error messages, so the reason is returned as a value.
            impl<'de> Deserialize<'de> for #reply {
                fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                    let reply = read_or_explain(from)?;
                    Result::Ok(reply.map_or_else(Self::__Incompatible, |Derived(reply)| reply))
                }
            }
        };
    }
}
