-- The system views. Each paragraph starts with a comment that has its name.

-- pg_catalog.pg_tables
SELECT nspname AS schemaname, relname AS tablename, pg_get_userbyid(relowner) AS tableowner, NULL::name AS tablespace,
    relhasindex AS hasindexes, relhasrules AS hasrules, relhastriggers AS hastriggers, relrowsecurity AS rowsecurity
FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'r'

-- pg_catalog.pg_views
SELECT nspname AS schemaname, relname AS viewname, pg_get_userbyid(relowner) AS viewowner, pg_get_viewdef(c.oid) AS definition
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'v'

-- pg_catalog.pg_matviews
SELECT nspname AS schemaname, relname AS matviewname, pg_get_userbyid(relowner) AS matviewowner, NULL::name AS tablespace,
    relhasindex AS hasindexes, relispopulated AS ispopulated, pg_get_viewdef(c.oid) AS definition
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'm'

-- pg_catalog.pg_indexes
SELECT nspname AS schemaname, t.relname AS tablename, i.relname AS indexname, NULL::name AS tablespace, pg_get_indexdef(i.oid) AS indexdef
FROM pg_index JOIN pg_class t ON t.oid = indrelid JOIN pg_class i ON i.oid = indexrelid JOIN pg_namespace n ON n.oid = t.relnamespace

-- pg_catalog.pg_sequences
SELECT nspname AS schemaname, relname AS sequencename, pg_get_userbyid(relowner) AS sequenceowner, seqtypid::regtype AS data_type,
    seqstart AS start_value, seqmin AS min_value, seqmax AS max_value, seqincrement AS increment_by, seqcycle AS cycle,
    seqcache AS cache_size, CASE WHEN has_sequence_privilege(seqrelid, 'SELECT, USAGE') THEN pg_sequence_last_value(seqrelid) END AS last_value
FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid JOIN pg_namespace n ON n.oid = relnamespace

-- pg_catalog.pg_user
SELECT rolname AS usename, oid AS usesysid, rolcreatedb AS usecreatedb, rolsuper AS usesuper, rolreplication AS userepl, rolbypassrls AS usebypassrls,
    '********'::text AS passwd, rolvaliduntil AS valuntil, rolconfig AS useconfig
FROM pg_roles WHERE rolcanlogin

-- information_schema.schemata
SELECT current_database() AS catalog_name, nspname AS schema_name, pg_get_userbyid(nspowner) AS schema_owner,
    NULL::name AS default_character_set_catalog, NULL::name AS default_character_set_schema, NULL::name AS default_character_set_name,
    NULL::varchar AS sql_path
FROM pg_namespace WHERE flotilla_is_accessible(oid)

-- information_schema.tables
SELECT current_database() AS table_catalog, nspname AS table_schema, relname AS table_name,
    CASE WHEN relkind = 'v' THEN 'VIEW' WHEN relpersistence = 't' THEN 'LOCAL TEMPORARY' ELSE 'BASE TABLE' END::varchar AS table_type,
    NULL::name AS self_referencing_column_name, NULL::varchar AS reference_generation, NULL::name AS user_defined_type_catalog,
    NULL::name AS user_defined_type_schema, NULL::name AS user_defined_type_name,
    CASE relkind WHEN 'r' THEN 'YES' ELSE 'NO' END::varchar AS is_insertable_into, 'NO'::varchar AS is_typed, NULL::varchar AS commit_action
FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'v') AND flotilla_is_accessible(pg_class.oid)

-- information_schema.views
SELECT current_database() AS table_catalog, schemaname AS table_schema, viewname AS table_name, definition::varchar AS view_definition,
    'NONE'::varchar AS check_option, 'NO'::varchar AS is_updatable, 'NO'::varchar AS is_insertable_into,
    CASE WHEN events & 16 > 0 THEN 'YES' ELSE 'NO' END::varchar AS is_trigger_updatable,
    CASE WHEN events & 8 > 0 THEN 'YES' ELSE 'NO' END::varchar AS is_trigger_deletable,
    CASE WHEN events & 4 > 0 THEN 'YES' ELSE 'NO' END::varchar AS is_trigger_insertable_into
FROM (SELECT nspname AS schemaname, relname AS viewname, pg_get_viewdef(c.oid) AS definition,
        (SELECT bit_or(tgtype::int) FROM pg_trigger WHERE tgrelid = c.oid AND tgtype & 64 > 0) AS events
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'v' AND flotilla_is_accessible(c.oid)) v

-- information_schema.columns
SELECT current_database() AS table_catalog, n.nspname AS table_schema, relname AS table_name, attname AS column_name,
    attnum::int AS ordinal_position, CASE WHEN attgenerated = '' THEN pg_get_expr(adbin, adrelid) END::varchar AS column_default,
    CASE WHEN attnotnull OR is_required THEN 'NO' ELSE 'YES' END::varchar AS is_nullable,
    CASE WHEN typcategory = 'A' THEN 'ARRAY' WHEN typnamespace <> 11 THEN 'USER-DEFINED' ELSE format_type(atttypid, NULL) END::varchar AS data_type,
    information_schema._pg_char_max_length(atttypid, atttypmod) AS character_maximum_length,
    CASE WHEN typname IN ('text', 'varchar', 'bpchar') THEN coalesce(4 * (nullif(atttypmod, -1) - 4), 1 << 30) END AS character_octet_length,
    CASE typname WHEN 'int2' THEN 16 WHEN 'int4' THEN 32 WHEN 'int8' THEN 64 WHEN 'float4' THEN 24 WHEN 'float8' THEN 53
        WHEN 'numeric' THEN (nullif(atttypmod, -1) - 4) >> 16 END AS numeric_precision,
    CASE WHEN typname = 'numeric' THEN 10 WHEN typname IN ('int2', 'int4', 'int8', 'float4', 'float8') THEN 2 END AS numeric_precision_radix,
    CASE WHEN typname = 'numeric' THEN (nullif(atttypmod, -1) - 4) & 65535 WHEN typname IN ('int2', 'int4', 'int8') THEN 0 END AS numeric_scale,
    CASE WHEN typname = 'date' THEN 0 WHEN typcategory IN ('D', 'T') THEN least(atttypmod & 65535, 6) END AS datetime_precision,
    CASE WHEN typname = 'interval' THEN upper(substring(format_type(atttypid, atttypmod), 'interval[()0-9]* (.*)')) END::varchar AS interval_type,
    NULL::int AS interval_precision, NULL::name AS character_set_catalog, NULL::name AS character_set_schema, NULL::name AS character_set_name,
    CASE WHEN collname IS NOT NULL THEN current_database() END AS collation_catalog,
    CASE WHEN collname IS NOT NULL THEN 'pg_catalog'::name END AS collation_schema, collname AS collation_name,
    CASE WHEN domain_name IS NOT NULL THEN current_database() END AS domain_catalog, domain_schema, domain_name,
    current_database() AS udt_catalog, tn.nspname AS udt_schema, typname AS udt_name,
    NULL::name AS scope_catalog, NULL::name AS scope_schema, NULL::name AS scope_name, NULL::int AS maximum_cardinality,
    attnum::name AS dtd_identifier, 'NO'::varchar AS is_self_referencing,
    CASE attidentity WHEN '' THEN 'NO' ELSE 'YES' END::varchar AS is_identity,
    CASE attidentity WHEN 'a' THEN 'ALWAYS' WHEN 'd' THEN 'BY DEFAULT' END::varchar AS identity_generation,
    seqstart::varchar AS identity_start, seqincrement::varchar AS identity_increment, seqmax::varchar AS identity_maximum,
    seqmin::varchar AS identity_minimum, CASE WHEN seqcycle THEN 'YES' ELSE 'NO' END::varchar AS identity_cycle,
    CASE attgenerated WHEN '' THEN 'NEVER' ELSE 'ALWAYS' END::varchar AS is_generated,
    CASE WHEN attgenerated <> '' THEN pg_get_expr(adbin, adrelid) END::varchar AS generation_expression,
    CASE relkind WHEN 'r' THEN 'YES' ELSE 'NO' END::varchar AS is_updatable
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    JOIN (SELECT attrelid, attnum, attname, attnotnull, attgenerated, attidentity, attcollation, typnotnull AS is_required,
            CASE typtype WHEN 'd' THEN typbasetype ELSE atttypid END AS atttypid, greatest(atttypmod, typtypmod) AS atttypmod,
            CASE typtype WHEN 'd' THEN typname END AS domain_name, CASE typtype WHEN 'd' THEN nspname END AS domain_schema
        FROM pg_attribute JOIN pg_type d ON d.oid = atttypid JOIN pg_namespace dn ON dn.oid = typnamespace) a ON attrelid = c.oid
    JOIN pg_type t ON t.oid = atttypid JOIN pg_namespace tn ON tn.oid = typnamespace
    LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
    LEFT JOIN pg_collation co ON co.oid = attcollation AND collname <> 'default'
    LEFT JOIN pg_depend ON refobjid = attrelid AND refobjsubid = attnum AND deptype = 'i'
    LEFT JOIN pg_sequence ON seqrelid = objid
WHERE relkind IN ('r', 'v') AND flotilla_is_accessible(attrelid, attnum)

-- information_schema.table_constraints
SELECT current_database() AS constraint_catalog, nspname AS constraint_schema, conname AS constraint_name,
    current_database() AS table_catalog, nspname AS table_schema, relname AS table_name,
    CASE contype WHEN 'c' THEN 'CHECK' WHEN 'f' THEN 'FOREIGN KEY' WHEN 'p' THEN 'PRIMARY KEY' ELSE 'UNIQUE' END::varchar AS constraint_type,
    CASE WHEN condeferrable THEN 'YES' ELSE 'NO' END::varchar AS is_deferrable,
    CASE WHEN condeferred THEN 'YES' ELSE 'NO' END::varchar AS initially_deferred, 'YES'::varchar AS enforced,
    CASE WHEN contype <> 'u' THEN NULL WHEN indnullsnotdistinct THEN 'NO' ELSE 'YES' END::varchar AS nulls_distinct
FROM pg_constraint JOIN pg_class c ON c.oid = conrelid JOIN pg_namespace n ON n.oid = relnamespace LEFT JOIN pg_index ON indexrelid = conindid
WHERE contype <> 't' AND flotilla_is_accessible(conrelid)

-- information_schema.key_column_usage
SELECT current_database() AS constraint_catalog, nspname AS constraint_schema, conname AS constraint_name,
    current_database() AS table_catalog, nspname AS table_schema, relname AS table_name, attname AS column_name,
    k.at::int AS ordinal_position, array_position(indkey, confkey[k.at]) + 1 AS position_in_unique_constraint
FROM pg_constraint JOIN pg_class c ON c.oid = conrelid JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_index ON indexrelid = conindid,
    unnest(conkey) WITH ORDINALITY k (number, at), pg_attribute
WHERE attrelid = conrelid AND attnum = k.number AND flotilla_is_accessible(attrelid, attnum)

-- information_schema.constraint_column_usage
SELECT current_database() AS table_catalog, n.nspname AS table_schema, relname AS table_name, attname AS column_name,
    current_database() AS constraint_catalog, cn.nspname AS constraint_schema, conname AS constraint_name
FROM pg_constraint JOIN pg_namespace cn ON cn.oid = connamespace
    JOIN pg_class c ON c.oid = CASE contype WHEN 'f' THEN confrelid ELSE conrelid END JOIN pg_namespace n ON n.oid = relnamespace
    JOIN pg_attribute ON attrelid = c.oid AND attnum = ANY (coalesce(confkey, conkey))

-- information_schema.referential_constraints
WITH rule (code, name) AS (VALUES ('a', 'NO ACTION'::varchar), ('r', 'RESTRICT'), ('c', 'CASCADE'), ('n', 'SET NULL'), ('d', 'SET DEFAULT'))
SELECT current_database() AS constraint_catalog, n.nspname AS constraint_schema, f.conname AS constraint_name,
    CASE WHEN u.oid IS NOT NULL THEN current_database() END AS unique_constraint_catalog, un.nspname AS unique_constraint_schema,
    u.conname AS unique_constraint_name, CASE f.confmatchtype WHEN 'f' THEN 'FULL' ELSE 'NONE' END::varchar AS match_option,
    updates.name AS update_rule, deletes.name AS delete_rule
FROM pg_constraint f JOIN pg_namespace n ON n.oid = f.connamespace
    JOIN rule updates ON updates.code = f.confupdtype::text JOIN rule deletes ON deletes.code = f.confdeltype::text
    LEFT JOIN pg_constraint u ON u.oid = f.conindid LEFT JOIN pg_namespace un ON un.oid = u.connamespace
WHERE f.contype = 'f'

-- information_schema.check_constraints
SELECT current_database() AS constraint_catalog, nspname AS constraint_schema, conname AS constraint_name,
    substr(pg_get_constraintdef(c.oid), 7)::varchar AS check_clause
FROM pg_constraint c JOIN pg_namespace n ON n.oid = connamespace WHERE contype = 'c'

-- information_schema.sequences
SELECT current_database() AS sequence_catalog, nspname AS sequence_schema, relname AS sequence_name,
    format_type(seqtypid, NULL)::varchar AS data_type, 8 * typlen AS numeric_precision, 2 AS numeric_precision_radix, 0 AS numeric_scale,
    seqstart::varchar AS start_value, seqmin::varchar AS minimum_value, seqmax::varchar AS maximum_value, seqincrement::varchar AS increment,
    CASE WHEN seqcycle THEN 'YES' ELSE 'NO' END::varchar AS cycle_option
FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_type t ON t.oid = seqtypid
WHERE flotilla_is_accessible(seqrelid) AND NOT EXISTS (SELECT FROM pg_depend WHERE objid = seqrelid AND deptype = 'i')

-- information_schema.routines
SELECT current_database() AS specific_catalog, n.nspname AS specific_schema, (left(p.proname, 52) || '_' || p.oid)::name AS specific_name,
    current_database() AS routine_catalog, n.nspname AS routine_schema, p.proname AS routine_name,
    (CASE p.prokind WHEN 'f' THEN 'FUNCTION' WHEN 'p' THEN 'PROCEDURE' END)::varchar AS routine_type, NULL::name AS module_catalog,
    NULL::name AS module_schema, NULL::name AS module_name, NULL::name AS udt_catalog, NULL::name AS udt_schema, NULL::name AS udt_name,
    (CASE WHEN t.typcategory = 'A' THEN 'ARRAY' WHEN t.typnamespace = 11 THEN format_type(t.oid, NULL) WHEN t.oid > 0 THEN 'USER-DEFINED' END)::varchar AS data_type,
    NULL::int AS character_maximum_length, NULL::int AS character_octet_length, NULL::name AS character_set_catalog,
    NULL::name AS character_set_schema, NULL::name AS character_set_name, NULL::name AS collation_catalog, NULL::name AS collation_schema,
    NULL::name AS collation_name, NULL::int AS numeric_precision, NULL::int AS numeric_precision_radix, NULL::int AS numeric_scale,
    NULL::int AS datetime_precision, NULL::varchar AS interval_type, NULL::int AS interval_precision,
    CASE WHEN t.oid > 0 THEN current_database() END AS type_udt_catalog, s.nspname AS type_udt_schema, t.typname AS type_udt_name,
    NULL::name AS scope_catalog, NULL::name AS scope_schema, NULL::name AS scope_name, NULL::int AS maximum_cardinality,
    CASE WHEN t.oid > 0 THEN '0' END::name AS dtd_identifier, (CASE l.lanname WHEN 'sql' THEN 'SQL' ELSE 'EXTERNAL' END)::varchar AS routine_body,
    p.prosrc::varchar AS routine_definition, NULL::varchar AS external_name, upper(l.lanname)::varchar AS external_language,
    'GENERAL'::varchar AS parameter_style, (CASE p.provolatile WHEN 'i' THEN 'YES' ELSE 'NO' END)::varchar AS is_deterministic,
    'MODIFIES'::varchar AS sql_data_access, (CASE WHEN p.proisstrict THEN 'YES' WHEN p.prokind <> 'p' THEN 'NO' END)::varchar AS is_null_call,
    NULL::varchar AS sql_path, 'YES'::varchar AS schema_level_routine, 0 AS max_dynamic_result_sets, NULL::varchar AS is_user_defined_cast,
    NULL::varchar AS is_implicitly_invocable, (CASE WHEN p.prosecdef THEN 'DEFINER' ELSE 'INVOKER' END)::varchar AS security_type,
    NULL::name AS to_sql_specific_catalog, NULL::name AS to_sql_specific_schema, NULL::name AS to_sql_specific_name, 'NO'::varchar AS as_locator,
    NULL::timestamptz AS created, NULL::timestamptz AS last_altered, NULL::varchar AS new_savepoint_level, 'NO'::varchar AS is_udt_dependent,
    NULL::varchar AS result_cast_from_data_type, NULL::varchar AS result_cast_as_locator, NULL::int AS result_cast_char_max_length,
    NULL::int AS result_cast_char_octet_length, NULL::name AS result_cast_char_set_catalog, NULL::name AS result_cast_char_set_schema,
    NULL::name AS result_cast_char_set_name, NULL::name AS result_cast_collation_catalog, NULL::name AS result_cast_collation_schema,
    NULL::name AS result_cast_collation_name, NULL::int AS result_cast_numeric_precision, NULL::int AS result_cast_numeric_precision_radix,
    NULL::int AS result_cast_numeric_scale, NULL::int AS result_cast_datetime_precision, NULL::varchar AS result_cast_interval_type,
    NULL::int AS result_cast_interval_precision, NULL::name AS result_cast_type_udt_catalog, NULL::name AS result_cast_type_udt_schema,
    NULL::name AS result_cast_type_udt_name, NULL::name AS result_cast_scope_catalog, NULL::name AS result_cast_scope_schema,
    NULL::name AS result_cast_scope_name, NULL::int AS result_cast_maximum_cardinality, NULL::name AS result_cast_dtd_identifier
FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace JOIN pg_language l ON l.oid = p.prolang
    LEFT JOIN pg_type t ON t.oid = p.prorettype AND p.prokind <> 'p' LEFT JOIN pg_namespace s ON s.oid = t.typnamespace

-- information_schema.triggers
SELECT current_database() AS trigger_catalog, n.nspname AS trigger_schema, g.tgname AS trigger_name, e.word::varchar AS event_manipulation,
    current_database() AS event_object_catalog, n.nspname AS event_object_schema, c.relname AS event_object_table,
    (row_number() OVER (PARTITION BY c.oid, e.mask, g.tgtype & 67 ORDER BY g.tgname))::int AS action_order,
    substring(pg_get_triggerdef(g.oid), ' FOR EACH [A-Z]+ WHEN [(](.*)[)] EXECUTE FUNCTION ')::varchar AS action_condition,
    substring(pg_get_triggerdef(g.oid), 'EXECUTE FUNCTION .*')::varchar AS action_statement,
    (CASE g.tgtype & 1 WHEN 0 THEN 'STATEMENT' ELSE 'ROW' END)::varchar AS action_orientation,
    (CASE g.tgtype & 66 WHEN 0 THEN 'AFTER' WHEN 2 THEN 'BEFORE' ELSE 'INSTEAD OF' END)::varchar AS action_timing,
    g.tgoldtable AS action_reference_old_table, g.tgnewtable AS action_reference_new_table,
    NULL::name AS action_reference_old_row, NULL::name AS action_reference_new_row, NULL::timestamptz AS created
FROM pg_trigger g JOIN pg_class c ON c.oid = g.tgrelid JOIN pg_namespace n ON n.oid = c.relnamespace
    JOIN (VALUES (4, 'INSERT'), (8, 'DELETE'), (16, 'UPDATE')) e (mask, word) ON g.tgtype & e.mask <> 0

-- pg_catalog.pg_shadow
SELECT rolname AS usename, oid AS usesysid, rolcreatedb AS usecreatedb, rolsuper AS usesuper, rolreplication AS userepl, rolbypassrls AS usebypassrls,
    rolpassword AS passwd, rolvaliduntil AS valuntil, (SELECT setconfig FROM pg_db_role_setting WHERE (setdatabase, setrole) = (0, oid)) AS useconfig
FROM pg_authid WHERE rolcanlogin

-- pg_catalog.pg_group
SELECT rolname AS groname, oid AS grosysid, ARRAY(SELECT member FROM pg_auth_members WHERE roleid = oid) AS grolist
FROM pg_roles WHERE NOT rolcanlogin

-- pg_catalog.pg_available_extension_versions
SELECT name, default_version AS version, installed_version IS NOT NULL AS installed, false AS superuser, true AS trusted,
    name <> 'plpgsql' AS relocatable, CASE name WHEN 'plpgsql' THEN 'pg_catalog'::name END AS schema, NULL::_name AS requires, comment
FROM pg_available_extensions

-- information_schema.parameters
SELECT current_database() AS specific_catalog, n.nspname AS specific_schema, (left(p.proname, 52) || '_' || p.oid)::name AS specific_name,
    a.number::int AS ordinal_position,
    (CASE p.proargmodes[a.number] WHEN 'o' THEN 'OUT' WHEN 't' THEN 'OUT' WHEN 'b' THEN 'INOUT' ELSE 'IN' END)::varchar AS parameter_mode,
    'NO'::varchar AS is_result, 'NO'::varchar AS as_locator,
    nullif(p.proargnames[a.number], '')::name AS parameter_name,
    (CASE WHEN t.typcategory = 'A' THEN 'ARRAY' WHEN t.typnamespace = 11 THEN format_type(t.oid, NULL) WHEN t.oid > 0 THEN 'USER-DEFINED' END)::varchar AS data_type,
    NULL::int AS character_maximum_length,
    NULL::int AS character_octet_length, NULL::name AS character_set_catalog, NULL::name AS character_set_schema, NULL::name AS character_set_name,
    NULL::name AS collation_catalog, NULL::name AS collation_schema, NULL::name AS collation_name, NULL::int AS numeric_precision,
    NULL::int AS numeric_precision_radix, NULL::int AS numeric_scale, NULL::int AS datetime_precision, NULL::varchar AS interval_type,
    NULL::int AS interval_precision, current_database() AS udt_catalog, s.nspname AS udt_schema, t.typname AS udt_name, NULL::name AS scope_catalog,
    NULL::name AS scope_schema, NULL::name AS scope_name, NULL::int AS maximum_cardinality, a.number::name AS dtd_identifier,
    (CASE WHEN p.proargdefaults IS NOT NULL THEN pg_get_function_arg_default(p.oid, a.number::int) END)::varchar AS parameter_default
FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
    CROSS JOIN unnest(coalesce(p.proallargtypes, p.proargtypes::oid[])) WITH ORDINALITY a (type, number)
    JOIN pg_type t ON t.oid = a.type JOIN pg_namespace s ON s.oid = t.typnamespace

-- pg_catalog.pg_timezone_names
SELECT * FROM pg_timezone_names()
