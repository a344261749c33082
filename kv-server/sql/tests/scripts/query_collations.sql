select upper('aé' collate "C"), lower('AÉ' collate "POSIX"), initcap('éa bÉ' collate ucs_basic), upper('é' collate "C.utf8"), upper('é'::name), upper('é') collate "C";
create table t (c text collate "C", p text collate "POSIX", d text, a text[] collate "C");
insert into t values ('Aé', 'é', 'é', '{é}');
select upper(c), upper(d), upper(c || d), upper(c collate "default"), upper(c::varchar(5)), upper(trim(c)), upper(a[1]), upper(length(c) || d), upper((t).c) from t;
select upper(coalesce(d, c)), upper(case c when '' then '' else d end), upper((select c)), upper(unnest(a)), upper(first_value(c) over ()) from t;
select upper(max(c)), upper(string_agg(d, '' order by c)) from t;
with w as (select d from t union select c from t) select upper(d), upper(u), upper(x) from w, (select a from t limit 1) s, unnest(a) u, (values ('é' collate "C")) v (x) order by 1;
with w as (update t set d = d returning c || '' x) select upper(x) from w;
select c ilike 'aé', c ilike 'aÉ', c not ilike 'aÉ', d ilike 'É', c ilike any (array['aÉ']), 'É' ilike any (a), c ~* '^a', c ~ '\s', 'a' collate "C" ~ '\w' from t;
-- only code
select upper(c || p) from t;
-- only code
select c collate "C" = d collate "POSIX" from t;
create view v as select c from t;
create table u as select c, d from t;
select upper(v.c), upper(u.c), upper(u.d) from v, u;
-- only code
create or replace view v as select d c from t;
create unique index on u (upper(c));
create unique index on u (upper(d));
alter table u alter d type text collate "C";
alter table u rename c to e;
insert into u values ('aÉ', 'É');
insert into u values ('aé', '') on conflict (upper(e)) do nothing;
select e from u where upper(e) = 'Aé';
select indexdef from pg_indexes where tablename = 'u' order by 1;
-- The collation of the arguments is that of a routine's variables and of its result.
create function lo(x text) returns text language sql as 'select lower(x)';
create function same(x text) returns text language sql immutable return x;
create function outer_lo(x text) returns text language sql immutable as 'select lo(x)';
create function parsed(x text) returns text language sql immutable return lower(x) || lo(x);
create function vars(x text) returns text language plpgsql as $$ declare y text := 'É'; z text collate "C.utf8" := 'É'; begin return lower(x) || lower(y) || lower(z) || lower('É'); end $$;
create function each_lo(variadic xs text[]) returns setof text language sql as 'select lower(xs[1])';
create table words (plain text, c text collate "C");
create unique index on words (outer_lo(c));
create view lowered as select lo(plain) as plain, lo(c) as c from words;
insert into words values ('É', 'É'), ('é', 'é');
select lo('É'), lo('É' collate "C"), lo('É'), outer_lo('É' collate "C"), lower(same('É' collate "C")), parsed('É' collate "C"), vars('É'), vars('É' collate "C");
select * from lowered order by c;
select c from words where outer_lo(c) = 'É';
select x, lower(x) from each_lo('É' collate "C") x;
