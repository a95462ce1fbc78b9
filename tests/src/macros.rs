//! Macros that run a test on every database.

/// Runs each `async fn name(database: &TestDatabase)` on SQLite, PostgreSQL and MySQL/MariaDB. With `name on [postgres, mysql]`,
/// there are tests only for those.
///
/// `cargo test` ignores the tests on servers. If those on SQLite need something too, put `#[ignore = "needs …"]` before the name.
#[macro_export]
macro_rules! for_each_database {
    ($($(#[$ignore:meta])? $name:ident $(on $only:tt)?),+ $(,)?) => {
        $($crate::for_each_database!(@tests on_ready_database ($($ignore)?) $name $($only)?);)+
    };
    (@tests $new:ident $ignore:tt $name:ident) => {
        $crate::for_each_database!(@tests $new $ignore $name [sqlite, postgres, mysql]);
    };
    (@tests $new:ident $ignore:tt $name:ident [$($kind:ident),+]) => {
        mod $name {
            const TEST: $crate::runner::Test = |database| Box::pin(super::$name(database));
            $($crate::for_each_database!(@test $new $ignore $kind);)+
        }
    };
    (@test $new:ident () postgres) => { $crate::for_each_database!(@test $new (ignore = "needs PostgreSQL") postgres); };
    (@test $new:ident () mysql) => { $crate::for_each_database!(@test $new (ignore = "needs MariaDB or MySQL") mysql); };
    (@test $new:ident ($($ignore:meta)?) $kind:ident) => {
        #[test]
        $(#[$ignore])?
        fn $kind() {
            $crate::runner::$new($crate::for_each_database!(@backend $kind), concat!(module_path!(), "::", stringify!($kind)), TEST);
        }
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
            const TEST: $crate::runner::Test = |database| {
                Box::pin(async { $crate::conformance::$module::$name(&$crate::subject::Sql::new(database)).await })
            };
            $crate::for_each_database!(@test on_ready_database () sqlite);
            $crate::for_each_database!(@test on_ready_database () postgres);
            $crate::for_each_database!(@test on_ready_database () mysql);

            #[$crate::test]
            fn memory() {
                $crate::runner::block_on(Box::pin($crate::conformance::$module::$name(&$crate::subject::Memory::default())));
            }
        }
    )+ };
}

/// Like [`for_each_database`], without any tables.
#[macro_export]
macro_rules! for_each_empty_database {
    ($($(#[$ignore:meta])? $name:ident $(on $only:tt)?),+ $(,)?) => {
        $($crate::for_each_database!(@tests on_empty_database ($($ignore)?) $name $($only)?);)+
    };
}
