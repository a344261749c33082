-- Each row passes through the whole statement before the next, as far as functions can tell.
create table t (id serial primary key, code text);
insert into t (code) values ('a'), ('b') returning id, lastval(), currval('t_id_seq');
insert into t (code) values (currval('t_id_seq')), (currval('t_id_seq')) returning *;
insert into t (code) select currval('t_id_seq') from generate_series(1, 3) returning *;
insert into t (code) select nextval('t_id_seq') from generate_series(1, 3) returning *;
insert into t (code, id) values (nextval('t_id_seq'), default), (nextval('t_id_seq'), default) returning *;
create function label() returns trigger language plpgsql as $$ begin new.code := 'N' || currval('t_id_seq'); return new; end $$;
create trigger label before insert or update on t for each row execute function label();
truncate t restart identity;
insert into t (code) values (null), (null), (null);
copy t (code) from stdin;
x
y
\.
update t set id = default where id < 3;
insert into t (code) select null from generate_series(1, 2) on conflict do nothing;
merge into t using generate_series(1, 2) g on false when not matched then insert (code) values (null);
select * from t order by id;

create table u (id int primary key, n int default current_setting('app.n')::int, check (set_config('app.n', id::text, false) <> ''));
set app.n = 0;
insert into u (id) select generate_series(1, 3) returning *, current_setting('app.n');
insert into u (id) select generate_series(2, 4) on conflict (id) do update set n = excluded.n * 10 returning *;
create function count_up() returns int language plpgsql as $$ begin
    perform set_config('app.n', (current_setting('app.n')::int + 1)::text, false); return 1; end $$;
select g, current_setting('app.n') from generate_series(1, 3) g where count_up() < g + 1;

-- A row that the statement never reaches takes no lock.
create table v (id int primary key check (pg_try_advisory_lock(id)));
insert into v values (1), (1), (2);
select pg_advisory_unlock(1), pg_advisory_unlock(2);

create sequence s;
select n, currval('s') from (select nextval('s') as n from generate_series(1, 3)) q;
select g, lastval() from generate_series(1, 3) g where nextval('s') > g;
with q as (select nextval('s') as n from generate_series(1, 3)) select array_agg(n * 100 + nextval('s')) from q;
