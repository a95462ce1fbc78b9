//! Rules that involve several settings, the fields or the struct.

use proc_macro2::{Ident, Span, TokenStream};
use syn::spanned::Spanned;
use syn::{Data, DeriveInput, Field, Fields, FieldsNamed, LitStr, Path, Type, Visibility};

use super::attr::{Attrs, Role, role};
use super::types;
use crate::internals::builtin::{all_attributes, allow_deprecated};
use crate::internals::ctxt::Ctxt;
use crate::internals::headers::ColumnHeaders;
use crate::internals::names::kebab;

/// The input of `#[derive(Aggregate)]`, after its fields have been validated.
pub(super) struct Aggregate<'a> {
    pub(super) vis: &'a Visibility,
    pub(super) ident: &'a Ident,
    pub(super) name: LitStr,
    pub(super) tables: Option<Path>,
    pub(super) version: Option<Ident>,
    pub(super) is_numbered: bool,
    pub(super) headers: Option<ColumnHeaders>,
    pub(super) krate: Path,
    pub(super) allow_deprecated: Option<TokenStream>,
    pub(super) parts: Parts<'a>,
}

/// The fields of an aggregate struct, by role: root, event buffer and others.
pub(super) struct Parts<'a> {
    pub(super) root: &'a Ident,
    pub(super) root_ty: &'a Type,
    pub(super) events: &'a Ident,
    pub(super) events_ty: &'a Type,
    /// The `M` of `EventBuffer<M>`: the model type that SeaORM returns after saving the aggregate's root entity.
    pub(super) model: &'a Type,
    pub(super) others: Vec<&'a Field>,
}

/// Validates the input of `#[derive(Aggregate)]`, and reports errors to `cx`. Returns `Some` if the struct's fields are
/// valid, even if there are other errors.
pub(super) fn check<'a>(cx: &Ctxt, input: &'a DeriveInput, attrs: Attrs<'_>) -> Option<Aggregate<'a>> {
    let krate = attrs.krate();
    let fields = named_fields(cx, input);
    if !attrs.name.is_given() {
        let span = attrs.aggregate.map_or_else(|| input.ident.span(), Spanned::span);
        let name = kebab(&input.ident.to_string());
        cx.error_at(
            span,
            format_args!(
                "missing aggregate name: add `#[aggregate(name = \"{name}\")]`; the name is stored with every event, \
                 so keep it when you rename the struct"
            ),
        );
    }
    let parts = fields.and_then(|fields| parts(cx, input, fields));
    let name = attrs.name.into_value().unwrap_or_else(|| LitStr::new("invalid", Span::call_site()));
    Some(Aggregate {
        vis: &input.vis,
        ident: &input.ident,
        name,
        tables: attrs.tables.into_value(),
        version: attrs.version.into_value(),
        is_numbered: attrs.numbered.get().is_some(),
        headers: attrs.headers.into_value(),
        krate,
        allow_deprecated: allow_deprecated(all_attributes(input)),
        parts: parts?,
    })
}

fn named_fields<'a>(cx: &Ctxt, input: &'a DeriveInput) -> Option<&'a FieldsNamed> {
    const EXPECTED: &str =
        "an aggregate must be a struct with named fields, among them a root and an event buffer";
    let is_generic = !input.generics.params.is_empty();
    if is_generic {
        cx.error(
            &input.generics.params,
            "an aggregate can't be generic, because its name stands for one type of root; write a struct for each root",
        );
    }
    match &input.data {
        Data::Struct(data) => match &data.fields {
            Fields::Named(fields) => return (!is_generic).then_some(fields),
            Fields::Unnamed(fields) => cx.error(fields, EXPECTED),
            Fields::Unit => cx.error(&input.ident, EXPECTED),
        },
        Data::Enum(data) => cx.error(data.enum_token, EXPECTED),
        Data::Union(data) => cx.error(data.union_token, EXPECTED),
    }
    None
}

fn parts<'a>(cx: &Ctxt, input: &DeriveInput, fields: &'a FieldsNamed) -> Option<Parts<'a>> {
    let mut root = None;
    let mut events = None;
    let mut others = Vec::new();
    for field in &fields.named {
        let Some((role, written)) = role(cx, field) else {
            others.push(field);
            continue;
        };
        let (slot, what) = match role {
            Role::Root => (&mut root, "root"),
            Role::Events => (&mut events, "event buffer"),
        };
        match slot {
            None => *slot = Some(field),
            Some(first) => {
                let first = name(first);
                cx.error(written, format_args!("`{first}` is already the {what}; an aggregate has only one"));
                others.push(field);
            }
        }
    }
    if root.is_none() {
        cx.error(
            &input.ident,
            "missing root: add `#[aggregate(root)]` to the field that holds the SeaORM `ActiveModel`",
        );
    }
    if events.is_none() {
        cx.error(
            &input.ident,
            "missing event buffer: add `#[aggregate(events)]` to the field of type `EventBuffer<your::Model>`",
        );
    }
    let model = events.and_then(|events| types::model(cx, &events.ty));
    let root = root?;
    let events = events?;
    let model = model?;
    types::check_model(cx, &root.ty, model).then(|| Parts {
        root: name(root),
        root_ty: &root.ty,
        events: name(events),
        events_ty: &events.ty,
        model,
        others,
    })
}

pub(super) fn name(field: &Field) -> &Ident {
    field.ident.as_ref().expect("the fields are named")
}
