//! Finds out whether SQLite can create temporary files.
//!
//! It can need one as soon as a statement in a transaction changes more than 64 kB. So a container with a read-only file system works
//! until its first backlog.

use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};
use std::{
    any::Any,
    env,
    fs::{self, File},
    path::PathBuf,
};
use uuid::Uuid;

pub(crate) const NO_FOLDER: &str =
    "SQLite has no writable folder for temporary files, such as /var/tmp or /tmp";
pub(crate) const REMEDY: &str = "set SQLITE_TMPDIR to a writable folder, or give the application's pool \
    `map_sqlx_sqlite_opts(|options| options.pragma(\"temp_store\", \"MEMORY\"))`";

/// Whether this process can write to none of the folders in <https://sqlite.org/tempfiles.html#temporary_file_storage_locations>.
fn lacks_temporary_folder() -> bool {
    let named = ["SQLITE_TMPDIR", "TMPDIR"].into_iter().filter_map(env::var_os).map(PathBuf::from);
    let mut folders = named.chain(["/var/tmp", "/usr/tmp", "/tmp", "."].map(PathBuf::from));
    let is_writable = |folder: PathBuf| {
        let file = folder.join(format!("outbox-probe-{}", Uuid::now_v7()));
        File::create_new(&file).map(|_| drop(fs::remove_file(&file))).is_ok()
    };
    cfg!(unix) && !folders.any(is_writable)
}

/// Lets SQLite keep its temporary data in memory, if there is no folder for it. Leaves the options of other drivers unchanged.
#[cfg_attr(not(feature = "sqlite"), allow(unused_variables, dead_code))]
pub(crate) fn use_memory_if_needed(connect_options: &mut dyn Any) {
    #[cfg(feature = "sqlite")]
    if let Some(options) = connect_options.downcast_mut::<sqlx::sqlite::SqliteConnectOptions>()
        && lacks_temporary_folder()
    {
        *options = options.clone().pragma("temp_store", "MEMORY");
    }
}

/// Whether large statements fail on these connections. Sends a statement only if the folder is missing.
pub(crate) async fn lacks_temporary_storage(db: &impl ConnectionTrait) -> Result<bool, DbErr> {
    const MEMORY: i32 = 2;
    if db.get_database_backend() != DbBackend::Sqlite || !lacks_temporary_folder() {
        return Ok(false);
    }
    let row = db.query_one_raw(Statement::from_string(DbBackend::Sqlite, "PRAGMA temp_store")).await?;
    Ok(row.map(|row| row.try_get_by_index(0)).transpose()? != Some(MEMORY))
}
