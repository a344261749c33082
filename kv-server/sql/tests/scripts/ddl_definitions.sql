-- A dump creates materialized views without data.
create materialized view m as select 1 x with no data;
create view over_m as select x from m;
create view above as select x from over_m;
create materialized view n as select x from above with no data;
create table empty as select x from n with no data;
-- only code
refresh materialized view n;
refresh materialized view m;
refresh materialized view n;
table n;
-- only code
select from n for share;
-- only code
refresh materialized view concurrently n with no data;

-- A view and its text keep their meaning when its tables gain or lose columns.
create table a (k int, unused int);
create table b (k int, y int);
create table c (y int);
insert into a values (1, 2); insert into b values (1, 3); insert into c values (3);
create view aliased as select r, s from (a cross join b) j (p, q, r, s);
create view named as select y from (a cross join (select 4 y) s) j;
create view merged as select b.y from a join b using (k) join c using (y);
alter table a add y int, add s int;
select pg_get_viewdef('aliased', true), pg_get_viewdef('named', true), pg_get_viewdef('merged', true);
alter table a drop unused;
select pg_get_viewdef('aliased', true), * from aliased, named, merged;

create table d (a varchar(5) default null, b text default null, c numeric(4, 1) default null, d char(2) default null, e text default null::text, f varchar(5) default null::varchar, g interval(1) default null);
select column_name::text, column_default::text from information_schema.columns where table_name = 'd' order by 1;

create table t (a int, b int unique);
insert into t values (1, 2);
alter table t alter a type bigint using a + b, drop b;
table t;

-- A cascade copies a key that is equal but not identical.
create table parent (n numeric, f float8, i interval, primary key (n, f, i));
create table child (like parent, foreign key (n, f, i) references parent on update cascade);
insert into parent values (1.0, 0, '1 day'); insert into child table parent;
update parent set n = 1.00; table child;
update parent set f = '-0'; table child;
update parent set i = '24 hours'; table child;

alter table parent add constraint positive check (n > 0);
comment on index parent_pkey is 'key'; comment on constraint positive on parent is 'check';
create table copy (like parent including all);
select obj_description('copy_pkey'::regclass, 'pg_class'), obj_description(oid, 'pg_constraint') from pg_constraint where conrelid = 'copy'::regclass and contype = 'c';

-- only code
create table e (a int null generated always as identity);
-- only code
create table e (a int, b bool generated always as (e is null) stored);
-- only code
create index on t ((row(a)));
-- only code
create index on t (ctid);
-- only code
alter table t drop xmin;
create unique index patterns on d (b text_pattern_ops);
-- only code
alter table d add unique using index patterns;
create temp table emptied (k int primary key) on commit delete rows;
-- only code
create temp table orphans (k int references emptied);
