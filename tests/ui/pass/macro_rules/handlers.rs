//! `#[handler]`.

use outbox_seaorm::{Batch, Router, State, prelude::*};

use crate::events::{OrderEvent, Paid, Placed, Shipped};

type Outcome = Result<(), HandlerError>;

macro_rules! types {
    ($vis:vis $function:ident[$($setting:meta),*]($($(#[$attribute:meta])* $argument:ty),*) -> $output:ty) => {
        #[handler($($setting),*)]
        $vis async fn $function($($(#[$attribute])* _: $argument),*) -> $output {
            Ok(())
        }
    };
}
types!(references[id = "types.references"](Placed, &MessageContext, &mut State<u8>) -> Outcome);
types!(pub batch[id = "types.batch", batch = 10](Batch<Placed>, &State<u8>) -> Outcome);
types!(set[id = "types.set", independent](OrderEvent) -> Result<(), HandlerError>);

// Each layer of macros adds delimiters.
macro_rules! nested {
    ($event:ty, $argument:ty) => {
        types!(nested[id = "types.nested"]($event, $argument) -> Outcome);
    };
}
nested!(Placed, &MessageContext);

#[allow(unused_parens)]
mod parentheses {
    use super::{MessageContext, Outcome, Placed, handler};

    types!(both[id = "types.parentheses"]((Placed), (&MessageContext), &(MessageContext)) -> (Outcome));
}

// The router has no state of the type `u16`, so it must not be required.
types!(some[id = "cfg.some"](Placed, #[cfg(not(test))] State<u16>, #[cfg(test)] &mut State<u8>) -> Outcome);
types!(none[id = "cfg.none"](Placed, #[cfg(test)] #[cfg(not(test))] &Missing) -> Outcome);
types!(indirect[id = "cfg.indirect"](
    Placed,
    #[cfg_attr(test, allow(unused), cfg_attr(test, cfg(not(test))))] Missing,
    #[cfg_attr(not(test), cfg(not(test)))] &State<u8>
) -> Outcome);
types!(first[id = "cfg.first"](#[cfg(test)] Paid, #[cfg(not(test))] Missing, &MessageContext) -> Outcome);
types!(second[id = "cfg.second"](#[cfg(not(test))] Missing, #[cfg(test)] Shipped) -> Outcome);

macro_rules! predicates {
    ($on:meta, $off:meta) => {
        #[handler(id = "cfg.predicates")]
        async fn predicates(
            #[cfg($on)] _: Placed,
            #[cfg($off)] _: Missing,
            #[cfg_attr($on, cfg($off))] _: Missing,
            #[cfg_attr(true, cfg(false))] _: Missing,
        ) -> Outcome {
            Ok(())
        }
    };
}
predicates!(test, not(test));

macro_rules! values {
    ($id:expr, $timeout:expr, $calls:expr, $rate:literal, $krate:ty, $event:pat, $body:block) => {
        #[handler(id = $id, timeout = $timeout, max_running = $calls, rate = $rate, crate = $krate)]
        async fn values($event: Placed, _: &MessageContext) -> Outcome $body
    };
}
values!("values.all", "5s", 4, "10/s", ::outbox_core, event, {
    event.ordering_key().map(drop).ok_or_else(|| HandlerError::terminal("no key"))
});

macro_rules! whole_item {
    ($attribute:meta, $item:item) => {
        #[$attribute]
        $item
    };
}
whole_item!(
    handler(id = "items.whole"),
    async fn whole(_: Placed, _: &MessageContext) -> Outcome {
        Ok(())
    }
);

#[test]
fn handlers_get_the_events_and_arguments_that_are_compiled_in() {
    let router = Router::builder().state(1_u8).discover().build().unwrap();
    let mut found: Vec<_> = router.handlers().map(|(event, id)| format!("{id} {event}")).collect();
    found.retain(|handler| !handler.starts_with("deprecated."));
    found.sort();
    let expected = [
        "cfg.first orders.paid",
        "cfg.indirect orders.placed",
        "cfg.none orders.placed",
        "cfg.predicates orders.placed",
        "cfg.second orders.shipped",
        "cfg.some orders.placed",
        "items.whole orders.placed",
        "types.batch orders.placed",
        "types.nested orders.placed",
        "types.parentheses orders.placed",
        "types.references orders.placed",
        "types.set orders.paid",
        "types.set orders.shipped",
        "values.all orders.placed",
    ];
    assert_eq!(found, expected);

    let error = Router::builder().discover().build().unwrap_err().to_string();
    assert!(error.contains("cfg.some") && error.contains("cfg.indirect"), "{error}");
}
