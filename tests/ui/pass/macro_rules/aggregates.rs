//! `Aggregate`.

use outbox_seaorm::{TableNames, prelude::*};

crate::entity!(order "orders");
impl sea_orm::ActiveModelBehavior for order::ActiveModel {}

const TABLES: TableNames = TableNames::new().prefix("shop_");

macro_rules! aggregate {
    ($vis:vis $name:ident[$($setting:meta),*] { $($(#[$attribute:meta])* $field:ident: $ty:ty),* }) => {
        #[derive(Aggregate)]
        #[aggregate($($setting),*)]
        $vis struct $name { $($(#[$attribute])* $field: $ty),* }
    };
}
aggregate!(pub Whole[name = "whole", version = version, numbered, tables = TABLES, crate = outbox_seaorm] {
    #[aggregate(root)]
    root: order::ActiveModel,
    #[cfg_attr(test, aggregate(events))]
    events: EventBuffer<order::Model>,
    #[cfg(not(test))]
    #[aggregate(events)]
    others: Missing,
    note: String
});

#[allow(unused_parens)]
mod parentheses {
    use super::{Aggregate, EventBuffer, order};

    aggregate!(Both[name = "both"] {
        #[aggregate(root)]
        root: (order::ActiveModelEx),
        #[aggregate(events)]
        events: (EventBuffer<(order::ModelEx)>)
    });
}

macro_rules! values {
    ($name:expr, $column:expr, $tables:expr, $role:meta, $root:ty, $model:path) => {
        #[derive(Aggregate)]
        #[aggregate(name = $name, version = $column, tables = $tables)]
        struct Values {
            #[aggregate($role)]
            root: $root,
            #[aggregate(events)]
            events: EventBuffer<$model>,
        }
    };
}
// The two modules only differ in name.
use order as purchase;
values!("values", version, self::TABLES, root, order::ActiveModel, purchase::Model);

#[test]
fn aggregates_have_the_settings_that_a_macro_wrote() {
    assert_eq!((Whole::AGGREGATE_TYPE, Whole::NUMBERED, Whole::TABLES), ("whole", true, TABLES));
    assert_eq!((Values::AGGREGATE_TYPE, Values::VERSION_COLUMN), ("values", Some("version")));
    let mut whole = Whole::from(order::Model { id: 1, version: 1 });
    whole.raise(serde_json::from_str::<crate::events::Paid>(r#"{"id":1}"#).unwrap());
    assert_eq!(whole.pending_events(), 1);
}
