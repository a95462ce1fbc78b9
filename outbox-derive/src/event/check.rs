//! Rules that involve several settings, the fields or the type.

use proc_macro2::Ident;
use syn::{Data, DeriveInput, Fields, LitStr, Path, Type};

use super::attr::{Attrs, OrderingPolicy};
use super::fields;
use super::upcast::{self, Upcast};
use crate::internals::ctxt::Ctxt;
use crate::internals::message::one_of;
use crate::internals::names::kebab;

/// The validated input of `#[derive(OutboxEvent)]`.
pub(super) struct Event<'a> {
    pub(super) ident: &'a Ident,
    pub(super) name: LitStr,
    pub(super) version: u16,
    pub(super) ordering: OrderingPolicy,
    /// Whether events of the same key proceed after a dead letter.
    pub(super) proceeds: bool,
    /// The `give_up_after` delivery deadline, in seconds.
    pub(super) give_up_after: Option<u64>,
    pub(super) upcast: Upcast,
    pub(super) aliases: Vec<LitStr>,
    pub(super) is_draft: bool,
    pub(super) accepts_lost_fields: bool,
    /// The types of the fields that are marked as sensitive.
    pub(super) sensitive: Vec<&'a Type>,
    /// The `skip_deserializing` settings of fields that are stored but never read back. Each causes a warning.
    pub(super) unread: Vec<Path>,
    pub(super) krate: Path,
}

pub(super) fn check<'a>(
    cx: &Ctxt,
    input: &'a DeriveInput,
    attrs: Attrs<'_>,
    krate: &Path,
) -> Option<Event<'a>> {
    check_type(cx, input);
    let sensitive = fields::check(cx, input);
    check_required(cx, input, &attrs);
    check_aliases(cx, &attrs);
    let on_dead = attrs.on_dead.into_value();
    let ordering = attrs.ordering.into_value().unwrap_or(OrderingPolicy::Aggregate);
    match (&ordering, &on_dead) {
        (OrderingPolicy::None, Some((_, policy))) => {
            cx.error(policy, "`on_dead` has no effect with `ordering = none`; remove it");
        }
        (OrderingPolicy::Key(field), _) => check_key(cx, &input.data, field),
        _ => {}
    }
    let version = attrs.version.into_value();
    let upcast = upcast::check(cx, attrs.upcast_from.into_value(), attrs.upcast_json.into_value(), version);
    Some(Event {
        ident: &input.ident,
        name: attrs.name.into_value()?,
        version: version?,
        ordering,
        give_up_after: attrs.give_up_after.into_value(),
        proceeds: on_dead.is_some_and(|(proceeds, _)| proceeds),
        upcast,
        aliases: attrs.aliases,
        is_draft: attrs.draft.is_given(),
        accepts_lost_fields: attrs.accept_lost_fields.is_given(),
        sensitive,
        unread: fields::unread(&input.data),
        krate: krate.clone(),
    })
}

fn check_aliases(cx: &Ctxt, attrs: &Attrs<'_>) {
    for (i, alias) in attrs.aliases.iter().enumerate() {
        let name = alias.value();
        if attrs.name.get().is_some_and(|current| current.value() == name) {
            cx.error(alias, format_args!("{name:?} is the current name; `alias` is for a former name"));
        } else if attrs.aliases[..i].iter().any(|other| other.value() == name) {
            cx.error(alias, format_args!("alias {name:?} is given twice; remove one"));
        }
    }
}

fn check_type(cx: &Ctxt, input: &DeriveInput) {
    if let Data::Union(data) = &input.data {
        cx.error(data.union_token, "an event must be a struct or an enum; serde can't serialize a union");
    }
    if !input.generics.params.is_empty() {
        cx.error(
            &input.generics.params,
            "an event can't have generic parameters, because its name stands for one payload schema; derive \
             `OutboxEvent` on a concrete type, for example a newtype",
        );
    }
}

fn check_required(cx: &Ctxt, input: &DeriveInput, attrs: &Attrs<'_>) {
    let span = attrs.outbox.map_or_else(|| input.ident.span(), syn::spanned::Spanned::span);
    if !attrs.name.is_given() {
        let mut settings = format!("name = \"<context>.{}\"", kebab(&input.ident.to_string()));
        if !attrs.version.is_given() {
            settings.push_str(", version = 1");
        }
        if attrs.outbox.is_none() {
            settings = format!("#[outbox({settings})]");
        }
        cx.error_at(
            span,
            format_args!(
                "missing event name: add `{settings}`; the name is stored with every event, so keep it when you rename \
                 the type"
            ),
        );
    } else if !attrs.version.is_given() {
        cx.error_at(
            span,
            "missing version: add `version = 1`, and increase it when the payload changes incompatibly",
        );
    }
}

fn check_key(cx: &Ctxt, data: &Data, key: &Ident) {
    let Data::Struct(data) = data else {
        return cx.error(
            key,
            "`key` needs a struct, because the variants of an enum have different fields; use `ordering = aggregate` \
             or `ordering = none`",
        );
    };
    let Fields::Named(fields) = &data.fields else {
        return cx.error(key, "`key` needs a struct with named fields");
    };
    let names: Vec<&Ident> = fields.named.iter().filter_map(|field| field.ident.as_ref()).collect();
    if names.is_empty() {
        cx.error(key, format_args!("unknown field `{key}`; the event has no fields"));
    } else if !names.contains(&key) {
        cx.error(key, format_args!("unknown field `{key}`; expected {}", one_of(names)));
    }
}
