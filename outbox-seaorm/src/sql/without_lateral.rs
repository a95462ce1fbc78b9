//! Statements for databases that have no LATERAL: MySQL (MariaDB) and SQLite.
//!
//! Without the key in `ORDER BY`, MySQL would read and sort all rows of that key.

/// Selects the first unfinished row of each listed ordering key, unless a dead letter blocks the key.
pub(super) const HEADS: &str = "SELECT picked.k, h.id, h.event_type, h.event_version,
            h.lease_token IS NULL AND h.available_at > :now AS backoff, h.available_at, h.created_at,
            h.lease_token IS NULL AND h.turn_at <= :now AS is_ready, h.turn_at
          FROM (SELECT r.n AS n, r.k AS k,
                       (SELECT o.id FROM {outbox} AS o {live_key_index}
                         WHERE o.finished_at IS NULL AND o.ordering_key = r.k{and_same_length r.k} AND o.replay = 0
                         ORDER BY o.ordering_key, o.id LIMIT 1) AS id
                  FROM {key_list}) AS picked
          JOIN {outbox} AS h ON h.id = picked.id
         WHERE {blocking_dead_letter picked.k} IS NULL
         ORDER BY picked.n";

/// Selects the first `:each` unfinished rows of each listed ordering key, unless a dead letter blocks the key.
pub(super) const RUNS: &str = "WITH RECURSIVE walk (k, id, n) AS (
            SELECT r.k, (SELECT o.id FROM {outbox} AS o {live_key_index}
                          WHERE o.finished_at IS NULL AND o.ordering_key = r.k{and_same_length r.k} AND o.replay = 0
                          ORDER BY o.ordering_key, o.id LIMIT 1), 1
              FROM {key_list}
             WHERE {blocking_dead_letter r.k} IS NULL
            UNION ALL
            SELECT walk.k, (SELECT o.id FROM {outbox} AS o {live_key_index}
                             WHERE o.finished_at IS NULL AND o.ordering_key = walk.k{and_same_length walk.k} AND o.replay = 0
                               AND o.id > walk.id
                             ORDER BY o.ordering_key, o.id LIMIT 1), walk.n + 1
              FROM walk
             WHERE walk.id IS NOT NULL AND walk.n < :each)
        SELECT k, id FROM walk WHERE id IS NOT NULL";

/// Counts the unfinished rows behind the first row of each listed ordering key, up to the limit `:most`.
pub(super) const FOLLOWERS: &str = "SELECT {bigint r.id} AS id, CASE WHEN (
        SELECT o.id FROM {outbox} AS o {live_key_index}
         WHERE o.finished_at IS NULL AND o.ordering_key = r.k{and_same_length r.k} AND o.replay = 0 AND o.id > r.id
         ORDER BY o.ordering_key, o.id LIMIT 1 OFFSET :most) IS NULL
      THEN (
        SELECT COUNT(*) FROM {outbox} AS o {live_key_index}
         WHERE o.finished_at IS NULL AND o.ordering_key = r.k{and_same_length r.k} AND o.replay = 0 AND o.id > r.id)
      ELSE :most END AS n
      FROM {row_list}";
