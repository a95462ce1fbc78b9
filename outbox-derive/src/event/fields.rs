//! Attributes of fields and variants.

use syn::{Attribute, Data, DeriveInput, Fields, GenericArgument, Path, PathArguments, Type};

use crate::internals::attribute::AttributeSpec;
use crate::internals::ctxt::Ctxt;
use crate::internals::setting::{Single, skip_to_comma};
use crate::internals::symbol::{
    DESERIALIZE_WITH, OUTBOX, SCHEMA_WITH, SCHEMARS, SENSITIVE, SERDE, SERIALIZE_WITH, SKIP_DESERIALIZING,
    SKIP_SERIALIZING, Symbol, WITH,
};
use crate::internals::types::path_of;

const ATTRIBUTE: AttributeSpec = AttributeSpec { name: OUTBOX, keys: &[SENSITIVE] };

/// The settings of serde with which a field, a variant or a type isn't read by its derived code.
const NOT_DERIVED: [Symbol; 6] =
    [WITH, DESERIALIZE_WITH, SKIP_DESERIALIZING, Symbol("skip"), Symbol("from"), Symbol("try_from")];

const NESTED_OPTION: &str = "`Some(None)` is stored as `null`, so handlers would get `None`; add `#[serde(default, \
    skip_serializing_if = \"Option::is_none\", with = \"serde_with::rust::double_option\")]` and `#[schemars(with = \
    \"Option<...>\")]`, or use an enum";

/// Checks every field and variant, and returns the types of the sensitive fields.
pub(super) fn check<'a>(cx: &Ctxt, input: &'a DeriveInput) -> Vec<&'a Type> {
    let mut sensitive = Vec::new();
    let mut check_fields = |fields: &'a Fields, variant: &[Attribute]| {
        for field in fields {
            sensitive.extend(is_sensitive(cx, &field.attrs).then_some(&field.ty));
            check_serde_functions(cx, &field.attrs);
            let is_derived = |attributes| find_setting(attributes, SERDE, &NOT_DERIVED).is_none();
            if option_content(&field.ty).and_then(option_content).is_some()
                && [&input.attrs[..], variant, &field.attrs[..]].into_iter().all(is_derived)
            {
                cx.error(&field.ty, NESTED_OPTION);
            }
        }
    };
    match &input.data {
        Data::Struct(data) => check_fields(&data.fields, &[]),
        Data::Enum(data) => {
            for variant in &data.variants {
                for attribute in variant.attrs.iter().filter(|attribute| *attribute.path() == OUTBOX) {
                    let message =
                        "`#[outbox(...)]` isn't allowed on a variant; put it on the event or on a field";
                    cx.error(attribute.path(), message);
                }
                check_serde_functions(cx, &variant.attrs);
                check_fields(&variant.fields, &variant.attrs);
            }
        }
        Data::Union(_) => {}
    }
    sensitive
}

/// Returns the `T` of an `Option<T>`, also behind a pointer, which JSON doesn't show.
fn option_content(ty: &Type) -> Option<&Type> {
    let last = path_of(ty)?.segments.last()?;
    let PathArguments::AngleBracketed(arguments) = &last.arguments else { return None };
    match (last.ident.to_string().as_str(), arguments.args.first()?) {
        ("Option", GenericArgument::Type(content)) => Some(content),
        ("Box" | "Arc", GenericArgument::Type(content)) => option_content(content),
        _ => None,
    }
}

/// Finds fields that are serialized but not deserialized, and returns their `skip_deserializing` settings. Handlers get
/// only the default value of such a field.
pub(super) fn unread(data: &Data) -> Vec<Path> {
    let fields: Vec<_> = match data {
        Data::Struct(data) => data.fields.iter().collect(),
        Data::Enum(data) => data.variants.iter().flat_map(|variant| &variant.fields).collect(),
        Data::Union(_) => Vec::new(),
    };
    let is_intended = |attributes: &[Attribute]| {
        find_setting(attributes, SERDE, &[SKIP_SERIALIZING]).is_some()
            || find_setting(attributes, Symbol("allow"), &[Symbol("deprecated")]).is_some()
    };
    let stored = fields.into_iter().filter(|field| !is_intended(&field.attrs));
    stored.filter_map(|field| find_setting(&field.attrs, SERDE, &[SKIP_DESERIALIZING])).collect()
}

fn is_sensitive(cx: &Ctxt, attributes: &[Attribute]) -> bool {
    let mut sensitive = Single::new();
    ATTRIBUTE.read(cx, attributes, |setting| sensitive.set(cx, setting, setting.flag()));
    if let Some(empty) = ATTRIBUTE.find_empty(attributes)
        && !sensitive.is_given()
    {
        cx.error(empty.path(), "missing setting; write `#[outbox(sensitive)]`");
    }
    sensitive.is_given()
}

/// Requires a schema for fields that a function serializes or deserializes.
///
/// schemars reads serde's attributes, but it can't know what a function does: it would describe the field's type.
fn check_serde_functions(cx: &Ctxt, attributes: &[Attribute]) {
    if find_setting(attributes, SCHEMARS, &[WITH, SCHEMA_WITH]).is_none()
        && let Some(path) = find_setting(attributes, SERDE, &[SERIALIZE_WITH, DESERIALIZE_WITH, WITH])
    {
        cx.error(
            path,
            "the schema can't describe what this function does; add `#[schemars(with = \"...\")]` with a type that \
             serializes the same way, or `#[schemars(schema_with = \"...\")]`",
        );
    }
}

/// Finds the first of `keys` in another macro's attribute, such as `#[serde(…)]`. Syntax errors are left to that macro.
fn find_setting(attributes: &[Attribute], attribute: Symbol, keys: &[Symbol]) -> Option<Path> {
    let mut found = None;
    for attribute in attributes.iter().filter(|candidate| *candidate.path() == attribute) {
        let _ = attribute.parse_nested_meta(|meta| {
            if keys.iter().any(|key| meta.path == *key) {
                found.get_or_insert(meta.path);
            }
            skip_to_comma(meta.input);
            Ok(())
        });
    }
    found
}
