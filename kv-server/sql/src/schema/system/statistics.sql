-- The statistics views, in the form of views.sql. A counter that Flotilla does not keep is null; it is 0 only if its event cannot happen.

-- pg_catalog.pg_stat_all_tables
SELECT c.oid AS relid, nspname AS schemaname, c.relname, NULL::int8 AS seq_scan, NULL::int8 AS seq_tup_read, NULL::int8 AS idx_scan,
    NULL::int8 AS idx_tup_fetch, NULL::int8 AS n_tup_ins, NULL::int8 AS n_tup_upd, NULL::int8 AS n_tup_del, NULL::int8 AS n_tup_hot_upd,
    nullif(reltuples, -1)::int8 AS n_live_tup, NULL::int8 AS n_dead_tup, NULL::int8 AS n_mod_since_analyze,
    NULL::int8 AS n_ins_since_vacuum, NULL::timestamptz AS last_vacuum, NULL::timestamptz AS last_autovacuum,
    NULL::timestamptz AS last_analyze, NULL::timestamptz AS last_autoanalyze, NULL::int8 AS vacuum_count,
    NULL::int8 AS autovacuum_count, NULL::int8 AS analyze_count, NULL::int8 AS autoanalyze_count
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE relkind IN ('r', 'm')

-- pg_catalog.pg_stat_sys_tables
SELECT * FROM pg_stat_all_tables WHERE schemaname = 'pg_catalog'

-- pg_catalog.pg_stat_user_tables
SELECT * FROM pg_stat_all_tables WHERE schemaname <> 'pg_catalog'

-- pg_catalog.pg_stat_all_indexes
SELECT c.oid AS relid, indexrelid, nspname AS schemaname, c.relname, i.relname AS indexrelname, NULL::int8 AS idx_scan,
    NULL::int8 AS idx_tup_read, NULL::int8 AS idx_tup_fetch
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_index ON indrelid = c.oid JOIN pg_class i ON i.oid = indexrelid

-- pg_catalog.pg_stat_sys_indexes
SELECT * FROM pg_stat_all_indexes WHERE schemaname = 'pg_catalog'

-- pg_catalog.pg_stat_user_indexes
SELECT * FROM pg_stat_all_indexes WHERE schemaname <> 'pg_catalog'

-- pg_catalog.pg_statio_all_tables
SELECT c.oid AS relid, nspname AS schemaname, c.relname, NULL::int8 AS heap_blks_read, NULL::int8 AS heap_blks_hit,
    NULL::int8 AS idx_blks_read, NULL::int8 AS idx_blks_hit, NULL::int8 AS toast_blks_read, NULL::int8 AS toast_blks_hit,
    NULL::int8 AS tidx_blks_read, NULL::int8 AS tidx_blks_hit
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE relkind IN ('r', 'm')

-- pg_catalog.pg_statio_sys_tables
SELECT * FROM pg_statio_all_tables WHERE schemaname = 'pg_catalog'

-- pg_catalog.pg_statio_user_tables
SELECT * FROM pg_statio_all_tables WHERE schemaname <> 'pg_catalog'

-- pg_catalog.pg_statio_all_indexes
SELECT c.oid AS relid, indexrelid, nspname AS schemaname, c.relname, i.relname AS indexrelname, NULL::int8 AS idx_blks_read,
    NULL::int8 AS idx_blks_hit
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_index ON indrelid = c.oid JOIN pg_class i ON i.oid = indexrelid

-- pg_catalog.pg_statio_sys_indexes
SELECT * FROM pg_statio_all_indexes WHERE schemaname = 'pg_catalog'

-- pg_catalog.pg_statio_user_indexes
SELECT * FROM pg_statio_all_indexes WHERE schemaname <> 'pg_catalog'

-- pg_catalog.pg_statio_all_sequences
SELECT c.oid AS relid, nspname AS schemaname, c.relname, NULL::int8 AS blks_read, NULL::int8 AS blks_hit
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE relkind = 'S'

-- pg_catalog.pg_statio_sys_sequences
SELECT * FROM pg_statio_all_sequences WHERE schemaname = 'pg_catalog'

-- pg_catalog.pg_statio_user_sequences
SELECT * FROM pg_statio_all_sequences WHERE schemaname <> 'pg_catalog'

-- pg_catalog.pg_stat_database
SELECT oid AS datid, datname, (SELECT count(*) FROM pg_stat_activity WHERE datid = d.oid)::int4 AS numbackends,
    NULL::int8 AS xact_commit, NULL::int8 AS xact_rollback, NULL::int8 AS blks_read, NULL::int8 AS blks_hit, NULL::int8 AS tup_returned,
    NULL::int8 AS tup_fetched, NULL::int8 AS tup_inserted, NULL::int8 AS tup_updated, NULL::int8 AS tup_deleted, 0::int8 AS conflicts,
    NULL::int8 AS temp_files, NULL::int8 AS temp_bytes, NULL::int8 AS deadlocks, NULL::int8 AS checksum_failures,
    NULL::timestamptz AS checksum_last_failure, NULL::float8 AS blk_read_time, NULL::float8 AS blk_write_time,
    NULL::float8 AS session_time, NULL::float8 AS active_time, NULL::float8 AS idle_in_transaction_time, NULL::int8 AS sessions,
    NULL::int8 AS sessions_abandoned, NULL::int8 AS sessions_fatal, NULL::int8 AS sessions_killed, NULL::timestamptz AS stats_reset
FROM pg_database d

-- pg_catalog.pg_stat_database_conflicts
SELECT oid AS datid, datname, 0::int8 AS confl_tablespace, 0::int8 AS confl_lock, 0::int8 AS confl_snapshot, 0::int8 AS confl_bufferpin,
    0::int8 AS confl_deadlock
FROM pg_database

-- pg_catalog.pg_stat_archiver
SELECT 0::int8 AS archived_count, NULL::text AS last_archived_wal, NULL::timestamptz AS last_archived_time, 0::int8 AS failed_count,
    NULL::text AS last_failed_wal, NULL::timestamptz AS last_failed_time, NULL::timestamptz AS stats_reset

-- pg_catalog.pg_stat_bgwriter
SELECT NULL::int8 AS checkpoints_timed, NULL::int8 AS checkpoints_req, NULL::float8 AS checkpoint_write_time,
    NULL::float8 AS checkpoint_sync_time, NULL::int8 AS buffers_checkpoint, NULL::int8 AS buffers_clean, NULL::int8 AS maxwritten_clean,
    NULL::int8 AS buffers_backend, NULL::int8 AS buffers_backend_fsync, NULL::int8 AS buffers_alloc, NULL::timestamptz AS stats_reset

-- pg_catalog.pg_stat_wal
SELECT NULL::int8 AS wal_records, NULL::int8 AS wal_fpi, NULL::numeric AS wal_bytes, NULL::int8 AS wal_buffers_full,
    NULL::int8 AS wal_write, NULL::int8 AS wal_sync, NULL::float8 AS wal_write_time, NULL::float8 AS wal_sync_time,
    NULL::timestamptz AS stats_reset

-- pg_catalog.pg_stat_xact_all_tables
SELECT relid, schemaname, relname, seq_scan, seq_tup_read, idx_scan, idx_tup_fetch, n_tup_ins, n_tup_upd, n_tup_del, n_tup_hot_upd FROM pg_stat_all_tables

-- pg_catalog.pg_stat_xact_sys_tables
SELECT * FROM pg_stat_xact_all_tables WHERE schemaname = 'pg_catalog'

-- pg_catalog.pg_stat_xact_user_tables
SELECT * FROM pg_stat_xact_all_tables WHERE schemaname <> 'pg_catalog'

-- pg_catalog.pg_stat_ssl
SELECT pid, CASE pid WHEN pg_backend_pid() THEN flotilla_is_encrypted() END AS ssl, NULL::text AS version, NULL::text AS cipher, NULL::int AS bits,
    NULL::text AS client_dn, NULL::numeric AS client_serial, NULL::text AS issuer_dn
FROM pg_stat_activity

-- pg_catalog.pg_stat_gssapi
SELECT pid, false AS gss_authenticated, NULL::text AS principal, false AS encrypted FROM pg_stat_activity
