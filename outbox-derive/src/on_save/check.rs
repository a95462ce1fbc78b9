//! Brings both places of the attribute into one form.

use proc_macro2::{Ident, Span, TokenStream};
use quote::ToTokens as _;
use syn::spanned::Spanned as _;
use syn::{ExprPath, ItemFn, ItemImpl, LitStr, Path, Type, parse_quote, parse2};

use super::attr::Attrs;
use crate::internals::ctxt::Ctxt;
use crate::internals::span::generated_at;

/// A valid use of the attribute.
pub(super) struct OnSave {
    /// The function itself, if the attribute is on it.
    pub(super) item: Option<TokenStream>,
    pub(super) function: ExprPath,
    /// The `impl ActiveModelBehavior`, which is empty if the attribute is on the function.
    pub(super) block: ItemImpl,
    /// The path of the entity's `ActiveModel`.
    active: Path,
    /// `None` if the application implements `OutboxEntity` itself.
    pub(super) settings: Option<Settings>,
}

/// The settings of an entity whose `OutboxEntity` the macro implements.
pub(super) struct Settings {
    pub(super) name: LitStr,
    pub(super) tables: Option<Path>,
    pub(super) version: Option<Ident>,
    pub(super) is_numbered: bool,
    /// Whether SeaORM has an inherent `delete_by_id`, as it does for a column `id` with `unique`.
    pub(super) has_unique_id: bool,
}

impl OnSave {
    /// A type beside the `ActiveModel`. An inherent method needs its name.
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

pub(super) fn check(cx: &Ctxt, attrs: Attrs, item: &TokenStream) -> Option<OnSave> {
    if let Ok(function) = parse2(item.clone()) {
        return on_function(cx, attrs, &function);
    }
    match parse2(item.clone()) {
        Ok(block) => on_block(cx, attrs, block),
        Err(error) => {
            cx.error_at(error.span(), MISPLACED);
            None
        }
    }
}

fn on_function(cx: &Ctxt, mut attrs: Attrs, function: &ItemFn) -> Option<OnSave> {
    if let Some(path) = attrs.function.take() {
        cx.error(&path, format_args!("missing `entity =`; write `entity = {}`", path.to_token_stream()));
        return None;
    }
    if let Some(token) = function.sig.asyncness {
        cx.error(token, "this function can't be `async`; do slow work in a `#[handler]` of its events");
        return None;
    }
    if !attrs.entity.is_given() {
        let example = "`#[on_save(entity = user, name = \"user\")]`";
        cx.error_at(Span::call_site(), format_args!("name the module of the entity: {example}"));
    }
    let mut module = attrs.entity.get()?.clone();
    if module.segments.last()?.ident == "Entity" {
        module.segments.pop();
    } else {
        module.segments.push_punct(parse_quote!(::));
    }
    let mut active = module;
    active.segments.push(Ident::new("ActiveModel", generated_at(attrs.entity.get()?.span())).into());
    let name = &function.sig.ident;
    Some(OnSave {
        item: Some(function.to_token_stream()),
        function: parse_quote!(#name),
        block: parse_quote!(impl __o::ActiveModelBehavior for #active {}),
        active,
        settings: Some(settings(cx, attrs)),
    })
}

fn on_block(cx: &Ctxt, mut attrs: Attrs, block: ItemImpl) -> Option<OnSave> {
    let ends_in = |path: &Path, name: &str| path.segments.last().is_some_and(|last| last.ident == name);
    let is_behavior = block.trait_.as_ref().is_some_and(|(path, _)| ends_in(path, "ActiveModelBehavior"));
    let active = match &*block.self_ty {
        Type::Path(active) if is_behavior && ends_in(&active.path, "ActiveModel") => active.path.clone(),
        other => {
            cx.error(other, MISPLACED);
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
        || attrs.numbered.is_given();
    Some(OnSave { item: None, function, block, active, settings: has_settings.then(|| settings(cx, attrs)) })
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
        has_unique_id: attrs.unique_id.is_given(),
    }
}
