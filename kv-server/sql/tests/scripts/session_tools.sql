set role 'postgres'; select current_user, current_setting('role'); reset role; show role;
set role nobody_at_all;
set bytea_output = escape; select '\x61005c7fff20'::bytea, array['\x00'::bytea], '\x01'::bytea::text; reset bytea_output; select 'a'::bytea;
select array['text'::regtype]::oidvector, oidvectortypes('23 25 1043'), oidvectortypes('');
select exists(select * from pg_proc where proname = 'lower' and proargtypes = array['varchar'::regtype]::oidvector),
  exists(select * from pg_proc join pg_cast on array[casttarget]::oidvector = proargtypes where proname = 'lower' and castsource = 'varchar'::regtype);
create table t (id bigint primary key);
select txid_current_if_assigned(); insert into t values (txid_current()); select id = txid_current_if_assigned() from t;
select id < txid_current() from t;
select schemaname, relname, indexrelname from pg_stat_user_indexes; select relname from pg_statio_user_tables; table pg_policies;
analyze t;
select relname, n_live_tup from pg_stat_user_tables;
select rolsuper, rolcanlogin from pg_authid where rolname = current_user;
select name, vartype from pg_settings where name in ('max_connections', 'bytea_output', 'jit', 'TimeZone') order by 1;
create view held as select locktype, classid, objid, objsubid, mode, granted from pg_locks
  where (locktype = 'advisory' or relation = 't'::regclass) and database = (select oid from pg_database where datname = current_database()) order by 1, 3;
begin; select pg_advisory_lock(-2), pg_advisory_xact_lock_shared(3, 4); savepoint s; lock t in share mode;
-- session b
table held; select numbackends, conflicts from pg_stat_database where datname = current_database();
-- session a
rollback to s; table held; commit; table held; select pg_advisory_unlock(-2); table held;
create extension pgcrypto; create extension "uuid-ossp";
select crypt(p, '$2a$04$abcdefghijklmnopqrstuv'), crypt(p, '$1$saltsaltx$y') from unnest(array['', 'a', 'pässword', repeat('xy', 50)]) p;
select length(h), left(h, 3), crypt('a', h) = h, crypt('b', h) = h from unnest(array[crypt('a', gen_salt('bf')), crypt('a', gen_salt('MD5'))]) h;
select gen_salt('bf', 3);
select gen_salt('other');
select crypt('a', '$2a$04$short');
select hmac('a', 'k', a), hmac('a'::bytea, repeat('k', 100)::bytea, a) from unnest(array['md5', 'sha1', 'sha256', 'sha512']) a;
select uuid_generate_v3(uuid_ns_dns(), 'a'), uuid_generate_v5(uuid_ns_url(), 'a'), uuid_ns_oid(), uuid_ns_x500(), uuid_nil();
select normalize(v)::bytea, normalize(v, nfd)::bytea, normalize(v, nfkc), v is normalized, v is not nfkd normalized from unnest(array['é', U&'e\0301', 'ﬁ한', '']) v;
select b'101', x'1f', 'xff'::bit(8)::int, 44::bit(3), (-2)::bit(70), 5::bit, b'1'::bit(3), b'101'::varbit(2), ('x' || md5('a'))::bit(64)::bigint;
create table u (a bit(3) primary key default b'001', b varbit(4) check (b <> x'f'), c timetz(1) unique default current_time, d jsonpath, e bit[]);
insert into u values ('101', '1', '12:00:00.26+02', '$.a[1]', '{1}'), (default, '', '11:00:00.26+01', null, null); select * from u order by c;
select pg_get_expr(adbin, adrelid) from pg_attrdef where adrelid = 'u'::regclass order by adnum;
select data_type, character_maximum_length from information_schema.columns where table_name = 'u' order by ordinal_position;
select a from u where c = '12:00:00.3+02' and a = b'101' and '{"a": [1, 2]}' @? d;
insert into u values (b'1');
insert into u values (b'111', b'11111');
select current_time = now()::timetz, pg_typeof(current_time(2)), time '12:00' at time zone 'JST', '2024-07-01 1:00 Europe/Berlin'::timetz;
select 'array_in(cstring,oid,integer)'::regprocedure, 'numerictypmodin(cstring[])'::regprocedure;
create table b (v bytea); create unique index on b ((v::text)); insert into b values ('a');
set bytea_output = escape; delete from b; select 'a'::bytea::text;
reset bytea_output; insert into b values ('a');
select 'a'::bytea::text;
set bytea_output = escape;
select 'a'::bytea::text;
