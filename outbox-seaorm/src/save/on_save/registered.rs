//! The `#[on_save]` entities and the aggregates of the process, and the risks of their names and tables.

use super::change::{Change, OnSaveEntity, events_of};
use crate::{
    save::{
        Aggregate, SaveError,
        entity::{SavedTable, used_entities},
    },
    sql::{
        cascades::{self, Cascade},
        entity_table::{EntityTable, UNLOGGED, storing_tables, unsafe_tables},
        names::TableNames,
    },
};
use outbox_core::{__private::inventory, Envelope, SetupRisk};
use sea_orm::{ConnectionTrait, DbErr, ModelTrait};
use std::{
    any::{Any, TypeId},
    collections::{BTreeMap, BTreeSet},
};

const CASCADES_FIX: &str = "before you delete a parent, write its children with `delete_with_events` or `update_with_events`. \
    `cascade_delete` does that only for the relations that the parent's model declares, and clears a nullable key instead of \
    deleting its row. After that, or if you need no such events, accept this risk";

/// The type-erased registration of an `#[on_save]` entity, for lookup by code that has only an `EntityTrait`
/// bound.
#[derive(Debug)]
pub struct Registered {
    pub(super) entity: fn() -> TypeId,
    pub(super) name: &'static str,
    pub(super) table: fn() -> EntityTable,
    pub(super) tables: TableNames,
    /// Builds the events for deleted rows. The argument is a `Vec` of the entity's models.
    pub(super) deleted: fn(&dyn Any) -> Result<Vec<Envelope>, SaveError>,
    #[cfg(feature = "testing")]
    pub(super) version_column: fn() -> Option<&'static str>,
    #[cfg(feature = "testing")]
    pub(super) rows: super::journal::Rows,
}

inventory::collect!(Registered);

impl Registered {
    /// Creates the registration of the entity `E`.
    pub const fn of<E: OnSaveEntity>() -> Self {
        let deleted = |models: &dyn Any| {
            let models = models.downcast_ref::<Vec<E::Model>>().map_or(&[][..], Vec::as_slice);
            events_of::<E>(&models.iter().map(Change::Deleted).collect::<Vec<_>>())
        };
        Self {
            entity: TypeId::of::<E>,
            name: E::NAME,
            table: EntityTable::of::<E>,
            tables: E::TABLES,
            deleted,
            #[cfg(feature = "testing")]
            version_column: || {
                Some(sea_orm::IdenStatic::as_str(&E::VERSION_COLUMN?.parse::<E::Column>().ok()?))
            },
            #[cfg(feature = "testing")]
            rows: super::journal::Rows::of::<E>(),
        }
    }
}

/// The registration of a struct with `#[derive(Aggregate)]`.
#[derive(Debug)]
pub struct RegisteredAggregate(fn() -> SavedTable);

inventory::collect!(RegisteredAggregate);

impl RegisteredAggregate {
    /// Creates the registration of the aggregate `A`.
    pub const fn of<A: Aggregate>() -> Self {
        Self(|| SavedTable {
            table: EntityTable::of::<<A::Model as ModelTrait>::Entity>(),
            name: A::AGGREGATE_TYPE,
            outbox: A::TABLES,
        })
    }
}

fn saved_tables() -> impl Iterator<Item = SavedTable> {
    let of_entity = |entity: &Registered| SavedTable {
        table: (entity.table)(),
        name: entity.name,
        outbox: entity.tables,
    };
    let aggregates = inventory::iter::<RegisteredAggregate>().map(|aggregate| (aggregate.0)());
    inventory::iter::<Registered>().map(of_entity).chain(aggregates).chain(used_entities())
}

/// Returns a risk for each name that the entities or aggregates of different tables have in this outbox.
pub(crate) async fn duplicate_names(
    db: &impl ConnectionTrait,
    outbox: TableNames,
) -> Result<Vec<SetupRisk>, DbErr> {
    let saved: Vec<_> = saved_tables().filter(|saved| saved.outbox == outbox).collect();
    let mut by_name = BTreeMap::<_, BTreeSet<_>>::new();
    for SavedTable { table, name, .. } in &saved {
        // Two entities of one table can differ in whether they name its schema.
        let is_ambiguous = saved
            .iter()
            .any(|other| other.name == *name && other.table.name == table.name && other.table != *table);
        let table = if is_ambiguous { &table.with_schema(db).await? } else { table };
        by_name.entry(*name).or_default().insert(table.to_string());
    }
    let risk = |(name, tables): (&str, BTreeSet<String>)| {
        let text = format!(
            "the tables {} have the same `name` {name:?} for their events, so their rows with equal keys block \
             each other, and `erase` deletes the events of both",
            Vec::from_iter(tables).join(", ")
        );
        let fix = "give each table its own name, but let its events finish before that deploy, because the name is part of their \
                   ordering key. Old events keep the old name, so use both names for `erase`";
        SetupRisk::new("duplicate-name", name, text, fix)
    };
    Ok(by_name.into_iter().filter(|(_, tables)| tables.len() > 1).map(risk).collect())
}

/// Finds the tables whose rows can change without their events: through a foreign key, or outside the save's transaction.
///
/// The foreign keys come from the database, because entities often declare only some.
pub(crate) async fn table_risks(db: &impl ConnectionTrait) -> Result<Vec<SetupRisk>, DbErr> {
    let storing = storing_tables(db, saved_tables().map(|saved| saved.table).collect()).await?;
    let on_save: BTreeSet<_> = inventory::iter::<Registered>().map(|entity| (entity.table)()).collect();
    let mut checked: BTreeSet<_> = storing.keys().cloned().collect();
    let mut risks = BTreeSet::new();
    for (table, kind, fix) in unsafe_tables(db, &checked).await? {
        let problem = format!("table {table} is {kind}, so a change can be stored without its event");
        // An application makes a table unlogged if it can do without the rows.
        for entity in storing[table].iter().filter(|_| kind != UNLOGGED) {
            risks.insert(SetupRisk::new("table-unsafe", &entity.to_string(), &problem, &fix));
        }
    }
    checked.retain(|table| !storing[table].is_disjoint(&on_save));
    for (table, Cascade { columns, description }) in cascades::read(db, &checked).await? {
        for entity in storing[table].intersection(&on_save) {
            let subject = format!("{entity}/{}", columns.replace(", ", "-"));
            let problem = format!(
                "a foreign key of {table} changes rows of the `#[on_save]` entity {entity} without an event: {description}"
            );
            risks.insert(SetupRisk::new("cascades", subject.trim_end_matches('/'), problem, CASCADES_FIX));
        }
    }
    Ok(Vec::from_iter(risks))
}
