-- The views about types, collations, dependencies and foreign data, in the form of views.sql.

-- information_schema.information_schema_catalog_name
SELECT current_database() AS catalog_name

-- information_schema.character_sets
SELECT NULL::name AS character_set_catalog, NULL::name AS character_set_schema, 'UTF8'::name AS character_set_name,
    'UCS'::name AS character_repertoire, 'UTF8'::name AS form_of_use, current_database() AS default_collate_catalog,
    'pg_catalog'::name AS default_collate_schema, 'C.utf8'::name AS default_collate_name

-- information_schema.collations
SELECT current_database() AS collation_catalog, 'pg_catalog'::name AS collation_schema, collname AS collation_name, 'NO PAD'::varchar AS pad_attribute
FROM pg_collation

-- information_schema.collation_character_set_applicability
SELECT collation_catalog, collation_schema, collation_name, NULL::name AS character_set_catalog, NULL::name AS character_set_schema,
    'UTF8'::name AS character_set_name
FROM information_schema.collations

-- information_schema.column_udt_usage
SELECT udt_catalog, udt_schema, udt_name, table_catalog, table_schema, table_name, column_name
FROM information_schema.columns

-- information_schema.domain_udt_usage
SELECT udt_catalog, udt_schema, udt_name, domain_catalog, domain_schema, domain_name
FROM information_schema.domains

-- information_schema.user_defined_types
SELECT current_database() AS user_defined_type_catalog, nspname AS user_defined_type_schema, relname AS user_defined_type_name,
    'STRUCTURED'::varchar AS user_defined_type_category, 'YES'::varchar AS is_instantiable, NULL::varchar AS is_final, NULL::varchar AS ordering_form,
    NULL::varchar AS ordering_category, NULL::name AS ordering_routine_catalog, NULL::name AS ordering_routine_schema,
    NULL::name AS ordering_routine_name, NULL::varchar AS reference_type, NULL::varchar AS data_type, NULL::int AS character_maximum_length,
    NULL::int AS character_octet_length, NULL::name AS character_set_catalog, NULL::name AS character_set_schema, NULL::name AS character_set_name,
    NULL::name AS collation_catalog, NULL::name AS collation_schema, NULL::name AS collation_name, NULL::int AS numeric_precision,
    NULL::int AS numeric_precision_radix, NULL::int AS numeric_scale, NULL::int AS datetime_precision, NULL::varchar AS interval_type,
    NULL::int AS interval_precision, NULL::name AS source_dtd_identifier, NULL::name AS ref_dtd_identifier
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'c' AND flotilla_is_accessible(c.oid)

-- information_schema.attributes
SELECT current_database() AS udt_catalog, n.nspname AS udt_schema, relname AS udt_name, attname AS attribute_name, attnum::int AS ordinal_position,
    NULL::varchar AS attribute_default, 'YES'::varchar AS is_nullable,
    (CASE WHEN t.typcategory = 'A' THEN 'ARRAY' WHEN t.typnamespace = 11 THEN format_type(t.oid, NULL) WHEN t.oid > 0 THEN 'USER-DEFINED' END)::varchar AS data_type,
    _pg_char_max_length(atttypid, atttypmod) AS character_maximum_length, _pg_char_octet_length(atttypid, atttypmod) AS character_octet_length,
    NULL::name AS character_set_catalog, NULL::name AS character_set_schema, NULL::name AS character_set_name, NULL::name AS collation_catalog,
    NULL::name AS collation_schema, NULL::name AS collation_name, _pg_numeric_precision(atttypid, atttypmod) AS numeric_precision,
    _pg_numeric_precision_radix(atttypid, atttypmod) AS numeric_precision_radix, _pg_numeric_scale(atttypid, atttypmod) AS numeric_scale,
    _pg_datetime_precision(atttypid, atttypmod) AS datetime_precision, _pg_interval_type(atttypid, atttypmod)::varchar AS interval_type,
    NULL::int AS interval_precision, current_database() AS attribute_udt_catalog, s.nspname AS attribute_udt_schema, typname AS attribute_udt_name,
    NULL::name AS scope_catalog, NULL::name AS scope_schema, NULL::name AS scope_name, NULL::int AS maximum_cardinality,
    attnum::name AS dtd_identifier, 'NO'::varchar AS is_derived_reference_attribute
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid AND attnum > 0
    JOIN pg_type t ON t.oid = atttypid JOIN pg_namespace s ON s.oid = typnamespace
WHERE relkind = 'c' AND flotilla_is_accessible(c.oid)

-- information_schema._flotilla_typed
SELECT table_schema AS object_schema, table_name AS object_name, 'TABLE'::varchar AS object_type, dtd_identifier, udt_schema, udt_name
    FROM information_schema.columns
UNION ALL SELECT domain_schema, domain_name, 'DOMAIN', dtd_identifier, udt_schema, udt_name FROM information_schema.domains
UNION ALL SELECT udt_schema, udt_name, 'USER-DEFINED TYPE', dtd_identifier, attribute_udt_schema, attribute_udt_name FROM information_schema.attributes
UNION ALL SELECT specific_schema, specific_name, 'ROUTINE', dtd_identifier, udt_schema, udt_name FROM information_schema.parameters
UNION ALL SELECT specific_schema, specific_name, 'ROUTINE', dtd_identifier, type_udt_schema, type_udt_name FROM information_schema.routines

-- information_schema.data_type_privileges
SELECT current_database() AS object_catalog, object_schema, object_name, object_type, dtd_identifier
FROM information_schema._flotilla_typed

-- information_schema.element_types
SELECT current_database() AS object_catalog, object_schema, object_name, object_type, dtd_identifier AS collection_type_identifier, (CASE
    t.typnamespace WHEN 11 THEN format_type(t.oid, NULL) ELSE 'USER-DEFINED' END)::varchar AS data_type, NULL::int AS character_maximum_length,
    NULL::int AS character_octet_length, NULL::name AS character_set_catalog, NULL::name AS character_set_schema, NULL::name AS character_set_name,
    NULL::name AS collation_catalog, NULL::name AS collation_schema, NULL::name AS collation_name, NULL::int AS numeric_precision,
    NULL::int AS numeric_precision_radix, NULL::int AS numeric_scale, NULL::int AS datetime_precision, NULL::varchar AS interval_type,
    NULL::int AS interval_precision, NULL::varchar AS domain_default, current_database() AS udt_catalog, udt_schema, t.typname AS udt_name,
    NULL::name AS scope_catalog, NULL::name AS scope_schema, NULL::name AS scope_name, NULL::int AS maximum_cardinality,
    ('a' || dtd_identifier)::name AS dtd_identifier
FROM information_schema._flotilla_typed JOIN pg_namespace n ON nspname = udt_schema
    JOIN pg_type a ON a.typname = udt_name AND a.typnamespace = n.oid JOIN pg_type t ON t.oid = a.typelem

-- information_schema.constraint_table_usage
SELECT current_database() AS table_catalog, n.nspname AS table_schema, relname AS table_name, current_database() AS constraint_catalog,
    cn.nspname AS constraint_schema, conname AS constraint_name
FROM pg_constraint JOIN pg_namespace cn ON cn.oid = connamespace JOIN pg_class c ON c.oid = CASE contype WHEN 'f' THEN confrelid ELSE conrelid END
    JOIN pg_namespace n ON n.oid = relnamespace
WHERE contype IN ('f', 'p', 'u') AND pg_has_role(relowner, 'USAGE')

-- information_schema.triggered_update_columns
SELECT current_database() AS trigger_catalog, nspname AS trigger_schema, tgname AS trigger_name, current_database() AS event_object_catalog,
    nspname AS event_object_schema, relname AS event_object_table, attname AS event_object_column
FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid AND attnum = ANY (tgattr)
WHERE flotilla_is_accessible(attrelid, attnum)

-- information_schema._flotilla_uses
SELECT DISTINCT kind, n.nspname AS schema, name, routine, relkind, un.nspname AS used_schema, relname, attname,
    nameconcatoid(proname, p.oid) AS specific_name
FROM pg_depend JOIN (SELECT oid, relkind::text AS kind, relnamespace AS schema, relname AS name, NULL::name AS routine FROM pg_class WHERE relkind = 'v'
        UNION ALL SELECT oid, 'f', pronamespace, nameconcatoid(proname, oid), proname FROM pg_proc WHERE oid > 16383
        UNION ALL SELECT oid, 'c', connamespace, conname, NULL FROM pg_constraint WHERE contype = 'c') o ON o.oid = objid AND deptype = 'n'
    JOIN pg_namespace n ON n.oid = o.schema LEFT JOIN pg_class c ON c.oid = refobjid LEFT JOIN pg_proc p ON p.oid = refobjid
    LEFT JOIN pg_attribute ON attrelid = refobjid AND attnum = refobjsubid JOIN pg_namespace un ON un.oid = coalesce(relnamespace, pronamespace)
WHERE pg_has_role(coalesce(relowner, proowner), 'USAGE')

-- information_schema.view_table_usage
SELECT DISTINCT current_database() AS view_catalog, schema AS view_schema, name AS view_name, current_database() AS table_catalog, used_schema AS table_schema,
    relname AS table_name
FROM information_schema._flotilla_uses WHERE kind = 'v' AND relkind IN ('r', 'v')

-- information_schema.view_column_usage
SELECT current_database() AS view_catalog, schema AS view_schema, name AS view_name, current_database() AS table_catalog, used_schema AS table_schema,
    relname AS table_name, attname AS column_name
FROM information_schema._flotilla_uses WHERE kind = 'v' AND relkind IN ('r', 'v') AND attname IS NOT NULL

-- information_schema.view_routine_usage
SELECT current_database() AS table_catalog, schema AS table_schema, name AS table_name, current_database() AS specific_catalog,
    used_schema AS specific_schema, specific_name
FROM information_schema._flotilla_uses WHERE kind = 'v' AND relkind IS NULL

-- information_schema.check_constraint_routine_usage
SELECT current_database() AS constraint_catalog, schema AS constraint_schema, name AS constraint_name, current_database() AS specific_catalog,
    used_schema AS specific_schema, specific_name
FROM information_schema._flotilla_uses WHERE kind = 'c' AND relkind IS NULL

-- information_schema.routine_table_usage
SELECT DISTINCT current_database() AS specific_catalog, schema AS specific_schema, name AS specific_name, current_database() AS routine_catalog,
    schema AS routine_schema, routine AS routine_name, current_database() AS table_catalog, used_schema AS table_schema, relname AS table_name
FROM information_schema._flotilla_uses WHERE kind = 'f' AND relkind IN ('r', 'v')

-- information_schema.routine_column_usage
SELECT current_database() AS specific_catalog, schema AS specific_schema, name AS specific_name, current_database() AS routine_catalog,
    schema AS routine_schema, routine AS routine_name, current_database() AS table_catalog, used_schema AS table_schema, relname AS table_name,
    attname AS column_name
FROM information_schema._flotilla_uses WHERE kind = 'f' AND attname IS NOT NULL

-- information_schema.routine_sequence_usage
SELECT current_database() AS specific_catalog, schema AS specific_schema, name AS specific_name, current_database() AS routine_catalog,
    schema AS routine_schema, routine AS routine_name, current_database() AS sequence_catalog, used_schema AS sequence_schema,
    relname AS sequence_name
FROM information_schema._flotilla_uses WHERE kind = 'f' AND relkind = 'S'

-- information_schema.routine_routine_usage
SELECT current_database() AS specific_catalog, schema AS specific_schema, name AS specific_name, current_database() AS routine_catalog,
    used_schema AS routine_schema, specific_name AS routine_name
FROM information_schema._flotilla_uses WHERE kind = 'f' AND relkind IS NULL

-- information_schema.column_options
SELECT NULL::name AS table_catalog, NULL::name AS table_schema, NULL::name AS table_name, NULL::name AS column_name, NULL::name AS option_name,
    NULL::varchar AS option_value WHERE false

-- information_schema.foreign_data_wrapper_options
SELECT NULL::name AS foreign_data_wrapper_catalog, NULL::name AS foreign_data_wrapper_name, NULL::name AS option_name, NULL::varchar AS option_value
    WHERE false

-- information_schema.foreign_data_wrappers
SELECT NULL::name AS foreign_data_wrapper_catalog, NULL::name AS foreign_data_wrapper_name, NULL::name AS authorization_identifier,
    NULL::varchar AS library_name, NULL::varchar AS foreign_data_wrapper_language WHERE false

-- information_schema.foreign_server_options
SELECT NULL::name AS foreign_server_catalog, NULL::name AS foreign_server_name, NULL::name AS option_name, NULL::varchar AS option_value WHERE false

-- information_schema.foreign_servers
SELECT NULL::name AS foreign_server_catalog, NULL::name AS foreign_server_name, NULL::name AS foreign_data_wrapper_catalog,
    NULL::name AS foreign_data_wrapper_name, NULL::varchar AS foreign_server_type, NULL::varchar AS foreign_server_version,
    NULL::name AS authorization_identifier WHERE false

-- information_schema.foreign_table_options
SELECT NULL::name AS foreign_table_catalog, NULL::name AS foreign_table_schema, NULL::name AS foreign_table_name, NULL::name AS option_name,
    NULL::varchar AS option_value WHERE false

-- information_schema.foreign_tables
SELECT NULL::name AS foreign_table_catalog, NULL::name AS foreign_table_schema, NULL::name AS foreign_table_name,
    NULL::name AS foreign_server_catalog, NULL::name AS foreign_server_name WHERE false

-- information_schema.user_mapping_options
SELECT NULL::name AS authorization_identifier, NULL::name AS foreign_server_catalog, NULL::name AS foreign_server_name, NULL::name AS option_name,
    NULL::varchar AS option_value WHERE false

-- information_schema.user_mappings
SELECT NULL::name AS authorization_identifier, NULL::name AS foreign_server_catalog, NULL::name AS foreign_server_name WHERE false
