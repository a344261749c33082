-- The views about roles, privileges and domains, in the form of views.sql.

-- information_schema.enabled_roles
SELECT rolname AS role_name FROM pg_roles WHERE pg_has_role(oid, 'USAGE')

-- information_schema.applicable_roles
SELECT pg_get_userbyid(member) AS grantee, pg_get_userbyid(roleid) AS role_name,
    CASE WHEN admin_option THEN 'YES' ELSE 'NO' END::varchar AS is_grantable
FROM (SELECT member, roleid, admin_option FROM pg_auth_members
    UNION ALL SELECT datdba, 6171::oid, false FROM pg_database WHERE datname = current_database()) m
WHERE pg_has_role(member, 'USAGE')

-- information_schema.administrable_role_authorizations
SELECT * FROM information_schema.applicable_roles WHERE is_grantable = 'YES'

-- information_schema._flotilla_grants
SELECT o.oid, kind, number, pg_get_userbyid(a.grantor) AS grantor,
    CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE pg_get_userbyid(a.grantee) END AS grantee, current_database() AS catalog, nspname, name,
    privilege_type::varchar, CASE WHEN a.is_grantable OR pg_has_role(a.grantee, owner, 'USAGE') THEN 'YES' ELSE 'NO' END::varchar AS is_grantable
FROM (SELECT oid, relkind::text AS kind, 0 AS number, relnamespace AS schema, relname AS name, relowner AS owner,
        coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner)) AS acl
        FROM pg_class WHERE relkind IN ('r', 'v', 'S')
    UNION ALL SELECT c.oid, relkind::text, attnum, relnamespace, relname, relowner, attacl
        FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE attacl IS NOT NULL
    UNION ALL SELECT oid, 'f', 0, pronamespace, proname, proowner, coalesce(proacl, acldefault('f', proowner)) FROM pg_proc WHERE oid > 16383
    UNION ALL SELECT oid, typtype::text, 0, typnamespace, typname, typowner, coalesce(typacl, acldefault('T', typowner))
        FROM pg_type WHERE typtype IN ('c', 'd')) o
    JOIN pg_namespace n ON n.oid = schema, aclexplode(acl) a
WHERE a.grantee = 0 OR pg_has_role(a.grantor, 'USAGE') OR pg_has_role(a.grantee, 'USAGE')

-- information_schema.table_privileges
SELECT grantor, grantee, catalog AS table_catalog, nspname AS table_schema, name AS table_name, privilege_type, is_grantable,
    CASE privilege_type WHEN 'SELECT' THEN 'YES' ELSE 'NO' END::varchar AS with_hierarchy
FROM information_schema._flotilla_grants WHERE kind IN ('r', 'v') AND number = 0

-- information_schema.column_privileges
SELECT DISTINCT grantor, grantee, catalog AS table_catalog, nspname AS table_schema, name AS table_name, attname AS column_name,
    privilege_type, is_grantable
FROM information_schema._flotilla_grants JOIN pg_attribute ON attrelid = oid AND number IN (0, attnum)
WHERE kind IN ('r', 'v') AND NOT attisdropped AND privilege_type IN ('INSERT', 'SELECT', 'UPDATE', 'REFERENCES')

-- information_schema.routine_privileges
SELECT grantor, grantee, catalog AS specific_catalog, nspname AS specific_schema, (name || '_' || oid)::name AS specific_name,
    catalog AS routine_catalog, nspname AS routine_schema, name AS routine_name, privilege_type, is_grantable
FROM information_schema._flotilla_grants WHERE kind = 'f'

-- information_schema.usage_privileges
SELECT grantor, grantee, catalog AS object_catalog, nspname AS object_schema, name AS object_name,
    CASE kind WHEN 'd' THEN 'DOMAIN' ELSE 'SEQUENCE' END::varchar AS object_type, privilege_type, is_grantable
FROM information_schema._flotilla_grants WHERE kind IN ('d', 'S') AND privilege_type = 'USAGE'

-- information_schema.udt_privileges
SELECT grantor, grantee, catalog AS udt_catalog, nspname AS udt_schema, name AS udt_name, 'TYPE USAGE'::varchar AS privilege_type, is_grantable
FROM information_schema._flotilla_grants WHERE kind = 'c'

-- information_schema.role_table_grants
SELECT * FROM information_schema.table_privileges WHERE grantee <> 'PUBLIC' OR grantor IN (TABLE information_schema.enabled_roles)

-- information_schema.role_column_grants
SELECT * FROM information_schema.column_privileges WHERE grantee <> 'PUBLIC' OR grantor IN (TABLE information_schema.enabled_roles)

-- information_schema.role_routine_grants
SELECT * FROM information_schema.routine_privileges WHERE grantee <> 'PUBLIC' OR grantor IN (TABLE information_schema.enabled_roles)

-- information_schema.role_usage_grants
SELECT * FROM information_schema.usage_privileges WHERE grantee <> 'PUBLIC' OR grantor IN (TABLE information_schema.enabled_roles)

-- information_schema.role_udt_grants
SELECT * FROM information_schema.udt_privileges WHERE grantee <> 'PUBLIC' OR grantor IN (TABLE information_schema.enabled_roles)

-- information_schema.domains
SELECT current_database() AS domain_catalog, n.nspname AS domain_schema, d.typname AS domain_name,
    CASE WHEN b.typnamespace <> 11 THEN 'USER-DEFINED' ELSE format_type(b.oid, NULL) END::varchar AS data_type,
    information_schema._pg_char_max_length(b.oid, d.typtypmod) AS character_maximum_length,
    CASE WHEN b.typname IN ('text', 'varchar', 'bpchar') THEN coalesce(4 * (nullif(d.typtypmod, -1) - 4), 1 << 30) END AS character_octet_length,
    NULL::name AS character_set_catalog, NULL::name AS character_set_schema, NULL::name AS character_set_name,
    CASE WHEN collname IS NOT NULL THEN current_database() END AS collation_catalog,
    CASE WHEN collname IS NOT NULL THEN 'pg_catalog'::name END AS collation_schema, collname AS collation_name,
    CASE b.typname WHEN 'int2' THEN 16 WHEN 'int4' THEN 32 WHEN 'int8' THEN 64 WHEN 'float4' THEN 24 WHEN 'float8' THEN 53
        WHEN 'numeric' THEN (nullif(d.typtypmod, -1) - 4) >> 16 END AS numeric_precision,
    CASE WHEN b.typname = 'numeric' THEN 10 WHEN b.typname IN ('int2', 'int4', 'int8', 'float4', 'float8') THEN 2 END AS numeric_precision_radix,
    CASE WHEN b.typname = 'numeric' THEN (nullif(d.typtypmod, -1) - 4) & 65535 WHEN b.typname IN ('int2', 'int4', 'int8') THEN 0 END AS numeric_scale,
    CASE WHEN b.typname = 'date' THEN 0 WHEN b.typcategory IN ('D', 'T') THEN least(d.typtypmod & 65535, 6) END AS datetime_precision,
    CASE WHEN b.typname = 'interval' THEN upper(substring(format_type(b.oid, d.typtypmod), 'interval[()0-9]* (.*)')) END::varchar AS interval_type,
    NULL::int AS interval_precision, d.typdefault::varchar AS domain_default, current_database() AS udt_catalog, bn.nspname AS udt_schema,
    b.typname AS udt_name, NULL::name AS scope_catalog, NULL::name AS scope_schema, NULL::name AS scope_name, NULL::int AS maximum_cardinality,
    '1'::name AS dtd_identifier
FROM pg_type d JOIN pg_namespace n ON n.oid = d.typnamespace JOIN pg_type b ON b.oid = d.typbasetype JOIN pg_namespace bn ON bn.oid = b.typnamespace
    LEFT JOIN pg_collation co ON co.oid = d.typcollation AND collname <> 'default'
WHERE flotilla_is_accessible(d.oid)

-- information_schema.domain_constraints
SELECT current_database() AS constraint_catalog, nspname AS constraint_schema, conname AS constraint_name, current_database() AS domain_catalog,
    nspname AS domain_schema, typname AS domain_name, 'NO'::varchar AS is_deferrable, 'NO'::varchar AS initially_deferred
FROM pg_constraint JOIN pg_type t ON t.oid = contypid JOIN pg_namespace n ON n.oid = connamespace WHERE flotilla_is_accessible(contypid)

-- information_schema.column_domain_usage
SELECT domain_catalog, domain_schema, domain_name, table_catalog, table_schema, table_name, column_name
FROM information_schema.columns WHERE domain_name IS NOT NULL
