-- The rights of the roles in roles.sql, for one database on PostgreSQL, MariaDB or MySQL. You can run this script again.
-- docs/databases.md says how.
--
-- Rights on single columns protect the events: whoever delivers or repairs them can't change what they say. Deliveries are
-- copies that these roles make, so they have no such protection.

-- Saves aggregates and appends events. It can't read them. `start` checks the tables, and also needs outbox_viewer.
GRANT INSERT (message_id, event_type, event_version, aggregate_type, aggregate_id, aggregate_version, ordering_key, ordered,
        payload, payload_bytes, headers, correlation_id, causation_id, occurred_at, available_at, turn_at, give_up_at),
    SELECT (id, message_id, replay)
    ON outbox TO outbox_producer;
GRANT SELECT, INSERT, UPDATE ON outbox_keys TO outbox_producer;
GRANT SELECT, INSERT, UPDATE ON outbox_numbers TO outbox_producer;
GRANT SELECT (kind, name, updated_at) ON outbox_control TO outbox_producer;

-- Reads everything, including payloads: the `outbox` command and the console without changes, and a `Monitor`.
GRANT SELECT ON outbox TO outbox_viewer;
GRANT SELECT ON outbox_attempts TO outbox_viewer;
GRANT SELECT ON outbox_control TO outbox_viewer;
GRANT SELECT ON outbox_deliveries TO outbox_viewer;
GRANT SELECT ON outbox_delivery_attempts TO outbox_viewer;
GRANT SELECT ON outbox_effects TO outbox_viewer;
GRANT SELECT ON outbox_inbox TO outbox_viewer;
GRANT SELECT ON outbox_keys TO outbox_viewer;
GRANT SELECT ON outbox_lanes TO outbox_viewer;
GRANT SELECT ON outbox_numbers TO outbox_viewer;

-- Runs a relay with handlers, publications and consumers. Handlers can save.
GRANT outbox_producer TO outbox_relay;
GRANT outbox_viewer TO outbox_relay;
GRANT UPDATE (status, attempts, claims, available_at, turn_at, claimed_by, lease_token, lease_expires_at, crashes,
        finished_at, handler_progress, last_error, error_class, failing_since, operated_by, operator_reason, resolved_at),
    DELETE ON outbox TO outbox_relay;
GRANT INSERT, UPDATE, DELETE ON outbox_attempts TO outbox_relay;
GRANT INSERT, UPDATE, DELETE ON outbox_control TO outbox_relay;
GRANT INSERT, UPDATE, DELETE ON outbox_deliveries TO outbox_relay;
GRANT INSERT, UPDATE, DELETE ON outbox_delivery_attempts TO outbox_relay;
GRANT INSERT, UPDATE, DELETE ON outbox_effects TO outbox_relay;
GRANT INSERT, UPDATE, DELETE ON outbox_inbox TO outbox_relay;
GRANT DELETE ON outbox_keys TO outbox_relay;
GRANT UPDATE ON outbox_lanes TO outbox_relay;

-- Replays, skips, pauses and purges, with the `outbox` command or the console.
GRANT outbox_viewer TO outbox_operator;
GRANT INSERT (message_id, replay, event_type, event_version, aggregate_type, aggregate_id, aggregate_version, ordering_key,
        ordered, payload, payload_bytes, headers, correlation_id, causation_id, occurred_at, claims, handler_progress,
        operated_by, operator_reason),
    UPDATE (status, attempts, available_at, turn_at, claimed_by, lease_token, lease_expires_at, crashes, finished_at,
        handler_progress, last_error, error_class, failing_since, give_up_at, operated_by, operator_reason, resolved_at),
    DELETE ON outbox TO outbox_operator;
GRANT INSERT, UPDATE, DELETE ON outbox_attempts TO outbox_operator;
GRANT INSERT, UPDATE, DELETE ON outbox_control TO outbox_operator;
GRANT INSERT, UPDATE, DELETE ON outbox_deliveries TO outbox_operator;
GRANT INSERT, UPDATE, DELETE ON outbox_delivery_attempts TO outbox_operator;
GRANT INSERT, UPDATE, DELETE ON outbox_effects TO outbox_operator;
GRANT INSERT, UPDATE ON outbox_keys TO outbox_operator;
GRANT UPDATE ON outbox_lanes TO outbox_operator;

-- For `migrate` at the start of a service, which finds nothing to do, and for `outbox migrate status`. The table is
-- seaql_migrations if your Migrator creates the tables.
GRANT SELECT ON outbox_migrations TO outbox_producer, outbox_viewer;
