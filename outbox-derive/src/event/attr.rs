//! The settings of `#[outbox(...)]` on the type.

use std::time::Duration;

use proc_macro2::{Ident, TokenStream};
use quote::ToTokens as _;
use syn::ext::IdentExt as _;
use syn::parse::{ParseStream, Parser as _};
use syn::{DeriveInput, Error, LitInt, LitStr, Path, Result, Type, parenthesized, token};

use super::upcast::{self, Step};
use crate::internals::attribute::AttributeSpec;
use crate::internals::ctxt::Ctxt;
use crate::internals::duration::parse_duration;
use crate::internals::names::EVENT_NAME;
use crate::internals::setting::{Setting, Single, skip_to_comma};
use crate::internals::symbol::{
    ACCEPT_LOST_FIELDS, ALIAS, CRATE, DRAFT, GIVE_UP_AFTER, NAME, ON_DEAD, ORDERING, OUTBOX, UPCAST_FROM,
    UPCAST_JSON, VERSION,
};

const ATTRIBUTE: AttributeSpec = AttributeSpec {
    name: OUTBOX,
    keys: &[
        NAME,
        VERSION,
        ORDERING,
        ON_DEAD,
        GIVE_UP_AFTER,
        UPCAST_FROM,
        UPCAST_JSON,
        ALIAS,
        DRAFT,
        ACCEPT_LOST_FIELDS,
        CRATE,
    ],
};

/// The parsed settings of an event's `#[outbox(…)]` attributes. An invalid or missing setting has no value.
pub(super) struct Attrs<'a> {
    /// The path of the first `#[outbox]` attribute, at which missing settings are reported.
    pub(super) outbox: Option<&'a Path>,
    pub(super) name: Single<LitStr>,
    pub(super) version: Single<u16>,
    pub(super) ordering: Single<OrderingPolicy>,
    /// The `on_dead` setting: whether a dead letter lets later events with its ordering key proceed. The identifier
    /// provides the span for errors.
    pub(super) on_dead: Single<(bool, Ident)>,
    /// The `give_up_after` delivery deadline, in seconds.
    pub(super) give_up_after: Single<u64>,
    pub(super) upcast_from: Single<Type>,
    pub(super) upcast_json: Single<Vec<Step>>,
    pub(super) aliases: Vec<LitStr>,
    pub(super) draft: Single<()>,
    pub(super) accept_lost_fields: Single<()>,
    krate: Single<Path>,
}

pub(super) enum OrderingPolicy {
    Aggregate,
    None,
    /// Events are ordered by the value of the named field.
    Key(Ident),
}

impl<'a> Attrs<'a> {
    pub(super) fn parse(cx: &Ctxt, input: &'a DeriveInput) -> Self {
        let mut attrs = Self {
            outbox: None,
            name: Single::new(),
            version: Single::new(),
            ordering: Single::new(),
            on_dead: Single::new(),
            give_up_after: Single::new(),
            upcast_from: Single::new(),
            upcast_json: Single::new(),
            aliases: Vec::new(),
            draft: Single::new(),
            accept_lost_fields: Single::new(),
            krate: Single::new(),
        };
        attrs.outbox = ATTRIBUTE.read(cx, &input.attrs, |setting| match setting.key {
            NAME => attrs.name.set(cx, setting, setting.name(&EVENT_NAME)),
            VERSION => attrs.version.set(cx, setting, version(setting)),
            ORDERING => attrs.ordering.set(cx, setting, ordering(setting)),
            ON_DEAD => attrs.on_dead.set(cx, setting, on_dead(setting)),
            GIVE_UP_AFTER => attrs.give_up_after.set(cx, setting, give_up_after(setting)),
            UPCAST_FROM => attrs.upcast_from.set(cx, setting, setting.value(&["OrderPlacedV1"])),
            UPCAST_JSON => attrs.upcast_json.set(cx, setting, upcast::parse_steps(cx, setting)),
            ALIAS => match setting.name(&EVENT_NAME) {
                Ok(alias) => attrs.aliases.push(alias),
                Err(error) => {
                    cx.push(error);
                    skip_to_comma(setting.rest());
                }
            },
            DRAFT => attrs.draft.set(cx, setting, setting.flag()),
            ACCEPT_LOST_FIELDS => attrs.accept_lost_fields.set(cx, setting, setting.flag()),
            _ => attrs.krate.set(cx, setting, setting.krate()),
        });
        attrs
    }

    /// The crate that the generated code refers to.
    pub(super) fn krate(&self, default: Path) -> Path {
        self.krate.get().cloned().unwrap_or(default)
    }
}

fn version(setting: &Setting<'_>) -> Result<u16> {
    let version: LitInt = setting.value(&["1"])?;
    upcast::version(&version)
}

fn ordering(setting: &Setting<'_>) -> Result<OrderingPolicy> {
    const EXAMPLES: &[&str] = &["aggregate", "none", "key(field)"];
    let policy: Ident = setting.value(EXAMPLES)?;
    match policy.to_string().as_str() {
        "aggregate" => Ok(OrderingPolicy::Aggregate),
        "none" => Ok(OrderingPolicy::None),
        "key" => key(setting.rest(), &policy),
        _ => Err(setting.invalid_value(policy, EXAMPLES)),
    }
}

fn on_dead(setting: &Setting<'_>) -> Result<(bool, Ident)> {
    const EXAMPLES: &[&str] = &["block", "proceed"];
    let policy: Ident = setting.value(EXAMPLES)?;
    match policy.to_string().as_str() {
        "block" => Ok((false, policy)),
        "proceed" => Ok((true, policy)),
        _ => Err(setting.invalid_value(policy, EXAMPLES)),
    }
}

fn give_up_after(setting: &Setting<'_>) -> Result<u64> {
    const EXAMPLES: &[&str] = &["\"15m\"", "\"2h\""];
    // The limit keeps the deadline within the dates that databases store.
    const MAX_SECONDS: u64 = 65_535 * 86_400;
    let text: LitStr = setting.value(EXAMPLES)?;
    match parse_duration(&text.value(), Duration::from_secs(1)) {
        Some(seconds @ 1..=MAX_SECONDS) => Ok(seconds),
        _ => Err(setting.invalid_value(text, EXAMPLES)),
    }
}

/// Parses the parenthesized field name in the ordering policy `key(field)`.
fn key(input: ParseStream<'_>, policy: &Ident) -> Result<OrderingPolicy> {
    let mut wrong = policy.to_token_stream();
    if input.peek(token::Paren) {
        let content;
        parenthesized!(content in input);
        let field: TokenStream = content.parse()?;
        if let Ok(field) = Ident::parse_any.parse2(field.clone()) {
            return Ok(OrderingPolicy::Key(field));
        }
        if !field.is_empty() {
            wrong = field;
        }
    }
    Err(Error::new_spanned(wrong, "`key` needs the name of one field; write `ordering = key(customer_id)`"))
}
