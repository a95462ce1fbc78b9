//! Macros that run a test on every database.

/// Runs each `async fn name(database: &TestDatabase)` on SQLite, PostgreSQL and MySQL/MariaDB. With `name on [postgres, mysql]`,
/// there are tests only for those.
#[macro_export]
macro_rules! for_each_database {
    ($($name:ident $(on $only:tt)?),+ $(,)?) => { $($crate::for_each_database!(@tests ready $name $($only)?);)+ };
    (@tests $new:ident $name:ident) => { $crate::for_each_database!(@tests $new $name [sqlite, postgres, mysql]); };
    (@tests $new:ident $name:ident [$($kind:ident),+]) => {
        mod $name { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $kind() {
                let (backend, path) = ($crate::for_each_database!(@backend $kind), concat!(module_path!(), "::", stringify!($kind)));
                let database = $crate::database::TestDatabase::$new(backend, path).await;
                super::$name(&database).await;
                database.drop().await;
            }
        )+ }
    };
    (@backend sqlite) => { $crate::database::Backend::Sqlite };
    (@backend postgres) => { $crate::database::Backend::Postgres };
    (@backend mysql) => { $crate::database::Backend::MySql };
}

/// Like [`for_each_database`], without SQLite: for connections that break, and for several writers at once.
#[macro_export]
macro_rules! for_each_server {
    ($($name:ident),+ $(,)?) => { $crate::for_each_database! { $($name on [postgres, mysql]),+ } };
}

/// Runs each `async fn name(subject: impl Subject)` of the conformance suite on the SQL stores and in memory.
#[macro_export]
macro_rules! for_each_store {
    ($($module:ident :: $name:ident),+ $(,)?) => {
        /// Runs all cases in one database, which is emptied before each.
        pub(crate) async fn all(subject: &impl $crate::subject::Subject, empty: impl AsyncFn()) {
            $(
                empty().await;
                Box::pin($crate::conformance::$module::$name(subject)).await;
            )+
        }

        $(
        mod $name {
            $crate::for_each_store!(@sql $module, $name, sqlite, Sqlite);
            $crate::for_each_store!(@sql $module, $name, postgres, Postgres);
            $crate::for_each_store!(@sql $module, $name, mysql, MySql);

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn memory() {
                $crate::conformance::$module::$name(&$crate::subject::Memory::default()).await;
            }
        }
    )+ };
    (@sql $suite:ident, $name:ident, $module:ident, $backend:ident) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $module() {
            let path = concat!(module_path!(), "::", stringify!($module));
            let database = $crate::database::TestDatabase::ready($crate::database::Backend::$backend, path).await;
            $crate::conformance::$suite::$name(&$crate::subject::Sql::new(&database)).await;
            database.drop().await;
        }
    };
}

/// Like [`for_each_database`], without any tables.
#[macro_export]
macro_rules! for_each_empty_database {
    ($($name:ident $(on $only:tt)?),+ $(,)?) => { $($crate::for_each_database!(@tests empty $name $($only)?);)+ };
}
