//! Validates `#[on_save]` on a function or on an `impl` block, and builds one representation for both.

use proc_macro2::{Ident, Span, TokenStream};
use quote::ToTokens as _;
use syn::spanned::Spanned as _;
use syn::{ExprPath, FnArg, GenericArgument, ItemImpl, LitStr, Path, PathArguments, Signature, parse_quote};

use super::attr::Attrs;
use crate::internals::ctxt::Ctxt;
use crate::internals::function::parse_impl;
use crate::internals::headers::ColumnHeaders;
use crate::internals::span::generated_at;
use crate::internals::types::path_of;

/// The validated input of the `#[on_save]` attribute macro.
pub(super) struct OnSave {
    /// The tokens of the annotated function, or `None` if `#[on_save]` is on an `impl` block.
    pub(super) item: Option<TokenStream>,
    pub(super) function: ExprPath,
    /// The entity's `impl ActiveModelBehavior` block. It is empty if `#[on_save]` annotates a function instead of the
    /// block.
    pub(super) block: ItemImpl,
    /// The path of the entity's `ActiveModel`.
    active: Path,
    /// The alias of the `Entity` type, if `entity = …` names an alias instead of a module.
    pub(super) alias: Option<Path>,
    /// The settings for the generated `OutboxEntity` impl. `None` if the application implements that trait itself.
    pub(super) settings: Option<Settings>,
    /// Whether SeaORM generates an inherent `delete_by_id` for the entity, as it does if the column `id` is marked
    /// `unique`.
    pub(super) has_unique_id: bool,
}

/// The settings of an entity whose `OutboxEntity` the macro implements.
pub(super) struct Settings {
    pub(super) name: LitStr,
    pub(super) tables: Option<Path>,
    pub(super) version: Option<Ident>,
    pub(super) is_numbered: bool,
    pub(super) headers: Option<ColumnHeaders>,
}

impl OnSave {
    /// Returns the path of the type `name` in the entity's module. An inherent impl needs the concrete type's path.
    pub(super) fn path(&self, name: &str) -> Path {
        let mut path = self.active.clone();
        if let Some(last) = path.segments.last_mut() {
            last.ident = Ident::new(name, generated_at(last.ident.span()));
        }
        path
    }

    /// The module of the entity, with `::` at its end.
    pub(super) fn module(&self) -> TokenStream {
        let mut path = self.active.clone();
        path.segments.pop();
        if path.segments.is_empty() { quote::quote!(self::) } else { path.into_token_stream() }
    }
}

const MISPLACED: &str = "put `#[on_save]` on the function that raises the events, or on `impl ActiveModelBehavior for ActiveModel`";

/// The types that SeaORM defines in the module of an entity.
const ENTITY_TYPES: [&str; 5] = ["Entity", "Model", "ModelEx", "ActiveModel", "ActiveModelEx"];

pub(super) fn check(
    cx: &Ctxt,
    attrs: Attrs,
    signature: Option<&Signature>,
    item: &TokenStream,
) -> Option<OnSave> {
    if let Some(signature) = signature {
        return on_function(cx, attrs, signature, item);
    }
    match parse_impl(item) {
        Ok(block) => on_block(cx, attrs, block),
        Err(error) => {
            cx.error_at(error.span(), MISPLACED);
            None
        }
    }
}

fn on_function(cx: &Ctxt, mut attrs: Attrs, signature: &Signature, item: &TokenStream) -> Option<OnSave> {
    if let Some(path) = attrs.function.take() {
        cx.error(&path, format_args!("missing `entity =`; write `entity = {}`", path.to_token_stream()));
        return None;
    }
    if let Some(token) = signature.asyncness {
        cx.error(token, "this function can't be `async`; do slow work in a `#[handler]` of its events");
        return None;
    }
    if !attrs.entity.is_given() {
        let example = "`#[on_save(entity = user, name = \"user\")]`";
        cx.error_at(Span::call_site(), format_args!("name the module of the entity: {example}"));
    }
    let entity = attrs.entity.get()?.clone();
    let last = entity.segments.last()?.ident.to_string();
    let model = model_of(signature);
    let mut active = entity.clone();
    let mut alias = None;
    if ENTITY_TYPES.contains(&&*last) {
        active.segments.pop();
    } else if is_alias(&entity) && !model.is_some_and(|model| is_in_module(model, &last)) {
        // An inherent method needs the path of its type, and an alias of the entity doesn't lead there.
        let Some(model) = model else {
            cx.error(
                &entity,
                format_args!("name the module that defines `{last}`, as in `entity = entities::user`"),
            );
            return None;
        };
        active = model.clone();
        active.segments.pop();
        alias = Some(entity.clone());
    }
    active.segments.push(Ident::new("ActiveModel", generated_at(entity.span())).into());
    let name = &signature.ident;
    Some(OnSave {
        item: Some(item.clone()),
        alias,
        function: parse_quote!(#name),
        block: parse_quote!(impl __o::ActiveModelBehavior for #active {}),
        active,
        has_unique_id: attrs.unique_id.is_given(),
        settings: Some(settings(cx, attrs)),
    })
}

/// Whether a path appears to be an alias of an `Entity`, such as `User` in a generated prelude.
pub(super) fn is_alias(entity: &Path) -> bool {
    let last = entity.segments.last().map_or_default(|last| last.ident.to_string());
    last.starts_with(char::is_uppercase) && !ENTITY_TYPES.contains(&&*last)
}

/// Returns `user::Model` for a function whose first argument is a `Change<'_, user::Model>`.
fn model_of(signature: &Signature) -> Option<&Path> {
    let FnArg::Typed(change) = signature.inputs.first()? else { return None };
    let change = path_of(&change.ty)?;
    let PathArguments::AngleBracketed(list) = &change.segments.last()?.arguments else { return None };
    let GenericArgument::Type(model) = list.args.last()? else { return None };
    let model = path_of(model)?;
    (model.segments.len() > 1 && model.segments.last()?.ident == "Model").then_some(model)
}

fn is_in_module(model: &Path, module: &str) -> bool {
    model.segments.iter().nth_back(1).is_some_and(|parent| parent.ident == module)
}

fn on_block(cx: &Ctxt, mut attrs: Attrs, block: ItemImpl) -> Option<OnSave> {
    let ends_in = |path: &Path, name: &str| path.segments.last().is_some_and(|last| last.ident == name);
    let is_behavior = block.trait_.as_ref().is_some_and(|(path, _)| ends_in(path, "ActiveModelBehavior"));
    let active = match path_of(&block.self_ty) {
        Some(active) if is_behavior && ends_in(active, "ActiveModel") => active.clone(),
        _ => {
            cx.error(&block.self_ty, MISPLACED);
            return None;
        }
    };
    if let Some(entity) = attrs.entity.get() {
        cx.error(entity, "this block names the entity already; remove `entity`");
    }
    let Some(function) = attrs.function.take() else {
        cx.error_at(Span::call_site(), "name the function that raises the events: `#[on_save(user_events)]`");
        return None;
    };
    let has_settings = attrs.name.is_given()
        || attrs.tables.is_given()
        || attrs.version.is_given()
        || attrs.numbered.is_given()
        || attrs.headers.is_given();
    Some(OnSave {
        item: None,
        alias: None,
        function,
        block,
        active,
        has_unique_id: attrs.unique_id.is_given(),
        settings: has_settings.then(|| settings(cx, attrs)),
    })
}

fn settings(cx: &Ctxt, attrs: Attrs) -> Settings {
    if !attrs.name.is_given() {
        cx.error_at(
            Span::call_site(),
            "missing name: add `name = \"…\"`; it is stored with every event, so keep it when you rename the table",
        );
    }
    Settings {
        name: attrs.name.into_value().unwrap_or_else(|| parse_quote!("unnamed")),
        tables: attrs.tables.into_value(),
        version: attrs.version.into_value(),
        is_numbered: attrs.numbered.is_given(),
        headers: attrs.headers.into_value(),
    }
}
