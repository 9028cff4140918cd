//! Parses the trait of an interface, and rejects what cannot be called remotely.

use proc_macro2::TokenStream;
use quote::ToTokens;
use syn::ext::IdentExt;
use syn::parse::Parser;
use syn::{
    Attribute, Error, FnArg, GenericArgument, Ident, ItemTrait, LitStr, Pat, PatType,
    PathArguments, PathSegment, ReceiverKind, Result, ReturnType, TraitItem, TraitItemFn, Type,
    parse_quote,
};

use crate::HOOKS;

pub(crate) struct Interface {
    /// The trait without its items.
    pub(crate) item: ItemTrait,
    /// The `#[derive]` attributes of the trait, which are meant for the enum of its calls.
    pub(crate) derives: Vec<Attribute>,
    pub(crate) wire_name: String,
    pub(crate) methods: Vec<Method>,
}

pub(crate) struct Method {
    pub(crate) item: TraitItemFn,
    pub(crate) wire_name: String,
    /// All but `self`.
    pub(crate) parameters: Vec<Parameter>,
    pub(crate) output: Type,
}

pub(crate) enum Parameter {
    /// The server's `&AsyncContext`, which the caller does not pass.
    Context,
    Argument(Argument),
}

pub(crate) struct Argument {
    pub(crate) name: Ident,
    pub(crate) wire_name: String,
    pub(crate) ty: Box<Type>,
}

impl Interface {
    pub(crate) fn parse(options: TokenStream, mut item: ItemTrait) -> Result<Self> {
        if !item.generics.params.is_empty() || item.generics.where_clause.is_some() {
            return reject(&item.ident, "an interface cannot be generic; use concrete types");
        }
        if !item.supertraits.is_empty() {
            return reject(&item.supertraits, "an interface has no supertraits; remove them");
        }
        if item.items.is_empty() {
            return reject(&item.ident, "an interface needs a method; add an `async fn`");
        }
        let wire_name = wire_name(options, &item.ident)?;
        let methods = item.items.drain(..).map(Method::parse).collect::<Result<Vec<_>>>()?;
        check_unique(methods.iter().map(|method| (&method.item.sig.ident, &method.wire_name)))?;
        let derives = item.attrs.extract_if(.., |it| it.path().is_ident("derive")).collect();
        Ok(Self { item, derives, wire_name, methods })
    }
}

impl Method {
    pub(crate) fn arguments(&self) -> impl Iterator<Item = &Argument> {
        self.parameters.iter().filter_map(|parameter| match parameter {
            Parameter::Context => None,
            Parameter::Argument(argument) => Some(argument),
        })
    }

    fn parse(item: TraitItem) -> Result<Self> {
        let TraitItem::Fn(mut item) = item else {
            return reject(item, "an interface has only methods; move this out of the trait");
        };
        check_method(&item)?;
        let wire_name = wire_name(take_options(&mut item.attrs)?, &item.sig.ident)?;
        let parameters = item.sig.inputs.iter_mut().filter_map(|input| match input {
            FnArg::Receiver(_) => None,
            FnArg::Typed(input) => Some(Parameter::parse(input)),
        });
        let parameters = parameters.collect::<Result<_>>()?;
        let output = match &item.sig.output {
            ReturnType::Default => parse_quote!(()),
            ReturnType::Type(_, output) => (**output).clone(),
        };
        check_type(&output)?;
        let method = Self { item, wire_name, parameters, output };
        check_unique(method.arguments().map(|argument| (&argument.name, &argument.wire_name)))?;
        Ok(method)
    }
}

impl Parameter {
    fn parse(input: &mut PatType) -> Result<Self> {
        if let Type::Reference(reference) = ungrouped(&input.ty)
            && reference.mutability.is_none()
            && is_named(&reference.elem, "AsyncContext")
        {
            return Ok(Self::Context);
        }
        let Pat::Ident(pattern) = &*input.pat else {
            return reject(&input.pat, "arguments are sent by name; give this one a name");
        };
        check_type(&input.ty)?;
        let name = pattern.ident.clone();
        let wire_name = wire_name(take_options(&mut input.attrs)?, &name)?;
        Ok(Self::Argument(Argument { name, wire_name, ty: input.ty.clone() }))
    }
}

fn check_method(item: &TraitItemFn) -> Result<()> {
    let name = &item.sig.ident;
    if HOOKS.iter().any(|hook| name == hook) {
        return reject(name, "this is a hook of `AsyncServer`; write it only in the `impl`");
    }
    if name == "with_timeout" {
        return reject(name, "every client has a method of this name; choose another");
    }
    if item.sig.asyncness.is_none() {
        return reject(item.sig.fn_token, "a method of an interface is async; write `async fn`");
    }
    if !item.sig.generics.params.is_empty() || item.sig.generics.where_clause.is_some() {
        return reject(name, "a method of an interface cannot be generic; use concrete types");
    }
    let receiver = item.sig.receiver().map(|receiver| &receiver.kind);
    if !matches!(receiver, Some(ReceiverKind::Reference(..))) {
        return reject(name, "a method borrows its server; begin with `&self` or `&mut self`");
    }
    match &item.default {
        Some(body) => reject(body, "an interface has no default methods; move this to the `impl`"),
        None => Ok(()),
    }
}

/// Catches the mistakes for which the compiler's own message would point into generated code.
fn check_type(ty: &Type) -> Result<()> {
    match ungrouped(ty) {
        _ if is_named(ty, "AsyncContext") => reject(ty, "take the context as `&AsyncContext`"),
        _ if is_named(ty, "Self") => reject(ty, "a client does not know `Self`; name a type"),
        Type::ImplTrait(_) => reject(ty, "`impl Trait` cannot be sent; use a concrete type"),
        Type::Reference(reference) => {
            check_type(&reference.elem)?;
            reject(ty, "a reference cannot be sent; use an owned type, such as `String` or `Vec`")
        }
        Type::Tuple(tuple) => tuple.elems.iter().try_for_each(check_type),
        _ if is_named(ty, "Option") && type_arguments(ty).any(can_be_null) => {
            reject(ty, "`Some(())` and `Some(None)` would arrive as `None`; use `bool` or an enum")
        }
        _ => type_arguments(ty).try_for_each(check_type),
    }
}

fn check_unique<'a>(names: impl Iterator<Item = (&'a Ident, &'a String)>) -> Result<()> {
    let mut seen = Vec::new();
    for (name, wire_name) in names {
        if seen.contains(&wire_name) {
            return reject(name, &format!("`{wire_name}` is already in use; choose another name"));
        }
        seen.push(wire_name);
    }
    Ok(())
}

/// Removes the attributes `#[interface(..)]`, and returns the options of the last.
fn take_options(attributes: &mut Vec<Attribute>) -> Result<TokenStream> {
    if let Some(serde) = attributes.iter().find(|it| it.path().is_ident("serde")) {
        return reject(serde, "use `Option` for a default, or `#[interface(name = \"..\")]`");
    }
    match attributes.extract_if(.., |it| it.path().is_ident("interface")).last() {
        Some(attribute) => Ok(attribute.meta.require_list()?.tokens.clone()),
        None => Ok(TokenStream::new()),
    }
}

fn wire_name(options: TokenStream, declared: &Ident) -> Result<String> {
    let mut name = declared.unraw().to_string();
    let parser = syn::meta::parser(|option| {
        if !option.path.is_ident("name") {
            return Err(option.error("the only option is `name = \"..\"`, the name on the wire"));
        }
        name = option.value()?.parse::<LitStr>()?.value();
        Ok(())
    });
    parser.parse2(options)?;
    Ok(name)
}

/// Whether CBOR encodes some value of this type as it encodes `None`.
fn can_be_null(ty: &Type) -> bool {
    is_named(ty, "Option") || matches!(ungrouped(ty), Type::Tuple(tuple) if tuple.elems.is_empty())
}

fn is_named(ty: &Type, name: &str) -> bool {
    last_segment(ty).is_some_and(|segment| segment.ident == name)
}

fn type_arguments(ty: &Type) -> impl Iterator<Item = &Type> {
    let arguments = match last_segment(ty).map(|segment| &segment.arguments) {
        Some(PathArguments::AngleBracketed(list)) => Some(&list.args),
        _ => None,
    };
    arguments.into_iter().flatten().filter_map(|argument| match argument {
        GenericArgument::Type(ty) => Some(ty),
        _ => None,
    })
}

fn last_segment(ty: &Type) -> Option<&PathSegment> {
    match ungrouped(ty) {
        Type::Path(ty) => ty.path.segments.last(),
        _ => None,
    }
}

/// A `macro_rules!` macro wraps each type that it passes on in an invisible group.
fn ungrouped(ty: &Type) -> &Type {
    match ty {
        Type::Group(group) => ungrouped(&group.elem),
        _ => ty,
    }
}

pub(crate) fn reject<T>(place: impl ToTokens, message: &str) -> Result<T> {
    Err(Error::new_spanned(place, message))
}
