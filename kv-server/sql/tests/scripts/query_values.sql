-- Patterns.
select substring('report.docx' from '\.(doc|docx)'), '３' ~ '^\d$', regexp_match('k=123', '(.*?)=(\d+)');
select 'a_b' similar to '[[:alnum:]_]+', 'a.b' similar to '[[:alnum:]_]+', regexp_match(E'a\nb', '[^x]+', 'n');
create table t (id serial, gone int, name text check (name ~ '^\w{1,100}$'));
insert into t (name) values ('a'), (repeat('é', 100));
alter table t drop gone;

-- Input, output and templates.
select timestamptz '2012-06-01 12:00 MSK', timestamptz '2005-06-01 12:00 MSK', '::1.2.3.4'::inet, '172.16'::cidr;
select to_char(2.675::float8, 'FM9.99'), to_char(7, 'FM99.'), to_char(now(), 'FMOF');
select interval '-9223372036854775808 us', timestamptz '2024-01-02 03:04+5:', time '12:00 MSK', '1 2'::text::oidvector;
select to_char(date '2024-03-04', 'TMMonth TMDD MMSP'), to_char(0.5, '.9'), acosh(1e308)::int, interval '3:04 0.5 week';
select count(*) from generate_series(8e131071, 9e131071, 1e131071);

-- Built-ins in the catalog.
create type e as enum ('a');
select typname, typinput, typoutput, typreceive, typsend, typmodin, typsubscript, typalign from pg_type
where typname in ('int4', '_int8', 'varchar', 'uuid', 'jsonb', 'e', '_e') order by 1;
select oid::regproc, oid::regprocedure, prorettype::regtype, format_type(prorettype, null), prokind, provolatile, proisstrict
from pg_proc where proname in ('lower', 'now') order by oid::int;
select proargtypes from pg_proc join pg_cast on array[casttarget]::oidvector = proargtypes
where proname = 'lower' and castsource = 'varchar'::regtype;
select array['text'::regtype]::oidvector, 'now'::regproc::oid, 'round(numeric(5, 2), int)'::regprocedure, to_regproc('lower');
select oprcode, oprresult::regtype from pg_operator where oprname = '-' and oprright = 'date'::regtype;
select * from pg_language where not lanispl order by oid;
set work_mem = 2048; set lock_timeout = '1min'; set effective_cache_size = 128;
select name, setting, unit, current_setting(name) from pg_settings where name in ('work_mem', 'lock_timeout', 'effective_cache_size') order by 1;
select has_table_privilege(1, 'select'), has_column_privilege('t', 2::int2, 'select'), has_table_privilege('public', 't', 'select');
select has_function_privilege('now()', 'execute'), has_type_privilege('e[]', 'usage'), has_database_privilege(7, 'connect');
select to_regclass('pg_nothing'), current_setting('nothing', true);

-- Mistakes.
-- only code
select to_date('20241', 'YYYYMMDD');
-- only code
select jsonb_build_object(row(1, 2), 3);
-- only code
select json_object_agg(row(1, 2), 3);
-- only code
select json '["\ud800", 1]' -> 1;
-- only code
select time '12:00 Europe/Berlin';
-- only code
select make_timestamptz(2024, 1, 2, 3, 4, 5, '6');
-- only code
select date_bin('150000000 days', now(), now());
-- only code
select has_table_privilege('nobody', 't', 'delete');
-- only code
select has_table_privilege('nothing', 'insert');
-- only code
select has_table_privilege('t', 'usage');
-- only code
select has_column_privilege('t', 'gone', 'select');
-- only code
select has_sequence_privilege('t', 'usage');
-- only code
select has_schema_privilege('nothing', 'usage');
-- only code
select has_function_privilege('now(int)', 'execute');
-- only code
select pg_database_size('nothing');
-- only code
select 'lower'::regproc;
-- only code
select '{1}'::oid[]::oidvector;
-- only code
select pg_nothing();
-- only code
select * from pg_nothing;
-- only code
select null::information_schema.nothing;
-- only code
set nothing = 1;
