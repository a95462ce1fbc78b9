//! Creates the tables of a release without its program, so that tests of its data need neither git nor a build.
//!
//! Released migrations never change, so the current crates have the scripts from format 2 on. Those of format 1 are in
//! `tests/upgrades/releases/bcb0571/tables`.

use super::{
    service::{FORMAT_1, FORMAT_2, ROOT, Site, last_release},
    tables::assert_same,
};
use outbox_seaorm::migration::{exclusively, migrations_of};
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_empty_database,
};
use sea_orm::{ConnectionTrait, DbErr, DynIden, sea_query::IntoIden};
use sea_orm_migration::{MigrationTrait, migrator::MigratorTraitSelf};
use std::{fs, ops::RangeInclusive};

for_each_empty_database! {
    #[ignore = "needs the relay of a release"]
    the_program_of_a_release_creates_the_same_tables,
}

/// Where applied migrations are recorded.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Record {
    /// In `outbox_migrations`, by the function `migrate`.
    Migrate,
    /// In `seaql_migrations`, by the application's `Migrator`.
    Migrator,
}

struct ReleasedMigrator<'a> {
    site: Site<'a>,
    formats: RangeInclusive<u32>,
    record: Record,
}

impl MigratorTraitSelf for ReleasedMigrator<'_> {
    fn migrations(&self) -> Vec<Box<dyn MigrationTrait>> {
        migrations_of(self.formats.clone(), self.site.tables())
    }

    fn migration_table_name(&self) -> DynIden {
        self.site.record_table(self.record).into_iden()
    }
}

impl Site<'_> {
    /// Creates the tables as `migrate` of this release does.
    pub(super) async fn create(self, release: &str) {
        self.migrate_like(release, Record::Migrate).await.unwrap();
    }

    /// Applies and records the migrations of this release.
    pub(super) async fn migrate_like(self, release: &str, record: Record) -> Result<(), DbErr> {
        let last = fs::read_to_string(format!("{ROOT}/tests/upgrades/releases/{release}/format")).unwrap();
        let lists_format_1 = release == FORMAT_1 || (record == Record::Migrator && release != FORMAT_2);
        let formats = if lists_format_1 { 1 } else { 2 }..=last.trim().parse().unwrap();
        if release == FORMAT_1 {
            self.execute(&self.script_of_format_1()).await;
        }
        let records_in_schema = record == Record::Migrate
            && self.database.backend == Backend::Postgres
            && !self.schema.is_empty();
        exclusively(&self.database.db, async |tx| {
            if records_in_schema {
                tx.execute_unprepared(&format!("SET LOCAL search_path TO {}", self.quoted(self.schema)))
                    .await?;
            }
            ReleasedMigrator { site: self, formats: formats.clone(), record }.up(tx, None).await
        })
        .await
    }

    fn script_of_format_1(self) -> String {
        let script = fs::read_to_string(self.data_file(FORMAT_1, "tables")).unwrap();
        let mut parts = script.split('{');
        let start = parts.next().unwrap().to_owned();
        parts.fold(start, |script, part| {
            let (placeholder, rest) = part.split_once('}').unwrap();
            let filled = match placeholder.split_once(':') {
                Some(("qualified", name)) => self.table(name),
                Some(("name", name)) => self.quoted(&format!("{}{name}", self.prefix)),
                _ => format!("{{{placeholder}}}"),
            };
            script + &filled + rest
        })
    }

    fn record_table(self, record: Record) -> String {
        match record {
            Record::Migrate => format!("{}outbox_migrations", self.prefix),
            Record::Migrator => "seaql_migrations".to_owned(),
        }
    }

    /// The shape of the tables and the recorded migrations, without the prefix. Drops the record.
    async fn shape_and_record(self, record: Record) -> Vec<String> {
        let table = self.record_table(record);
        let names = self.texts(&format!("SELECT version FROM {table} ORDER BY version")).await;
        self.execute(&format!("DROP TABLE {table}")).await;
        self.shape().await.into_iter().chain(names.iter().map(|name| name.replace(self.prefix, ""))).collect()
    }
}

async fn the_program_of_a_release_creates_the_same_tables(database: &TestDatabase) {
    let release = last_release();
    for (record, command, tag) in [(Record::Migrate, "migrate", 'a'), (Record::Migrator, "migrator", 'b')] {
        let real = Site::new(database, &format!("real{tag}{release}_")).await;
        real.run(release, command).await.success();
        let expected = real.shape_and_record(record).await;
        let like = Site::new(database, &format!("like{tag}{release}_")).await;
        like.migrate_like(release, record).await.unwrap();
        assert_same(&like.shape_and_record(record).await, &expected, &format!("{command} of {release}"));
    }
}
