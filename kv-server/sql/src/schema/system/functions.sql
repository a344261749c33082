-- Built-in functions. A definition is `patterns [DEFAULT values] [RETURNS columns] := body;`, and the body follows an implied SELECT.
-- A pattern is a name or a prefix with `*`, optionally with the types of the parameters, where `_` is any type. The first match counts.
-- The columns are those of a system table, or a list of name:type.

-- The helpers of information_schema.
_pg_truetypid := CASE ($2).typtype WHEN 'd' THEN ($2).typbasetype ELSE ($1).atttypid END;
_pg_truetypmod := CASE ($2).typtype WHEN 'd' THEN ($2).typtypmod ELSE ($1).atttypmod END;
_pg_char_octet_length := CASE $2 WHEN -1 THEN 1 << 30 ELSE 4 * _pg_char_max_length($1, $2) END WHERE $1 = ANY ('{text,varchar,bpchar}'::regtype[]);
_pg_numeric_precision := CASE WHEN typname = 'numeric' THEN (nullif($2, -1) - 4) >> 16 & 65535 WHEN typname IN ('int2', 'int4', 'int8') THEN 8 * typlen
    WHEN typname = 'float4' THEN 24 WHEN typname = 'float8' THEN 53 END FROM pg_type WHERE oid = $1;
_pg_numeric_precision_radix := CASE WHEN $1 = 'numeric'::regtype THEN 10 WHEN _pg_numeric_precision($1, $2) > 0 THEN 2 END;
_pg_numeric_scale := CASE WHEN $1 = 'numeric'::regtype THEN (nullif($2, -1) - 4) & 65535 WHEN $1 = ANY ('{int2,int4,int8}'::regtype[]) THEN 0 END;
_pg_datetime_precision := CASE WHEN $1 = 'date'::regtype THEN 0
    WHEN $1 = ANY ('{time,timetz,timestamp,timestamptz,interval}'::regtype[]) THEN least($2 & 65535, 6) END;
_pg_interval_type := upper(substring(format_type($1, $2), '^interval[()0-9]* (.*)'));
_pg_index_position := array_position(indkey, $2) + 1 FROM pg_index WHERE indexrelid = $1;
nameconcatoid := left($1, 62 - length($2::text)) || '_' || $2;

-- Privileges on objects that have no list of them. There are no foreign servers or wrappers.
getpgusername := current_user;
has_language_privilege(_,_) := has_language_privilege(current_user, $1, $2);
has_language_privilege := lanpltrusted OR has_parameter_privilege($1, '', 'SET') FROM pg_language WHERE $2::text IN (lanname, oid::text);
has_tablespace_privilege(_,_) := has_tablespace_privilege(current_user, $1, $2);
has_tablespace_privilege := has_parameter_privilege($1, '', 'SET') FROM pg_tablespace WHERE $2::text IN (spcname, oid::text);
has_parameter_privilege(_,_) := has_parameter_privilege(current_user, $1, $2);
has_parameter_privilege := EXISTS (SELECT FROM pg_roles WHERE rolsuper AND $1::text IN (rolname, oid::text));
has_server_privilege(oid,_) has_server_privilege(_,oid,_) has_foreign_data_wrapper_privilege(oid,_) has_foreign_data_wrapper_privilege(_,oid,_) := NULL::bool;
has_server_privilege has_foreign_data_wrapper_privilege := flotilla_fail('undefined_object', 'the server or wrapper does not exist')::bool;

-- Relations and indexes. The bits of the events are 4 for UPDATE, 8 for INSERT and 16 for DELETE.
pg_relation_is_updatable := CASE relkind WHEN 'r' THEN 28 ELSE (SELECT coalesce(bit_or((tgtype & 16) >> 2 | (tgtype & 12) << 1), 0)
    FROM pg_trigger WHERE $2 AND tgrelid = $1 AND tgtype & 64 > 0) END FROM pg_class WHERE oid = $1;
pg_column_is_updatable := $2 > 0 AND pg_relation_is_updatable($1, $3) & 20 = 20;
pg_relation_filenode := nullif(relfilenode, 0) FROM pg_class WHERE oid = $1;
pg_relation_size(_,_) := CASE $2 WHEN 'main' THEN (pg_relation_size($1) + 8191) / 8192 * 8192 ELSE 0 END;
pg_tablespace_size := CASE WHEN $1::text IN ('pg_default', '1663') THEN sum(pg_database_size(oid)) ELSE 0 END FROM pg_database;
pg_tablespace_databases := oid FROM pg_database WHERE dattablespace = $1;
pg_get_viewdef(oid,int4) := pg_get_viewdef($1, true);
pg_get_replica_identity_index := indexrelid FROM pg_index JOIN pg_class c ON c.oid = indrelid
    WHERE indrelid = $1 AND (indisreplident OR indisprimary AND relreplident = 'd');
pg_sequence_parameters RETURNS start_value:int8 minimum_value:int8 maximum_value:int8 increment:int8 cycle_option:bool cache_size:int8 data_type:oid
    := seqstart, seqmin, seqmax, seqincrement, seqcycle, seqcache, seqtypid FROM pg_sequence WHERE seqrelid = $1;
pg_indexam_has_property := CASE WHEN lower($2) IN ('can_order', 'can_unique', 'can_include') THEN amname = 'btree'
    WHEN lower($2) = 'can_multi_col' THEN amname <> 'hash' WHEN lower($2) = 'can_exclude' THEN false END FROM pg_am WHERE oid = $1 AND amtype = 'i';
pg_index_has_property := CASE WHEN lower($2) IN ('clusterable', 'backward_scan') THEN pg_indexam_has_property(relam, 'can_order')
    WHEN lower($2) = 'index_scan' THEN amname <> 'gin' WHEN lower($2) = 'bitmap_scan' THEN true END
    FROM pg_class c JOIN pg_am a ON a.oid = relam WHERE c.oid = $1 AND relkind = 'i';
pg_index_column_has_property := CASE WHEN lower($3) = 'returnable' THEN is_ordered WHEN lower($3) = 'distance_orderable' THEN false
    WHEN lower($3) IN ('orderable', 'search_array', 'search_nulls') THEN is_ordered AND options IS NOT NULL
    ELSE is_ordered AND CASE lower($3) WHEN 'asc' THEN options & 1 = 0 WHEN 'desc' THEN options & 1 = 1
        WHEN 'nulls_first' THEN options & 2 = 2 WHEN 'nulls_last' THEN options & 2 = 0 END END
    FROM (SELECT pg_indexam_has_property(relam, 'can_order') AS is_ordered, indoption[$2 - 1] AS options
        FROM pg_index JOIN pg_class c ON c.oid = indexrelid WHERE indexrelid = $1 AND $2 BETWEEN 1 AND indnatts) i;
pg_identify_object RETURNS type:text schema:text name:text identity:text := kind, quote_ident(nspname), CASE WHEN is_named THEN quote_ident(o.name) END,
        concat(prefix, quote_ident(nspname) || '.', quote_ident(o.name), suffix)
    FROM (SELECT 'pg_class'::regclass AS class, relnamespace AS schema, relname AS name, true AS is_named, '' AS prefix, '.' || quote_ident(attname) AS suffix,
            concat(CASE relkind WHEN 'r' THEN 'table' WHEN 'i' THEN 'index' WHEN 'S' THEN 'sequence' WHEN 'v' THEN 'view'
                WHEN 'm' THEN 'materialized view' ELSE 'composite type' END, CASE WHEN $3 <> 0 THEN ' column' END) AS kind
            FROM pg_class LEFT JOIN pg_attribute ON attrelid = oid AND attnum = $3 WHERE oid = $2
        UNION ALL SELECT 'pg_type', typnamespace, typname, true, '', '', 'type' FROM pg_type WHERE oid = $2
        UNION ALL SELECT 'pg_proc', pronamespace, proname, false, '', (SELECT concat('(', string_agg(concat(CASE WHEN typnamespace <> 11
                OR format_type(t, NULL) !~ '^(bigint|bit|boolean|character|double|integer|interval|numeric|real|smallint|time)'
                THEN typnamespace::regnamespace || '.' END, regexp_replace(format_type(t, NULL), '.*[.]', '')), ',' ORDER BY n), ')')
                FROM unnest(proargtypes) WITH ORDINALITY a (t, n) JOIN pg_type ON pg_type.oid = t),
            CASE prokind WHEN 'p' THEN 'procedure' ELSE 'function' END FROM pg_proc WHERE oid = $2
        UNION ALL SELECT 'pg_constraint', relnamespace, relname, false, quote_ident(conname) || ' on ', '', 'table constraint'
            FROM pg_constraint c JOIN pg_class t ON t.oid = conrelid WHERE c.oid = $2
        UNION ALL SELECT 'pg_trigger', relnamespace, relname, false, quote_ident(tgname) || ' on ', '', 'trigger'
            FROM pg_trigger g JOIN pg_class t ON t.oid = tgrelid WHERE g.oid = $2
        UNION ALL SELECT 'pg_namespace', 0, nspname, true, '', '', 'schema' FROM pg_namespace WHERE oid = $2
        UNION ALL SELECT 'pg_extension', 0, extname, true, '', '', 'extension' FROM pg_extension WHERE oid = $2
        UNION ALL SELECT 'pg_authid', 0, rolname, true, '', '', 'role' FROM pg_roles WHERE oid = $2) o
    LEFT JOIN pg_namespace n ON n.oid = o.schema WHERE class = $1;

-- What does not exist here: partitions, extended statistics, compressed values, versions of collations, standbys, JIT, and frozen rows.
pg_partition_tree RETURNS relid:regclass parentrelid:regclass isleaf:bool level:int4 := $1, $1, true, 0 WHERE false;
pg_partition_root := NULL::regclass;
pg_get_statisticsobjdef_expressions := NULL::text[];
pg_column_compression pg_collation_actual_version pg_database_collation_actual_version pg_last_wal_receive_lsn pg_last_wal_replay_lsn := NULL::text;
pg_last_xact_replay_timestamp pg_stat_get_snapshot_timestamp pg_stat_get_last_* pg_stat_get_db_stat_reset_time := NULL::timestamptz;
pg_safe_snapshot_blocking_pids := '{}'::int[];
pg_settings_get_flags := '{}'::text[] FROM pg_settings WHERE name = $1;
pg_jit_available := false;
age(xid) mxid_age pg_notification_queue_usage := 0;

-- The session and the server. As in the statistics views, a counter that Flotilla does not keep is null.
pg_show_all_settings RETURNS pg_settings := * FROM pg_settings;
pg_lock_status RETURNS pg_locks := * FROM pg_locks;
pg_cursor RETURNS pg_cursors := * FROM pg_cursors;
pg_prepared_statement RETURNS pg_prepared_statements := * FROM pg_prepared_statements;
pg_prepared_xact RETURNS transaction:oid gid:text prepared:timestamptz ownerid:oid dbid:oid := 0, '', now(), 0, 0 WHERE false;
pg_listening_channels := unnest(flotilla_channels());
pg_current_xact_id := txid_current();
pg_current_xact_id_if_assigned := txid_current_if_assigned();
pg_sleep_for := pg_sleep(extract(epoch FROM $1));
pg_sleep_until := pg_sleep(extract(epoch FROM $1 - clock_timestamp()));
pg_stat_clear_snapshot pg_stat_force_next_flush pg_stat_reset pg_stat_reset_single_* := NULL;
pg_stat_get_live_tuples := nullif(reltuples, -1) FROM pg_class WHERE oid = $1;
pg_stat_get_db_numbackends := count(*) FROM pg_stat_activity WHERE datid = $1;
pg_stat_get_numscans pg_stat_get_dead_tuples pg_stat_get_tuples_* pg_stat_get_blocks_* pg_stat_get_xact_* pg_stat_get_function_* pg_stat_get_db_tuples_*
    pg_stat_get_db_xact_* pg_stat_get_db_blocks_* pg_stat_get_vacuum_count pg_stat_get_analyze_count pg_stat_get_auto* pg_stat_get_mod_since_analyze
    pg_stat_get_ins_since_vacuum := NULL::int8;
pg_encoding_max_length := CASE $1 WHEN 6 THEN 4 ELSE flotilla_fail('feature_not_supported', 'only the encoding UTF8 is supported')::int END;

-- Sizes and names.
pg_column_size := octet_length(flotilla_send($1));
pg_size_pretty(numeric) := CASE WHEN abs($1) < 10240 THEN $1 || ' bytes' WHEN abs($1) > 1e18 * 9 THEN round($1 / (1::int8 << 50)) || ' PB'
    ELSE pg_size_pretty(trunc($1)::int8) END;
pg_size_bytes := coalesce(m[1]::numeric * 1024::numeric ^ (array_position('{bytes,kb,mb,gb,tb,pb}', coalesce(m[2], 'bytes')) - 1),
        flotilla_fail('invalid_parameter_value', format('invalid size: "%s"', $1))::numeric)
    FROM regexp_match(lower($1), '^\s*([-+]?(?:\d+\.?\d*|\.\d+)(?:e[-+]?\d+)?)\s*([a-z]+)?\s*$') m;
parse_ident DEFAULT true := CASE WHEN valid = $1 OR valid IS NOT NULL AND NOT $2 AND substr($1, length(valid) + 1, 1) <> '.'
        THEN ARRAY(SELECT coalesce(replace(m[1], '""', '"'), lower(m[2] COLLATE "C")) FROM regexp_matches(valid, '"((?:[^"]|"")+)"|([^\s."]+)', 'g') m)
        ELSE flotilla_fail('invalid_parameter_value', format('string is not a valid identifier: "%s"', $1))::text[] END
    FROM substring($1, replace('^(N(?:\.N)*)', 'N', '\s*(?:"(?:[^"]|"")+"|[[:alpha:]_][[:alnum:]_$]*)\s*')) valid;

-- Enums, strings, times and arrays.
enum_first := (enum_range($1))[1];
enum_last := max(label) FROM unnest(enum_range($1)) label;
enum_range(_,_) := ARRAY(SELECT label FROM unnest(enum_range($1)) label WHERE (label < $1 OR label > $2) IS NOT TRUE);
enum_out := $1::text;
textlen := length($1);
like(text,_) like(name,_) := $1 LIKE $2;
notlike(text,_) notlike(name,_) := $1 NOT LIKE $2;
similar_escape := CASE WHEN $2 IS NULL THEN similar_to_escape($1) ELSE similar_to_escape($1, $2) END;
convert := convert_to(convert_from($1, $2), $3);
string_to_table(_,_) := unnest(string_to_array($1, $2));
string_to_table := unnest(string_to_array($1, $2, $3));
timestamp(date,time) timestamptz(date,_) := $1 + $2;
width_bucket(_,_) := count(*) FROM unnest($2) bound WHERE bound <= $1;

-- JSON.
row_to_json(_,_) := CASE WHEN $2 THEN ('{' || coalesce(string_agg(to_json(key) || ':' || value, E',\n '), '') || '}')::json ELSE to_json($1) END
    FROM json_each(to_json($1));
array_to_json(_,_) := CASE WHEN $2 THEN ('[' || coalesce(string_agg(value::text, E',\n '), '') || ']')::json ELSE to_json($1) END
    FROM json_array_elements(to_json($1));
json_object(_) := CASE WHEN cardinality($1) % 2 = 0 AND coalesce(array_length($1, 2), 2) = 2
        THEN json_object(coalesce(array_agg(v) FILTER (WHERE n % 2 = 1), '{}'), coalesce(array_agg(v) FILTER (WHERE n % 2 = 0), '{}'))
        ELSE flotilla_fail('array_subscript_error', 'array must have even number of elements, or two columns')::json END
    FROM unnest($1) WITH ORDINALITY e (v, n);
json_object := CASE WHEN cardinality($1) <> cardinality($2) THEN flotilla_fail('array_subscript_error', 'mismatched array dimensions')
        WHEN count(k) < count(*) THEN flotilla_fail('null_value_not_allowed', 'null value not allowed for object key')
        ELSE '{' || coalesce(string_agg(to_json(k) || ' : ' || coalesce(to_json(v), 'null'), ', '), '') || '}' END::json
    FROM unnest($1, $2) e (k, v);
jsonb_object(_) := json_object($1)::jsonb;
jsonb_object := json_object($1, $2)::jsonb;
json_strip_nulls := CASE json_typeof($1)
    WHEN 'object' THEN (SELECT '{' || coalesce(string_agg(to_json(key) || ':' || json_strip_nulls(value), ','), '') || '}'
        FROM json_each($1) WHERE json_typeof(value) <> 'null')
    WHEN 'array' THEN (SELECT '[' || coalesce(string_agg(json_strip_nulls(value)::text, ','), '') || ']' FROM json_array_elements($1))
    WHEN 'string' THEN to_json($1 #>> '{}')::text ELSE btrim($1::text, E' \t\r\n') END::json;
jsonb_set_lax DEFAULT true 'use_json_null' := CASE WHEN $1 IS NULL OR $2 IS NULL OR $4 IS NULL THEN NULL
    WHEN $3 IS NOT NULL AND $5 IS NOT NULL OR $5 = 'use_json_null' THEN jsonb_set($1, $2, coalesce($3, 'null'), $4)
    WHEN $5 = 'delete_key' THEN $1 #- $2 WHEN $5 = 'return_target' THEN $1
    WHEN $5 = 'raise_exception' THEN flotilla_fail('null_value_not_allowed', 'JSON value must not be null')::jsonb
    ELSE flotilla_fail('invalid_parameter_value', 'unknown null_value_treatment')::jsonb END;
