//! Parses the trait of an interface, and rejects what cannot be called remotely.

use quote::ToTokens;
use syn::ext::IdentExt;
use syn::punctuated::Punctuated;
use syn::{
    Attribute, Error, FnArg, GenericArgument, Ident, ItemTrait, LitStr, Meta, Pat, PatType,
    PathArguments, PathSegment, ReceiverKind, Result, ReturnType, Token, TraitItem, TraitItemFn,
    Type, parse_quote,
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
    /// The parameters, except `self`.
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
    /// The options of its `#[serde(..)]` attributes.
    pub(crate) serde: Vec<Meta>,
}

impl Interface {
    pub(crate) fn parse(wire_name: Option<LitStr>, mut item: ItemTrait) -> Result<Self> {
        if !item.generics.params.is_empty() || item.generics.where_clause.is_some() {
            return reject(&item.ident, "an interface cannot be generic; use concrete types");
        }
        if !item.supertraits.is_empty() {
            return reject(&item.supertraits, "an interface has no supertraits; remove them");
        }
        if item.items.is_empty() {
            return reject(&item.ident, "an interface needs a method; add an `async fn`");
        }
        let wire_name = wire_name.map_or_else(|| item.ident.unraw().to_string(), |it| it.value());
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
        let wire_name = take_wire_name(&mut item.attrs, &item.sig.ident)?;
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
        let wire_name = take_wire_name(&mut input.attrs, &name)?;
        let serde = take_serde_options(&mut input.attrs)?;
        Ok(Self::Argument(Argument { name, wire_name, ty: input.ty.clone(), serde }))
    }
}

impl Argument {
    /// Whether the type is written as `Vec<u8>` (see [`is_binary`]) and has no custom encoding.
    pub(crate) fn is_binary(&self) -> bool {
        is_binary(&self.ty) && !self.has_own_encoding()
    }

    /// Whether the argument needs `#[serde(default)]`. serde decodes a missing `Option` as `None`
    /// only if the field has no custom encoding.
    pub(crate) fn needs_default(&self) -> bool {
        is_named(&self.ty, "Option")
            && (self.is_binary() || self.has_own_encoding())
            && !self.serde.iter().any(|option| option.path().is_ident("default"))
    }

    fn has_own_encoding(&self) -> bool {
        self.serde.iter().any(|option| !option.path().is_ident("default"))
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

    if let Some(serde) = item.attrs.iter().find(|attribute| attribute.path().is_ident("serde")) {
        let hint = "only arguments take `#[serde]`; rename a method with `#[interface(name = \"..\")]`, \
                    and return a struct whose fields have the attribute";
        return reject(serde, hint);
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

/// Removes the attributes `#[interface(..)]`, and returns the name that the last one gives.
fn take_wire_name(attributes: &mut Vec<Attribute>, declared: &Ident) -> Result<String> {
    let mut name = declared.unraw().to_string();
    for attribute in attributes.extract_if(.., |it| it.path().is_ident("interface")) {
        attribute.parse_nested_meta(|option| {
            if !option.path.is_ident("name") {
                return Err(
                    option.error("the only option is `name = \"..\"`, the name on the wire")
                );
            }
            name = option.value()?.parse::<LitStr>()?.value();
            Ok(())
        })?;
    }
    Ok(name)
}

/// Removes the attributes `#[serde(..)]` of an argument, and returns their options.
fn take_serde_options(attributes: &mut Vec<Attribute>) -> Result<Vec<Meta>> {
    const ALLOWED: [&str; 4] = ["with", "serialize_with", "deserialize_with", "default"];
    let mut options = Vec::new();
    for attribute in attributes.extract_if(.., |it| it.path().is_ident("serde")) {
        options.extend(attribute.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated)?);
    }
    match options.iter().find(|it| !ALLOWED.iter().any(|name| it.path().is_ident(name))) {
        Some(other) => reject(
            other,
            "an argument takes serde's `with`, `serialize_with`, `deserialize_with` and `default`; \
             rename it with `#[interface(name = \"..\")]`",
        ),
        None => Ok(options),
    }
}

/// Whether a type is written as `Vec<u8>`, possibly nested in `Option`, `Result` or `Vec`.
fn is_binary(ty: &Type) -> bool {
    let Some(first) = type_arguments(ty).next() else { return false };
    (is_named(ty, "Vec") && is_named(first, "u8"))
        || (["Option", "Result", "Vec"].iter().any(|name| is_named(ty, name)) && is_binary(first))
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

/// Strips the invisible group in which a `macro_rules!` macro wraps each type that it forwards.
fn ungrouped(ty: &Type) -> &Type {
    match ty {
        Type::Group(group) => ungrouped(&group.elem),
        _ => ty,
    }
}

pub(crate) fn reject<T>(place: impl ToTokens, message: &str) -> Result<T> {
    Err(Error::new_spanned(place, message))
}
