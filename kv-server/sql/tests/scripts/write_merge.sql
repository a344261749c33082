create table stock (id int primary key, n int default 7 check (n >= 0), twice int generated always as (2 * n) stored, tag int generated always as identity unique);
create table moves (id int, n int);
create table shelf (id int references stock on delete cascade);
insert into stock values (1, 10), (2, 20), (3, 30), (4, 40);
insert into shelf values (1), (2);
insert into moves values (1, 5), (2, -20), (3, 0), (5, 50), (6, -1);
merge into stock s using moves m on s.id = m.id
when matched and m.n = 0 then do nothing
when not matched and n < 0 then do nothing
when matched and s.n + m.n = 0 then delete
when matched then update set n = s.n + m.n
when not matched then insert values (id, n);
select * from stock order by id;
table shelf;
prepare put as merge into stock using (select $1::int k) v on id = k when matched then update set (id, n) = (id + 100, default)
when not matched then insert (tag, id, n) overriding system value values (-k, k, (select count(*) from moves where id < k));
execute put(9);
execute put(4);
with gone as (delete from moves where id > 4 returning *) merge into stock s using gone a join gone b using (id) on s.id = a.id and s.n > 0
when matched and exists (select from moves where id < a.id) then update set n = b.n + 1;
select * from stock order by id;

-- The statement does not see its own rows, and changes no row twice.
merge into moves using generate_series(1, 600) g on id = 7 when not matched then insert values (7, g);
merge into moves using (select) s on false when not matched then insert default values;
merge into stock s using moves m on s.id = m.id + 2 and m.n in (1, 2) when matched then delete;
merge into stock s using moves m on s.id = m.id + 2 when matched and m.n in (1, 600) then update set n = 1;
merge into stock s using moves m on s.id = m.id + 2 when matched and m.n = 600 then update set n = 1;
merge into stock s using moves m on s.id = m.id when not matched and id = 7 then insert values (id);
merge into stock s using moves m on s.id = m.id when matched and s.id = 1 then update set n = -1;
merge into shelf using (values (8)) v (k) on id = k when not matched then insert values (k);

merge into stock using moves on true when matched then delete when matched and false then delete;
merge into stock using stock on true when matched then delete;
merge into stock using moves on true when not matched then delete;
merge into stock using moves on true when matched and count(*) > 0 then delete;
merge into stock using moves on true when not matched then insert (tag) values (1);
merge into stock using moves on true when not matched then insert (id) values (1, 2);
merge into stock using (select stock.id) s on true when matched then delete;
-- only code
merge into stock using moves on true when not matched then insert values (stock.id);
-- only code
with m as (merge into stock using moves on true when matched then delete) select;
begin read only; merge into stock using moves on true when matched then delete;
rollback;
