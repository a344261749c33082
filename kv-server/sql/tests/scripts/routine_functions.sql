create table item (id int primary key, name varchar(8), price numeric(6, 2));
insert into item values (1, 'bolt', 0.5), (2, 'nut', 0.25), (3, null, 7);

-- Overloads, defaults, names and VARIADIC.
create function kind(int) returns text language sql as 'select ''int''';
create function kind(numeric) returns text language sql as 'select ''numeric''';
create function kind(text) returns text language sql as 'select ''text''';
create function kind(anyarray) returns text language sql as 'select ''array of '' || pg_typeof($1[1])';
select kind(1), kind(1::bigint), kind(1.5), kind('a'), kind(name), kind(array[true]) from item where id = 1;
select kind(1::smallint);
select kind(now());
create function lower(int) returns int language sql immutable as 'select $1 - 1';
select lower(5), lower('AB'), public.lower(lower(5));
create function label(body text, open text default '[', close text = ']') returns text language sql strict immutable as 'select open || body || label.close';
select label('a'), label('a', '<'), label('a', close => '>'), label(close := ')', body := 'b'), label(null);
select label(open => '<');
select label('a', body => 'b');
create function total(variadic parts numeric[]) returns numeric language sql as 'select sum(p) from unnest(parts) p';
select total(1), total(1, 2.5, 3), total(variadic array[4, 5]);
select total();
create function pair(anycompatible, anycompatible) returns anycompatiblearray language sql as 'select array[$1, $2]';
create function first(variadic anyarray) returns anyelement language plpgsql as 'declare x $0%type := $1[1]; begin return x; end';
select pair(1, 2.5), pair('a', 'b'), first(date '2020-01-01', '2021-01-01'), first(3);
select first(1, 2.5);
select first('a');

-- Results.
create function split(n int, out half int, out int) language sql as 'select n / 2, n % 2';
select split(7), (split(9)).half, s.* from split(5) s;
create function cheap(most numeric) returns setof item language sql stable as 'select * from item where price < most order by id';
select * from cheap(1) with ordinality;
select c, (cheap(0.3)).name from cheap(1) c;
create function steps(n int) returns table (step int) language sql as 'select generate_series(1, n)';
select id, step, steps(2) from item, steps(id - 1) order by 1, 2, 3;
create function loose() returns setof record language sql as 'select id, name from item order by id limit 2';
select loose();
select * from loose() as (a bigint, b text);
select * from loose();
select * from loose() t(a date, b text);
select * from jsonb_to_recordset('[{"a": 1, "b": ["x"]}, {"c": 1.26}]') r(a int, b text[], c numeric(3, 1)), json_to_record('{"d": true}') as (d bool);
create function gross(item) returns numeric language sql as 'select $1.price * 2';
select gross(i), gross(i.*), gross((9, 'x', 1)) from item i where id = 1;
create function restock(int) returns item language sql as 'delete from item where id = $1; insert into item values ($1, ''new'', 1.239) returning *';
select * from restock(4);
create function nothing() returns void language sql as 'select 1';
select nothing();
create function bad() returns int language sql as 'select true';
create function bad() returns item language sql as 'select 1, 2';
create function bad(a int default 1, b int) returns int language sql as 'select 1';
create function kind(int) returns text language sql as 'select 1';
create or replace function kind(int) returns int language sql as 'select 1';
create or replace function steps(m int) returns table (step int) language sql as 'select 1';

-- A volatile function sees the rows that its caller has written, and a stable one does not.
create table seen (id int, by_volatile bigint, by_stable bigint);
create function now_seen() returns bigint language sql as 'select count(*) from seen';
create function then_seen() returns bigint language sql stable as 'select count(*) from seen';
insert into seen select n, now_seen(), then_seen() from generate_series(1, 3) n returning *;
do 'begin insert into seen values (4); raise notice ''%'', then_seen(); end';
create function sneaky() returns int language plpgsql stable as 'begin delete from seen; return 1; end';
select sneaky();

-- Settings.
create schema vault;
create function vault.kind(int) returns text language sql as 'select ''vault''';
create function inside() returns text language sql set search_path = vault, public set timezone to 'Asia/Tokyo' as 'select kind(1) || current_setting(''timezone'')';
select inside(), kind(1), current_setting('timezone'), inside();
alter function inside reset timezone stable cost 5;
select inside();
create function pg_temp.mine() returns int language sql as 'select 7';
select pg_temp.mine();
select mine();
-- session b
select count(*) from pg_proc where proname = 'mine' and pronamespace = pg_my_temp_schema();
-- session a

-- Definitions follow a rename, and need CASCADE.
create table tagged (id int default lower(9), tag text check (label(tag) <> '[x]'), shown text generated always as (label(tag, close => '|')) stored);
create unique index tagged_label on tagged (label(tag));
create view shelf as select label(c.name) as label, s.step from cheap(1) c, steps(1) s;
create function twice(x int) returns int immutable return lower(x) * 2;
create function name_of(wanted int) returns text begin atomic select name from item where id = wanted; end;
alter function label rename to framed;
alter function lower(int) set schema vault;
select twice(4), name_of(2);
create or replace function framed(body text, open text default '[', close text = ']') returns text language sql immutable as 'select open || body || close';
insert into tagged (tag) values ('a') returning *;
insert into tagged (tag) values ('a');
insert into tagged (tag) values ('x');
select id from tagged where framed(tag) = '[a]';
select * from shelf;
create function fickle(int) returns int language plpgsql as 'begin return 1; end';
create index on tagged (fickle(id));
select pg_get_indexdef('tagged_label'::regclass), pg_get_viewdef('shelf');
select pg_get_functiondef(oid) from pg_proc where proname in ('framed', 'inside', 'split', 'steps', 'total', 'twice') order by proname;
select oid::regprocedure, prorettype::regtype, proargmodes, proargnames, provariadic, proconfig from pg_proc where pronamespace = 2200 order by oid;
comment on function twice is 'doubles';
select obj_description('twice'::regproc, 'pg_proc');
select routine_type, data_type, external_language, is_deterministic from information_schema.routines where routine_name = 'twice';
select ordinal_position, parameter_mode, parameter_name, data_type, parameter_default from information_schema.parameters where specific_name like 'framed%' order by 1;
drop function steps;
drop function kind;
drop function vault.lower(int);
drop function vault.lower(int) cascade;
alter table item drop column name restrict;
drop function if exists gone, gone(text);
drop procedure total(numeric[]);

-- Procedures.
create procedure batch(inout done int, out note text) language plpgsql as $$ declare r record; begin
  for r in select id from item order by id loop insert into seen values (100 + r.id); if r.id % 2 = 0 then commit; done := done + 1; else rollback; end if; end
  loop; note := 'ok'; end $$;
call batch(10, null);
do $$ declare n int := 0; t text; begin call batch(n, t); raise notice '% %', n, t; insert into seen values (200); raise 'late'; end $$;
select id from seen where id > 100 order by id;
begin;
call batch(0, null);
rollback;
do 'begin begin commit; exception when division_by_zero then null; end; end';
do 'declare t text; begin call batch(1, t); end';
call total(1);

-- A view follows changes of the type that its function returns.
create table pair (gone int, a int, b int);
insert into pair values (0, 1, 2);
create function pairs() returns setof pair language sql as 'table pair';
create view seconds as select b, ordinality from pairs() with ordinality;
alter table pair rename b to c;
alter table pair drop gone, add b int;
table seconds;

-- Forms of calls that audit triggers and dumps use.
create function total_of(pair) returns int language sql as 'select $1.a + $1.c';
create function rounded(n int default 1.6) returns int return n;
select p.total_of, rounded(), current_query() like 'select p.%', timeofday()::timestamptz >= now() from pair p;
create view spread as select jsonb_extract_path_text('{"a": [7]}', variadic array['a', '0']), concat(variadic l) as flat, concat(l), format('%s-%s', variadic l),
  json_build_object(variadic l), num_nulls(variadic l) from (values (array[1, 2])) v (l);
table spread;
select concat(variadic null::int[]), format('a', variadic null::text[]), concat_ws(',', variadic '{}'::int[]), jsonb_build_array(variadic '{}'::int[]);

-- Cheaper conditions come first.
create function picky(n int) returns bool language plpgsql as 'begin assert n < 3; return true; end';
select count(*) from generate_series(1, 5) n where picky(n) and n + 0 < 3;
create table tally (n int);
create function tally_now() returns bigint language sql volatile as 'select count(*) from tally';
create function tally_then() returns bigint language sql stable as 'select count(*) from tally';
create sequence fetched;
begin;
declare plain cursor for select tally_now(), tally_then(), nextval('fetched') from generate_series(1, 9);
declare held cursor with hold for select tally_now(), tally_then() from generate_series(1, 2);
insert into tally values (1);
fetch 2 from plain;
select currval('fetched');
fetch held;
insert into tally values (2);
commit;
delete from tally;
fetch all from held;
begin;
insert into tally values (0);
declare failing cursor with hold for select 1 / n from tally;
commit;
select count(*) from tally;
create sequence effects;
create function first_effect() returns bigint language sql as $$ select nextval('effects') from generate_series(1, 5) $$;
select first_effect(), currval('effects');
do $$ declare n int; begin select g into n from generate_series(1, 5) g where nextval('effects') > 0; end $$;
select currval('effects');
do $$ declare n int; begin select nextval('effects') into strict n from generate_series(1, 5); exception when too_many_rows then null; end $$;
select currval('effects');
do $$ declare n int; begin n := nextval('effects') from generate_series(1, 5); exception when cardinality_violation then null; end $$;
select currval('effects');
do $$ declare n int; begin execute $q$ select nextval('effects') from generate_series(1, 5) $q$ into n; end $$;
select currval('effects');
