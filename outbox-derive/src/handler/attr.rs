//! The settings of `#[handler(...)]`.

use proc_macro2::TokenStream;
use syn::{LitStr, Path};

use super::limits::{self, Rate};
use crate::internals::attribute::AttributeSpec;
use crate::internals::ctxt::Ctxt;
use crate::internals::names::HANDLER_ID;
use crate::internals::setting::Single;
use crate::internals::symbol::{BATCH, CRATE, HANDLER, ID, INDEPENDENT, MAX_RUNNING, RATE, TIMEOUT};

const ATTRIBUTE: AttributeSpec =
    AttributeSpec { name: HANDLER, keys: &[ID, INDEPENDENT, TIMEOUT, MAX_RUNNING, RATE, BATCH, CRATE] };

/// The parsed settings of a `#[handler(…)]` attribute. An invalid or missing setting has no value.
pub(super) struct Attrs {
    pub(super) id: Single<LitStr>,
    pub(super) independent: Single<()>,
    /// In milliseconds.
    pub(super) timeout: Single<u64>,
    pub(super) max_running: Single<usize>,
    pub(super) rate: Single<Rate>,
    pub(super) batch: Single<usize>,
    krate: Single<Path>,
}

impl Attrs {
    pub(super) fn parse(cx: &Ctxt, arguments: TokenStream) -> Self {
        let mut attrs = Self {
            id: Single::new(),
            independent: Single::new(),
            timeout: Single::new(),
            max_running: Single::new(),
            rate: Single::new(),
            batch: Single::new(),
            krate: Single::new(),
        };
        ATTRIBUTE.read_list_with_advice(cx, arguments, advice, |setting| match setting.key {
            ID => attrs.id.set(cx, setting, setting.name(&HANDLER_ID)),
            INDEPENDENT => attrs.independent.set(cx, setting, setting.flag()),
            TIMEOUT => attrs.timeout.set(cx, setting, limits::timeout(setting)),
            MAX_RUNNING => attrs.max_running.set(cx, setting, limits::max_running(setting)),
            RATE => attrs.rate.set(cx, setting, limits::rate(setting)),
            BATCH => attrs.batch.set(cx, setting, limits::batch(setting)),
            _ => attrs.krate.set(cx, setting, setting.krate()),
        });
        attrs
    }

    /// The crate that the generated code refers to.
    pub(super) fn krate(&self, default: Path) -> Path {
        self.krate.get().cloned().unwrap_or(default)
    }
}

/// Returns the remedy for a setting that has another name, or belongs elsewhere.
fn advice(key: &str) -> Option<String> {
    Some(match key {
        "concurrency" | "max_concurrency" => "write `max_running = 4`".to_owned(),
        "batch_size" => "write `batch = 100`".to_owned(),
        "rate_limit" => "write `rate = \"10/s\"`".to_owned(),
        "queue" => "for a queue of its own, write `independent`".to_owned(),
        "retry" | "retries" | "max_attempts" | "max_retries" | "backoff" => {
            "retries are set for an event, on the router: `.retry::<Event>(RetryPolicy { … })`".to_owned()
        }
        "circuit_by" | "formerly" | "without_slot" => {
            format!("call the router's method `{key}` with the handler's id")
        }
        _ => return None,
    })
}
