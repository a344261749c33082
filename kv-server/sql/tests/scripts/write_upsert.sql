create table t (id int primary key, u text unique, n int not null default 0);
insert into t values (1, 'a'), (2, 'b');
insert into t values (1, 'x'), (3, 'b'), (4, 'd'), (4, 'e') on conflict do nothing returning *;
insert into t values (5, 'a') on conflict (id) do nothing;
insert into t values (1, 'b') on conflict (id) do nothing;
insert into t values (1, 'z', 5) on conflict (id) do update set n = t.n + excluded.n returning *;
insert into t as o values (9, 'a', 5) on conflict (u) do update set n = o.n + excluded.n, id = excluded.id returning *;
insert into t values (2, 'b') on conflict on constraint t_pkey do update set n = 1 where t.n > 0;
insert into t values (2, 'b') on conflict on constraint t_u_key do update set u = 'a';
insert into t values (2), (2) on conflict (id) do update set n = 1;
insert into t values (20), (20) on conflict (id) do update set n = 1;
insert into t values (2), (2) on conflict (id) do update set n = 1 where false;
insert into t values (2) on conflict (id) do update set n = null;
insert into t values (2, 'b', null) on conflict do nothing;
insert into t values (2) on conflict (id) do update set n = n + 1;
insert into t values (2) on conflict (id) do update set n = (select count(*) from t) returning n;
insert into t values (2) on conflict (n) do nothing;
insert into t values (2) on conflict (id, u) do nothing;
-- only code
insert into t values (2) on conflict (nope) do nothing;
insert into t values (2) on conflict on constraint nope do nothing;
-- only code
insert into t values (2) on conflict (id) do update set n = 1 returning excluded.n;
insert into t values (30, null), (31, null) on conflict (u) do nothing;
select * from t order by id;
insert into t select i, 'v' || i, 1 from generate_series(1, 600) i on conflict (id) do update set n = t.n + 1;
select count(*), sum(n), count(u) from t;

create table p (a int, b text, live bool, n int);
create unique index on p (a, lower(b)) where live;
insert into p values (1, 'A', true, 0);
insert into p values (1, 'a', true, 0) on conflict (a, lower(b)) do nothing;
insert into p values (1, 'a', true, 0), (1, 'a', false, 0) on conflict (lower(b), a) where live do update set n = p.n + 1 returning *;

-- Above READ COMMITTED a conflict with a row that the snapshot lacks is a serialization failure.
begin isolation level repeatable read;
select 1;
-- session b
insert into t values (1000);
-- session a
savepoint s;
insert into t values (1000) on conflict do nothing;
rollback to s;
insert into t values (1000);
rollback;
