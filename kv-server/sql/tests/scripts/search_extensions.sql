select 'a'::citext;
select 'a'::text % 'b'::text;
select similarity('a', 'b');
create schema x; create extension citext; create extension pg_trgm; create extension unaccent schema x;
select show_trgm('Big café'), similarity('harbour', 'harbor'), word_similarity('boat', 'two boats'), strict_word_similarity('boat', 'two boats'), 'boat' <-> 'goat'::text;
select 'boat' % 'goat', 'boat' <% 'two boats', 'two boats' %>> 'boat', 'two boats' <->> 'boat', show_limit();
select set_limit(0.2); select 'boat' operator(public.%) 'goat'; show pg_trgm.similarity_threshold;
select x.unaccent('Ærø Straße façade ½ 日'), x.unaccent('x.unaccent', 'é'), 'x.unaccent'::regdictionary;
create table users (name citext primary key, mail public.citext unique check (mail ~ '^[a-z]') check (mail <> 'root'), aliases citext[] default '{}');
insert into users values ('Émile', 'E@x', '{Em}'), ('bob', 'B@x', '{}'), ('Carl', null, null), ('alice', 'a@X', '{AL,em}');
insert into users values ('éMILE');
insert into users values ('root', 'ROOT');
insert into users values ('BOB', 'new') on conflict (name) do update set mail = excluded.mail returning *;
select name, name = 'CARL', name = 'CARL'::text, name::text = 'CARL', name like 'c%', name !~ '^B', name in ('BOB', 'ALICE'), 'EM' = any (aliases) from users order by name;
select name from users order by name::text;
select mail from users where mail = 'A@x';
select name from users where name like 'c%' or name > 'D' order by 1;
select min(name), public.max(name), count(distinct a) from users, unnest(aliases) a;
select count(*) from (values ('a'::citext), ('A'), ('b')) a (v) join (values ('A'::citext), ('B')) b (v) using (v) group by v order by 1;
select replace(v, 'A.', '-'), strpos(v, 'B'), split_part(v, 'B', 2), translate(v, 'a', 'z'), regexp_replace(v, 'a', '', 'g'), regexp_match(v, 'B.'), regexp_match(v, 'B', 'c'), length(v), v || 'x' from (values ('a.bA.c'::citext)) t (v);
create table posts (author citext references users on delete cascade); insert into posts values ('ALICE'); delete from users where name = 'Alice'; table posts;
create index near on users using gin (name gin_trgm_ops) where mail <-> 'a' < 1;
create index pattern on users (mail public.citext_pattern_ops);
set search_path = '';
select pg_get_constraintdef(oid) from pg_constraint where contype = 'c' and conrelid = 'public.users'::regclass order by conname;
select pg_get_indexdef('public.near'::regclass), pg_get_indexdef('public.pattern'::regclass), format_type('public.citext[]'::regtype, null);
insert into public.users values ('dora', 'D');
reset search_path;
select data_type, udt_schema, udt_name from information_schema.columns where table_name = 'users' order by ordinal_position;
select typname, typcategory, typtype from pg_type where typname like '%citext' order by 1;
select proname, pronargs, provolatile from pg_proc where proname in ('unaccent', 'similarity') order by 1, 2;
-- only code
drop extension pg_trgm;
-- only code
drop extension citext;
-- only code
drop extension citext, pg_trgm cascade;
select count(*) from information_schema.columns where table_name = 'users';
