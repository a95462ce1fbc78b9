//! The SQL that checks a setup. `:table` is a quoted table with its schema, `:bare` its name alone, `:schema` the schema.

pub(crate) const VERSION: &str = "SELECT version()";

// MySQL and MariaDB.

/// Selects the variables that show Galera, and Group Replication with several primaries.
pub(crate) const CLUSTER: &str = "SHOW VARIABLES
     WHERE Variable_name IN ('wsrep_on', 'wsrep_provider', 'group_replication_single_primary_mode')";

pub(crate) const SAFE_UPDATES: &str = "SELECT 1 FROM DUAL WHERE @@sql_safe_updates";

// PostgreSQL.

/// Selects the server's encoding if it can't store all Unicode text. `SQL_ASCII` passes, because it stores any bytes.
pub(crate) const NARROW_ENCODING: &str = "SELECT name FROM current_setting('server_encoding') AS name
     WHERE name NOT IN ('UTF8', 'SQL_ASCII')";

/// Returns a row if [`ROW_SECURITY`], which is slow to plan, may find something. `is_own` is false if it can't concern this login.
pub(crate) const MAY_HAVE_POLICIES: &str = "SELECT relkind = 'v' OR row_security_active(oid) AS is_own
      FROM pg_class WHERE oid = to_regclass(:table) AND (relkind = 'v' OR relrowsecurity)";

/// Selects this login, and others that may change a table, if row-level security may hide rows from a command that they may run.
///
/// `hides_rows` is false if only a `DELETE` can miss rows. `has_policy` is false if no row can be read, or none can be updated.
///
/// Behind a view, the policies for its owner apply, who is then the `reader`. Those of a partition don't apply to its parent.
pub(crate) const ROW_SECURITY: &str = "WITH RECURSIVE behind (oid, reader) AS (
        SELECT CAST(to_regclass(:table) AS oid), CAST(NULL AS oid)
        UNION SELECT d.refobjid, CASE WHEN (SELECT CAST(option_value AS boolean) FROM pg_options_to_table(v.reloptions)
                                             WHERE option_name = 'security_invoker') THEN NULL ELSE v.relowner END
          FROM behind AS b JOIN pg_class AS v ON v.oid = b.oid AND v.relkind = 'v'
          JOIN pg_rewrite AS w ON w.ev_class = v.oid AND w.ev_type = '1'
          JOIN pg_depend AS d ON d.classid = w.tableoid AND d.objid = w.oid AND d.refclassid = v.tableoid AND d.refobjid <> v.oid)
    SELECT quote_ident(l.rolname) AS login, l.rolname = current_user AS is_own, p.has_policy, p.hides_rows,
           format('CREATE POLICY %I ON %s TO %I USING (true)', r.rolname || '_sees_' || c.relname, CAST(c.oid AS regclass), r.rolname) AS remedy
      FROM behind AS b JOIN pg_class AS c ON c.oid = b.oid AND c.relrowsecurity
      JOIN pg_roles AS l ON l.rolname = current_user
           OR l.rolcanlogin AND b.reader IS NULL AND has_any_column_privilege(l.oid, c.oid, 'UPDATE')
      JOIN pg_roles AS r ON r.oid = COALESCE(b.reader, l.oid) AND NOT r.rolsuper AND NOT r.rolbypassrls
     CROSS JOIN LATERAL (
        SELECT bool_and(has_policy OR command = 'd') AS has_policy, bool_or(command <> 'd') AS hides_rows
          FROM (VALUES ('r', TRUE), ('w', has_any_column_privilege(r.oid, c.oid, 'UPDATE')),
                       ('d', has_table_privilege(r.oid, c.oid, 'DELETE'))) AS commands (command, is_allowed), LATERAL (
            SELECT bool_or(polpermissive) IS TRUE AS has_policy,
                   bool_or(polpermissive AND is_true) AND bool_and(polpermissive OR is_true) AS shows_all
              FROM pg_policy, LATERAL (SELECT pg_get_expr(polqual, polrelid) = 'true' AS is_true) AS qual
             WHERE polrelid = c.oid AND polqual IS NOT NULL AND CAST(polcmd AS text) IN ('*', command) AND EXISTS (
                SELECT 1 FROM unnest(polroles) AS role
                 WHERE CASE WHEN role = 0 THEN TRUE ELSE pg_has_role(r.oid, role, 'USAGE') END)) AS policies
         WHERE is_allowed AND shows_all IS NOT TRUE HAVING COUNT(*) > 0) AS p
     WHERE c.relforcerowsecurity OR NOT pg_has_role(r.oid, c.relowner, 'USAGE')
     ORDER BY l.rolname <> current_user, NOT p.hides_rows, l.rolname
     LIMIT 5";

/// Returns a row if the outbox table occupies disk space but looks empty to this login, which suggests that row-level
/// security hides its rows.
pub(crate) const ALL_HIDDEN: &str =
    "SELECT 1 WHERE pg_relation_size(to_regclass(:table)) > 0 AND NOT EXISTS (SELECT 1 FROM {outbox})";

/// Selects a table's sequence, and the session that reads it. `session` is NULL if the login can't evaluate [`SESSION_LASTS`].
pub(crate) const SEQUENCE: &str =
    "SELECT name, seqcache AS cache, has_sequence_privilege(name, 'SELECT') AS is_readable,
           (SELECT pg_has_role(relowner, 'USAGE') FROM pg_class WHERE oid = seqrelid) AS is_owned,
           CASE WHEN has_function_privilege('pg_stat_get_activity(integer)', 'EXECUTE') THEN pg_backend_pid() END AS session,
           pg_postmaster_start_time() AS server_started_at, statement_timestamp() AS read_at
      FROM pg_get_serial_sequence(:table, 'id') AS name JOIN pg_sequence ON seqrelid = to_regclass(name)";

/// A condition that holds if this server still has a session. Every login sees which sessions exist.
pub(crate) const SESSION_LASTS: &str = "pg_postmaster_start_time() = :server_started_at AND EXISTS (SELECT 1 FROM pg_stat_get_activity(:session))";

/// Turns off the cache of a sequence, in one implicit transaction. Other sessions then discard the ids that they have cached. Saves
/// queue behind the lock, so the wait for it is short.
pub(crate) fn without_cache(sequence: &str) -> String {
    format!("SET LOCAL lock_timeout = '1s'; ALTER SEQUENCE {sequence} CACHE 1")
}

/// A condition that holds if the row with the highest id was stored after a time.
pub(crate) fn has_grown_since(table: &str, time: chrono::DateTime<chrono::Utc>) -> String {
    format!("(SELECT created_at FROM {table} ORDER BY id DESC LIMIT 1) > '{}'", time.to_rfc3339())
}

/// A condition that holds if the next id of the sequence isn't above all ids of the table.
pub(crate) fn is_behind(sequence: &str, table: &str) -> String {
    format!(
        "EXISTS (SELECT 1 FROM {sequence} WHERE last_value + CAST(is_called AS integer) <= (SELECT max(id) FROM {table}))"
    )
}

/// Prefixes a query with a statement that forces index scans and returns no row. Both run in one implicit transaction,
/// whose end resets the settings.
pub(crate) fn with_index_plans(sql: &str) -> String {
    format!("SELECT WHERE concat({}) IS NULL; {sql}", super::postgres::INDEX_PLANS)
}

/// Returns a row if the data suggests that the id sequence is behind: a row with one of the lowest ids is newer than
/// the last row of its key, or over a minute newer than the row with the highest id.
pub(crate) const NEWER_ROWS_FIRST: &str = "SELECT 1
      FROM (SELECT ordering_key, replay, created_at, finished_at FROM {outbox} ORDER BY id LIMIT 100) AS low
     WHERE low.created_at > (SELECT created_at FROM {outbox} ORDER BY id DESC LIMIT 1) + interval '1 minute'
        OR low.finished_at IS NULL AND low.replay = 0 AND low.created_at > (
            SELECT o.created_at FROM {outbox} AS o
             WHERE o.finished_at IS NULL AND o.replay = 0
               AND o.ordering_key >= low.ordering_key AND o.ordering_key <= low.ordering_key
             ORDER BY o.ordering_key DESC, o.id DESC LIMIT 1)
     LIMIT 1";

/// Selects the schemas in the search path that contain the table, in path order, along with the path's first schema.
///
/// `has_tenants` is false for the default path if no other login has a schema, because nobody then has another path.
pub(crate) const SCHEMAS: &str = r#"SELECT quote_ident(s.name) AS name, quote_ident(current_schema()) AS first, CAST(s.name AS text) AS bare,
           current_setting('search_path') NOT LIKE '"$user"%' OR EXISTS (
               SELECT 1 FROM pg_namespace JOIN pg_roles ON rolname = nspname WHERE nspname <> current_schema()) AS has_tenants
      FROM unnest(current_schemas(FALSE)) WITH ORDINALITY AS s (name, place)
     WHERE to_regclass(quote_ident(s.name) || '.' || :table) IS NOT NULL
     ORDER BY s.place"#;

/// Returns a row if the first schema of the search path lacks the table, and the login can create it. The default path doesn't
/// count: a schema with the name of the login can appear there at any time.
pub(crate) const NEEDS_OWN_TABLES: &str = r#"SELECT 1
     WHERE to_regclass(quote_ident(current_schema()) || '.' || :table) IS NULL
       AND has_schema_privilege(current_schema(), 'CREATE') AND current_setting('search_path') NOT LIKE '"$user"%'"#;

/// Builds a query that returns a row if rows that meet a condition wait in an outbox without a relay.
pub(crate) fn is_abandoned(table: &str, control: &str, condition: &str) -> String {
    let relay = super::control_kind::ControlKind::Relay.as_str();
    format!(
        "SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM {control} WHERE kind = '{relay}' AND expires_at > statement_timestamp())
            AND EXISTS (SELECT 1 FROM {table} WHERE finished_at IS NULL AND ({condition}))"
    )
}

/// Holds if our own outbox has had no relay yet. Otherwise, the missing relay of a hidden outbox may only be restarting along with ours.
pub(crate) const IS_NO_RESTART: &str = "NOT EXISTS (SELECT 1 FROM {control} WHERE kind = 'program')";

/// Finds the catalogue of Citus, which every login may read.
pub(crate) const CITUS: &str = "SELECT 1 AS one WHERE to_regclass('pg_dist_partition') IS NOT NULL";

pub(crate) const CITUS_DISTRIBUTES: &str = "SELECT 1 AS one FROM pg_dist_partition LIMIT 1";

pub(crate) const CITUS_MANAGES: &str =
    "SELECT 1 AS one FROM pg_dist_partition WHERE logicalrelid = to_regclass(:table)";

/// Selects the statement that lifts row-level security for this login, for each table in which it can hide rows from a command.
/// `:tables` has pairs of a table's name and its commands, in the letters of `pg_policy`.
pub(crate) const HIDING_POLICIES: &str = "SELECT DISTINCT
        format('CREATE POLICY %I ON %s TO %I USING (true);', 'erase_' || current_user, to_regclass(name), current_user)
      FROM (VALUES :tables) AS wanted (name, commands), unnest(string_to_array(commands, NULL)) AS command
     WHERE row_security_active(to_regclass(name)) AND (
        SELECT bool_or(polpermissive AND is_true) AND bool_and(polpermissive OR is_true)
          FROM pg_policy, LATERAL (SELECT pg_get_expr(polqual, polrelid) = 'true' AS is_true) AS qual
         WHERE polrelid = to_regclass(name) AND polqual IS NOT NULL AND CAST(polcmd AS text) IN ('*', command)
           AND EXISTS (SELECT 1 FROM unnest(polroles) AS role WHERE role = 0 OR pg_has_role(NULLIF(role, 0), 'USAGE'))) IS NOT TRUE";
