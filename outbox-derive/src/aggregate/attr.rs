//! The settings of `#[aggregate(...)]` on the struct and on its fields.

use proc_macro2::{Ident, TokenStream};
use syn::{DeriveInput, Field, LitStr, Path, parse_quote};

use crate::internals::attribute::AttributeSpec;
use crate::internals::ctxt::Ctxt;
use crate::internals::headers::ColumnHeaders;
use crate::internals::names::AGGREGATE_NAME;
use crate::internals::setting::Single;
use crate::internals::symbol::{AGGREGATE, CRATE, EVENTS, HEADERS, NAME, NUMBERED, ROOT, TABLES, VERSION};

const ATTRIBUTE: AttributeSpec =
    AttributeSpec { name: AGGREGATE, keys: &[NAME, TABLES, VERSION, NUMBERED, HEADERS, CRATE] };

const FIELD_ATTRIBUTE: AttributeSpec = AttributeSpec { name: AGGREGATE, keys: &[ROOT, EVENTS] };

/// The parsed settings of a struct's `#[aggregate(…)]` attributes. An invalid or missing setting has no value.
pub(super) struct Attrs<'a> {
    /// The path of the first `#[aggregate]` attribute, at which missing settings are reported.
    pub(super) aggregate: Option<&'a Path>,
    pub(super) name: Single<LitStr>,
    pub(super) tables: Single<Path>,
    /// The version column of the aggregate's root entity. Each save increments the column.
    pub(super) version: Single<Ident>,
    pub(super) numbered: Single<()>,
    pub(super) headers: Single<ColumnHeaders>,
    krate: Single<Path>,
}

impl<'a> Attrs<'a> {
    pub(super) fn parse(cx: &Ctxt, input: &'a DeriveInput) -> Self {
        let mut attrs = Self {
            aggregate: None,
            name: Single::new(),
            tables: Single::new(),
            version: Single::new(),
            numbered: Single::new(),
            headers: Single::new(),
            krate: Single::new(),
        };
        attrs.aggregate = ATTRIBUTE.read(cx, &input.attrs, |setting| match setting.key {
            NAME => attrs.name.set(cx, setting, setting.name(&AGGREGATE_NAME)),
            TABLES => attrs.tables.set(cx, setting, setting.value(&["path::to::TABLE_NAMES"])),
            HEADERS => attrs.headers.set(cx, setting, ColumnHeaders::parse(setting)),
            VERSION => attrs.version.set(cx, setting, setting.value(&["column"])),
            NUMBERED => attrs.numbered.set(cx, setting, setting.flag()),
            _ => attrs.krate.set(cx, setting, setting.krate()),
        });
        attrs
    }

    /// The crate that the generated code refers to.
    pub(super) fn krate(&self) -> Path {
        self.krate.get().cloned().unwrap_or_else(|| parse_quote!(::outbox_seaorm))
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    Root,
    Events,
}

/// Parses a field's `#[aggregate(root)]` or `#[aggregate(events)]` attribute. Returns which of the two roles the field
/// has, and the keyword's tokens for error spans.
pub(super) fn role(cx: &Ctxt, field: &Field) -> Option<(Role, TokenStream)> {
    let mut role = None;
    FIELD_ATTRIBUTE.read(cx, &field.attrs, |setting| {
        let this = if setting.key == ROOT { Role::Root } else { Role::Events };
        match &role {
            None => role = Some((this, setting.written.clone())),
            Some((first, _)) if *first == this => {
                cx.push(setting.error(format_args!("`{}` is given twice; remove one", setting.key)));
            }
            Some(_) => cx.push(setting.error("a field can't be both the root and the event buffer")),
        }
    });
    if let Some(empty) = FIELD_ATTRIBUTE.find_empty(&field.attrs) {
        cx.error(empty, "missing setting; write `#[aggregate(root)]` or `#[aggregate(events)]`");
    }
    role
}
