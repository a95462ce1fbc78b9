//! The settings of `#[on_save(...)]`.

use proc_macro2::{Ident, TokenStream};
use syn::parse::{ParseStream, Parser as _};
use syn::{ExprPath, LitStr, Path, Token, parse_quote};

use crate::internals::attribute::AttributeSpec;
use crate::internals::ctxt::Ctxt;
use crate::internals::headers::ColumnHeaders;
use crate::internals::names::AGGREGATE_NAME;
use crate::internals::setting::Single;
use crate::internals::symbol::{CRATE, ENTITY, HEADERS, NAME, NUMBERED, ON_SAVE, TABLES, UNIQUE_ID, VERSION};

const ATTRIBUTE: AttributeSpec = AttributeSpec {
    name: ON_SAVE,
    keys: &[NAME, ENTITY, VERSION, TABLES, NUMBERED, HEADERS, UNIQUE_ID, CRATE],
};

/// The parsed settings of an `#[on_save(…)]` attribute. An invalid or missing setting has no value.
pub(super) struct Attrs {
    /// The path of the function that raises the events, given as the first argument.
    pub(super) function: Option<ExprPath>,
    pub(super) entity: Single<Path>,
    pub(super) name: Single<LitStr>,
    pub(super) tables: Single<Path>,
    pub(super) version: Single<Ident>,
    pub(super) numbered: Single<()>,
    pub(super) headers: Single<ColumnHeaders>,
    pub(super) unique_id: Single<()>,
    krate: Single<Path>,
}

impl Attrs {
    pub(super) fn parse(cx: &Ctxt, arguments: TokenStream, is_on_function: bool) -> Self {
        // On a block, the first argument names a function, which may have the name of a flag.
        let is_flag = |path: &Path| is_on_function && (*path == NUMBERED || *path == UNIQUE_ID);
        let (function, settings) = match split_function.parse2(arguments.clone()) {
            Ok((function, settings)) if !is_flag(&function.path) => (Some(function), settings),
            _ => (None, arguments),
        };
        let mut attrs = Self {
            function,
            entity: Single::new(),
            name: Single::new(),
            tables: Single::new(),
            version: Single::new(),
            numbered: Single::new(),
            headers: Single::new(),
            unique_id: Single::new(),
            krate: Single::new(),
        };
        ATTRIBUTE.read_list(cx, settings, |setting| match setting.key {
            NAME => attrs.name.set(cx, setting, setting.name(&AGGREGATE_NAME)),
            ENTITY => attrs.entity.set(cx, setting, setting.value(&["path::to::module"])),
            TABLES => attrs.tables.set(cx, setting, setting.value(&["path::to::TABLE_NAMES"])),
            HEADERS => attrs.headers.set(cx, setting, ColumnHeaders::parse(setting)),
            VERSION => attrs.version.set(cx, setting, setting.value(&["column"])),
            UNIQUE_ID => attrs.unique_id.set(cx, setting, setting.flag()),
            CRATE => attrs.krate.set(cx, setting, setting.krate()),
            _ => attrs.numbered.set(cx, setting, setting.flag()),
        });
        attrs
    }

    /// The crate that the generated code refers to.
    pub(super) fn krate(&self) -> Path {
        self.krate.get().cloned().unwrap_or_else(|| parse_quote!(::outbox_seaorm))
    }
}

fn split_function(input: ParseStream<'_>) -> syn::Result<(ExprPath, TokenStream)> {
    let function = input.parse()?;
    if !input.is_empty() {
        input.parse::<Token![,]>()?;
    }
    Ok((function, input.parse()?))
}
